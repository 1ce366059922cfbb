//! Installs the Debian packages that the RocksDB build and the tests need, as root or through
//! passwordless sudo.
//!
//! Without that permission, a missing build dependency is an error that shows the command to run.
//! Without apt, the error names what is missing. Tests that lack a tool fail. If nothing is missing,
//! the machine is not changed. The services of new packages are neither started nor left enabled.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::apt_locks;
use crate::shell::{Failure, cargo, log, run, succeeds};

/// A program's name or a file's absolute path, and the package that provides it.
pub type Tool = (&'static str, &'static str);

/// Programs that the basic tests expect on a development machine.
pub const STANDARD_TOOLS: &[Tool] = &[
    ("curl", "curl"),
    ("git", "git"),
    ("ip", "iproute2"),
    ("openssl", "openssl"),
    ("pgrep", "procps"),
    ("python3", "python3"),
];

/// Tools for fault injection and for the real `aegis-server`, which builds OpenSSL from source.
pub const TEST_TOOLS: &[Tool] = &[
    ("strace", "strace"),
    (
        "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
        "libfaketime",
    ),
    ("haproxy", "haproxy"),
    ("nginx", "nginx"),
    ("nft", "nftables"),
    ("mkfs.xfs", "xfsprogs"),
    ("ip", "iproute2"),
    ("make", "make"),
    ("perl", "perl"),
];

/// Further tools for `cargo xtask test --real`.
pub const REAL_LEVEL_TOOLS: &[Tool] = &[
    ("etcd", "etcd-server"),
    ("prometheus", "prometheus"),
    ("prometheus-alertmanager", "prometheus-alertmanager"),
    ("shellcheck", "shellcheck"),
    ("chromedriver", "chromium-driver"),
    ("bzip2", "bzip2"),
    ("xz", "xz-utils"),
    ("pzstd", "zstd"),
    // The stand-in for later Aegis versions links to Python's shared library.
    ("python3-config", "python3-dev"),
];

/// Packages that Debian starts on installation, with their units.
const SERVICES: [(&str, &str); 6] = [
    ("etcd-server", "etcd.service"),
    ("haproxy", "haproxy.service"),
    ("nginx", "nginx.service"),
    ("openssh-server", "ssh.service"),
    ("prometheus", "prometheus.service"),
    ("prometheus-alertmanager", "prometheus-alertmanager.service"),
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

fn missing_packages(tools: &[Tool]) -> Vec<&'static str> {
    let missing = tools.iter().filter(|(program, _)| !is_installed(program));
    missing.map(|(_, package)| *package).collect()
}

fn has_apt() -> bool {
    succeeds(Command::new("apt-get").arg("--version"))
}

/// Fails if a tool is missing, and explains how to install it.
pub fn require(tools: &[Tool]) -> Result<(), Failure> {
    describe_missing(tools, has_apt()).map_or(Ok(()), |message| Err(Failure(message)))
}

fn describe_missing(tools: &[Tool], has_apt: bool) -> Option<String> {
    let missing = tools.iter().filter(|(program, _)| !is_installed(program));
    let (programs, packages): (Vec<_>, Vec<_>) = missing.copied().unzip();
    let remedy = if has_apt {
        format!(
            "Run this as root and try again:\n  apt-get install --yes {}",
            packages.join(" ")
        )
    } else {
        "Install them with this system's package manager and try again".to_owned()
    };
    (!programs.is_empty()).then(|| format!("missing programs: {}. {remedy}", programs.join(", ")))
}

/// Installs this version of `cargo-NAME`, unless some version is installed. The newest one may need a
/// newer Rust than the project does.
pub fn install_cargo_tool(name: &str, version: &str) -> Result<(), Failure> {
    if succeeds(cargo().args([name, "--version"])) {
        return Ok(());
    }
    run(cargo().args(["install", "--locked", &format!("cargo-{name}@{version}")]))
}

pub fn is_root() -> bool {
    current_uid() == Some(0)
}

/// Installs the missing build dependencies and `tools`, if permitted.
pub fn install_missing(tools: &[Tool]) -> Result<(), Failure> {
    let machine = Machine {
        has_cxx: std::env::var_os("CXX").is_some()
            || succeeds(Command::new("c++").arg("--version")),
        libclang: has_libclang(),
        missing_tools: missing_packages(tools),
        is_root: is_root(),
        apt_get: has_apt(),
        can_sudo: succeeds(Command::new("sudo").args(["-n", "true"])),
    };
    match decide(&machine) {
        Decision::Nothing => Ok(()),
        Decision::Install {
            packages,
            through_sudo,
        } => {
            log(format!(
                "installing Debian packages: {}",
                packages.join(" ")
            ));
            install(&packages, is_installed("systemctl"), |words| {
                apt_locks::run_when_free(|| as_root(through_sudo, words))
            })
        }
        Decision::NameMissing { names } => Err(Failure(format!(
            "building RocksDB needs {}. Install what is missing with this system's package manager and try again",
            names.join(" and ")
        ))),
        Decision::ShowCommand { line } => Err(Failure(format!(
            "building RocksDB needs packages that this user cannot install. Install them and try again:\n  {line}"
        ))),
    }
}

/// Installs packages with their units masked, so that no service starts. Then disables the units,
/// so that none starts at the next boot or on a lab host.
fn install(
    packages: &[&str],
    has_systemd: bool,
    mut run: impl FnMut(&[&str]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let services = SERVICES
        .iter()
        .filter(|(package, _)| packages.contains(package));
    let units: Vec<_> = services.map(|(_, unit)| *unit).collect();
    let systemctl = |action| [&["systemctl", action], &units[..]].concat();
    let apt_get = [
        &["apt-get", "install", "--yes", "--no-install-recommends"],
        packages,
    ]
    .concat();
    run(&["apt-get", "update"])?;
    if units.is_empty() || !has_systemd {
        return run(&apt_get);
    }
    run(&systemctl("mask"))?;
    let installed = run(&apt_get);
    let unmasked = run(&systemctl("unmask"));
    installed.and(unmasked).and(run(&systemctl("disable")))
}

/// What is installed on this machine, and whether this user can install more.
struct Machine {
    has_cxx: bool,
    libclang: bool,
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
    /// Without apt, Debian's package names do not apply.
    NameMissing {
        names: Vec<&'static str>,
    },
}

fn decide(machine: &Machine) -> Decision {
    let mut packages = Vec::new();
    let mut names = Vec::new();
    if !machine.has_cxx {
        packages.push("g++");
        names.push("a C++ compiler (c++, or set CXX)");
    }
    if !machine.libclang {
        packages.extend(["clang", "libclang-dev"]);
        names.push("libclang (libclang.so, or set LIBCLANG_PATH)");
    }
    let may_install = machine.apt_get && (machine.is_root || machine.can_sudo);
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
    if !machine.apt_get {
        return Decision::NameMissing { names };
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

/// Returns a command that runs `words` as root.
fn as_root(through_sudo: bool, words: &[&str]) -> Command {
    let mut command = Command::new(if through_sudo { "sudo" } else { "env" });
    if through_sudo {
        command.arg("-n");
    } else {
        command.arg("DEBIAN_FRONTEND=noninteractive");
    }
    command.args(words);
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
            missing_tools: vec!["strace", "libfaketime"],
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
    }

    #[test]
    fn without_apt_the_missing_software_is_named() {
        let without_apt = Machine {
            has_cxx: true,
            apt_get: false,
            ..BARE
        };
        let names = vec!["libclang (libclang.so, or set LIBCLANG_PATH)"];
        assert_eq!(decide(&without_apt), Decision::NameMissing { names });
        let tools = [("sh", "dash"), ("absent-tool", "its-package")];
        let message = describe_missing(&tools, false).unwrap();
        assert!(message.starts_with("missing programs: absent-tool. Install"));
        assert_eq!(describe_missing(&tools[..1], false), None);
    }

    #[test]
    fn new_services_are_masked_during_installation_even_if_it_fails() {
        let mut commands = Vec::new();
        let result = install(&["age", "etcd-server"], true, |words| {
            commands.push(words.join(" "));
            match words[1] {
                "install" => Err(Failure("disk full".to_owned())),
                _ => Ok(()),
            }
        });
        assert!(result.is_err());
        assert_eq!(
            commands[1..],
            [
                "systemctl mask etcd.service",
                "apt-get install --yes --no-install-recommends age etcd-server",
                "systemctl unmask etcd.service",
                "systemctl disable etcd.service"
            ]
        );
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
