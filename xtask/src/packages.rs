//! Installs the Debian packages that the RocksDB build and the tests need, as root or through
//! passwordless sudo.
//!
//! Without that permission, a missing build dependency is an error that shows the command to run,
//! and tests that lack a tool report themselves as skipped. If nothing is missing, the machine is
//! not changed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Failure, log, run, succeeds};

/// Debian's path for libfaketime. Without it, the daemon tests omit clock changes.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// Tools for the tests with the real `aegis-server`, as (program, package). That server builds
/// OpenSSL from source.
const TEST_TOOLS: [(&str, &str); 5] = [
    ("haproxy", "haproxy"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("make", "make"),
    ("perl", "perl"),
];

/// Tools that only `cargo xtask test` installs: the browser is large, and only tests compress.
pub const FULL_SUITE_TOOLS: [(&str, &str); 7] = [
    ("etcd", "etcd-server"),
    ("pgrep", "procps"),
    ("age", "age"),
    ("chromedriver", "chromium-driver"),
    ("bzip2", "bzip2"),
    ("xz", "xz-utils"),
    ("pzstd", "zstd"),
];

fn is_installed(program: &str) -> bool {
    let directories = [
        "/usr/sbin",
        "/usr/bin",
        "/usr/local/sbin",
        "/usr/local/bin",
        "/sbin",
        "/bin",
    ];
    directories
        .iter()
        .any(|directory| Path::new(directory).join(program).exists())
}

/// Checks what this machine lacks and installs it, if permitted.
pub fn install_missing(more_tools: &[(&str, &'static str)]) -> Result<(), Failure> {
    let machine = Machine {
        has_cxx: std::env::var_os("CXX").is_some()
            || succeeds(Command::new("c++").arg("--version")),
        libclang: has_libclang(),
        has_strace: succeeds(Command::new("strace").arg("--version")),
        has_faketime: Path::new(FAKETIME).exists(),
        missing_tools: TEST_TOOLS
            .iter()
            .chain(more_tools)
            .filter(|(program, _)| !is_installed(program))
            .map(|(_, package)| *package)
            .collect(),
        is_root: current_uid() == Some(0),
        apt_get: succeeds(Command::new("apt-get").arg("--version")),
        can_sudo: succeeds(Command::new("sudo").args(["-n", "true"])),
    };
    match decide(&machine) {
        Decision::Nothing => Ok(()),
        Decision::Install {
            packages,
            through_sudo,
        } => {
            log(format!("installing {}", packages.join(" ")));
            run(apt_get(through_sudo).args(["update"]))?;
            run(apt_get(through_sudo)
                .args(["install", "--yes", "--no-install-recommends"])
                .args(packages))
        }
        Decision::ShowCommand { line } => Err(Failure(format!(
            "building RocksDB needs packages that this user cannot install. Install them and try again:\n  {line}"
        ))),
    }
}

/// What is installed on this machine, and whether this user can install more.
struct Machine {
    has_cxx: bool,
    libclang: bool,
    has_strace: bool,
    has_faketime: bool,
    missing_tools: Vec<&'static str>,
    is_root: bool,
    apt_get: bool,
    can_sudo: bool,
}

#[derive(Debug, PartialEq)]
enum Decision {
    Nothing,
    Install {
        packages: Vec<&'static str>,
        through_sudo: bool,
    },
    ShowCommand {
        line: String,
    },
}

fn decide(machine: &Machine) -> Decision {
    let mut packages = Vec::new();
    if !machine.has_cxx {
        packages.push("g++");
    }
    if !machine.libclang {
        packages.extend(["clang", "libclang-dev"]);
    }
    let may_install = machine.apt_get && (machine.is_root || machine.can_sudo);
    // Only the tests that inject a fault at each system call need strace.
    if !machine.has_strace && may_install {
        packages.push("strace");
    }
    // Only the daemon tests that shift a clock need libfaketime.
    if !machine.has_faketime && may_install {
        packages.push("libfaketime");
    }
    if may_install {
        packages.extend(&machine.missing_tools);
    }
    if packages.is_empty() {
        return Decision::Nothing;
    }
    if may_install {
        return Decision::Install {
            packages,
            through_sudo: !machine.is_root,
        };
    }
    let install = format!("apt-get install --yes {}", packages.join(" "));
    Decision::ShowCommand {
        line: if machine.is_root {
            install
        } else {
            format!("sudo {install}")
        },
    }
}

fn apt_get(through_sudo: bool) -> Command {
    let mut command = Command::new(if through_sudo { "sudo" } else { "apt-get" });
    if through_sudo {
        command.args(["-n", "apt-get"]);
    } else {
        command.env("DEBIAN_FRONTEND", "noninteractive");
    }
    // Keep apt's output off stdout, which `eval "$(cargo xtask setup)"` evaluates.
    command.stdout(std::io::stderr());
    command
}

/// Reads the effective user ID from `/proc`, which avoids depending on a syscall crate.
fn current_uid() -> Option<u32> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    effective_uid(&status)
}

fn effective_uid(status: &str) -> Option<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Looks for libclang in the directories that bindgen searches on Linux.
fn has_libclang() -> bool {
    if let Some(path) = std::env::var_os("LIBCLANG_PATH") {
        let path = PathBuf::from(path);
        return path.is_file() || contains_libclang(&path);
    }
    let subdirectories = fs::read_dir("/usr/lib")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let candidates = subdirectories.flat_map(|path| [path.join("lib"), path]);
    candidates
        .chain([
            "/usr/lib64".into(),
            "/usr/lib".into(),
            "/usr/local/lib".into(),
        ])
        .any(|directory| contains_libclang(&directory))
}

fn contains_libclang(directory: &Path) -> bool {
    let names = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name());
    names
        .filter_map(|name| name.into_string().ok())
        .any(|name| is_libclang(&name))
}

fn is_libclang(name: &str) -> bool {
    (name.starts_with("libclang.so") || name.starts_with("libclang-"))
        && name.contains(".so")
        && !name.starts_with("libclang-cpp")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BARE: Machine = Machine {
        has_cxx: false,
        libclang: false,
        has_strace: true,
        has_faketime: true,
        missing_tools: Vec::new(),
        is_root: true,
        apt_get: true,
        can_sudo: false,
    };

    #[test]
    fn nothing_missing_changes_nothing() {
        assert_eq!(
            decide(&Machine {
                has_cxx: true,
                libclang: true,
                ..BARE
            }),
            Decision::Nothing
        );
    }

    #[test]
    fn root_installs_only_what_is_missing() {
        let all = Decision::Install {
            packages: vec!["g++", "clang", "libclang-dev"],
            through_sudo: false,
        };
        assert_eq!(decide(&BARE), all);
        let clang = Decision::Install {
            packages: vec!["clang", "libclang-dev"],
            through_sudo: false,
        };
        assert_eq!(
            decide(&Machine {
                has_cxx: true,
                ..BARE
            }),
            clang
        );
    }

    #[test]
    fn test_tools_are_optional() {
        let without_test_tools = Machine {
            has_cxx: true,
            libclang: true,
            has_strace: false,
            has_faketime: false,
            ..BARE
        };
        let expected = Decision::Install {
            packages: vec!["strace", "libfaketime"],
            through_sudo: false,
        };
        assert_eq!(decide(&without_test_tools), expected);
        assert_eq!(
            decide(&Machine {
                is_root: false,
                ..without_test_tools
            }),
            Decision::Nothing
        );
    }

    #[test]
    fn non_root_user_installs_with_sudo() {
        let expected = Decision::Install {
            packages: vec!["g++"],
            through_sudo: true,
        };
        assert_eq!(
            decide(&Machine {
                libclang: true,
                is_root: false,
                can_sudo: true,
                ..BARE
            }),
            expected
        );
    }

    #[test]
    fn unprivileged_user_is_shown_the_command() {
        let user = Machine {
            has_cxx: true,
            is_root: false,
            ..BARE
        };
        let line = "sudo apt-get install --yes clang libclang-dev".to_owned();
        assert_eq!(decide(&user), Decision::ShowCommand { line });
        let without_apt = Machine {
            has_cxx: true,
            apt_get: false,
            ..BARE
        };
        let line = "apt-get install --yes clang libclang-dev".to_owned();
        assert_eq!(decide(&without_apt), Decision::ShowCommand { line });
    }

    #[test]
    fn parses_effective_uid() {
        assert_eq!(
            effective_uid("Name:\tx\nUid:\t1000\t0\t1000\t1000\n"),
            Some(0)
        );
        assert_eq!(effective_uid(""), None);
    }

    #[test]
    fn is_libclang_matches_only_the_shared_c_library() {
        for name in [
            "libclang.so",
            "libclang.so.1",
            "libclang-14.so.1",
            "libclang-14.so.14.0.6",
        ] {
            assert!(is_libclang(name), "{name}");
        }
        for name in ["libclang-cpp.so.14", "libclang.a", "libclangAST.a"] {
            assert!(!is_libclang(name), "{name}");
        }
    }
}
