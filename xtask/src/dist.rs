//! `cargo xtask dist`: builds the Debian package and a tarball, with the binary, its systemd units,
//! documentation and shell completions, and writes their checksums.

mod dependencies;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use self::dependencies::Dependencies;
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, capture_stdout, error_at, log, run, succeeds};

const UNIT: &str = "deploy/systemd/aegis-updates.service";
const EXAMPLES: [&str; 10] = [
    "deploy/haproxy/haproxy-wait.cfg",
    "deploy/haproxy/haproxy.cfg",
    "deploy/logrotate/aegis-updates.logrotate",
    "deploy/nginx/aegis.conf",
    "deploy/pm2/ecosystem.config.js",
    "deploy/prometheus/prometheus.yml",
    "deploy/prometheus/alerts.yml",
    "deploy/grafana/aegis-updates.json",
    "deploy/systemd/aegis-updates-backup.service",
    "deploy/systemd/aegis-updates-backup.timer",
];
const EXAMPLE_DIRECTORIES: [&str; 3] = ["deploy/ansible", "deploy/etcd", "deploy/valkey"];
/// Each shell, and the path of its completion script under `/usr/share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/aegis-updates"),
    ("fish", "fish/vendor_completions.d/aegis-updates.fish"),
    ("zsh", "zsh/vendor-completions/_aegis-updates"),
];
/// Debian requires an address. The project has none, so this one uses a reserved domain.
const MAINTAINER: &str = "aegis-updates contributors <contributors@aegis-updates.example>";
/// The Cargo profile of the packaged binary.
const PROFILE: &str = "small";
/// The Debian maintainer scripts in `deploy/debian`.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
/// The options that unpack the tarball into a prefix.
const TAR_OPTIONS: &str = "--strip-components=1 --no-overwrite-dir";
/// Lists the checksums of the other installed files. All paths are relative to the prefix.
const FILE_CHECKSUMS: &str = "share/doc/aegis-updates/SHA256SUMS";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "dist takes no arguments, got {argument:?}"
        )));
    }
    let archives = build_archives(&setup::build_env()?)?;
    log("to install, run as root on each host:");
    if let Some(deb) = archives.deb {
        log(format!("  apt install {}", deb.display()));
        log("or, on a host without apt:");
    }
    log(format!(
        "  tar -C /usr {TAR_OPTIONS} -xf {}",
        archives.tarball.display()
    ));
    Ok(())
}

/// Builds the packaged binary and returns its path.
pub fn program(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    let build = |commit: &str| {
        run(build_env
            .cargo()
            .env("AEGIS_UPDATES_BUILD_COMMIT", commit)
            .args(["build", "--profile", PROFILE, "--package", "aegis-updates"])
            .args(["--bin", "aegis-updates"]))
    };
    let commit = clean_commit(build_env.workspace());
    build(commit.as_deref().unwrap_or_default())?;
    if commit.is_none() {
        log("the source is not a clean Git checkout, so --version will print no commit");
    } else if commit != clean_commit(build_env.workspace()) {
        log("the source changed during the build, so --version will print no commit");
        build("")?;
    }
    Ok(build_env
        .target_directory()
        .join(PROFILE)
        .join("aegis-updates"))
}

/// Returns the checked-out commit, if `workspace` is the root of a Git checkout with no changed or
/// untracked files.
fn clean_commit(workspace: &Path) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .current_dir(workspace)
            // Otherwise, Git would find a repository that merely contains an unpacked tarball.
            .args(["--git-dir=.git", "--work-tree=."])
            .args(arguments)
            .output()
            .ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        output.status.success().then(|| text.trim().to_owned())
    };
    let commit = git(&["rev-parse", "--verify", "HEAD"])?;
    let changes = git(&["status", "--porcelain", "--untracked-files=normal"])?;
    changes.is_empty().then_some(commit)
}

/// Builds the Debian package and returns its path.
pub fn package(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    build_archives(build_env)?.require_deb()
}

/// Packages the binary that the tests have built. Only that binary and the compression differ from a
/// release's package, whose build takes too long for CI.
pub fn test_package(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    let target = build_env.target_directory();
    let package = Package {
        workspace: build_env.workspace(),
        program: &target.join("debug/aegis-updates"),
        version: env!("CARGO_PKG_VERSION"),
    };
    let root = target.join("test-package/root");
    let deb = target.join("test-package/aegis-updates.deb");
    package.install_files(&root)?;
    package.build_deb(&root, &Dependencies::read(package.program)?, &deb, "none")?;
    Ok(deb)
}

/// Packages another commit's binary with the units and scripts in that commit's `workspace`.
pub fn package_of(workspace: &Path, program: &Path, version: &str) -> Result<PathBuf, Failure> {
    // The installed binary keeps its file name.
    let renamed = workspace.join("aegis-updates");
    fs::copy(program, &renamed).map_err(error_at(program.display()))?;
    let package = Package {
        workspace,
        program: &renamed,
        version,
    };
    package.build(&workspace.join("dist"))?.require_deb()
}

fn build_archives(build_env: &BuildEnv) -> Result<Archives, Failure> {
    let program = program(build_env)?;
    let target = build_env.target_directory();
    let package = Package {
        workspace: build_env.workspace(),
        program: &program,
        version: env!("CARGO_PKG_VERSION"),
    };
    package.build(&target.join("dist"))
}

struct Archives {
    tarball: PathBuf,
    /// `None` if this machine has no `dpkg-deb`.
    deb: Option<PathBuf>,
}

impl Archives {
    fn require_deb(self) -> Result<PathBuf, Failure> {
        self.deb
            .ok_or_else(|| Failure("building the Debian package needs dpkg-deb".to_owned()))
    }
}

struct Package<'a> {
    workspace: &'a Path,
    program: &'a Path,
    version: &'a str,
}

impl Package<'_> {
    fn build(&self, out: &Path) -> Result<Archives, Failure> {
        let dependencies = Dependencies::read(self.program)?;
        let root = out.join("root");
        self.install_files(&root)?;
        let name = format!("aegis-updates_{}_{}", self.version, architecture());
        shell(out, &format!(
            "tar -C root --owner=0 --group=0 --sort=name --transform 's,^usr,{name},' -czf {name}.tar.gz usr
            sha256sum {name}.tar.gz > SHA256SUMS"
        ))?;
        let has_dpkg = succeeds(Command::new("dpkg-deb").arg("--version"));
        let deb = has_dpkg.then(|| out.join(format!("{name}.deb")));
        if let Some(deb) = &deb {
            self.build_deb(&root, &dependencies, deb, "xz")?;
            shell(out, &format!("sha256sum {name}.deb >> SHA256SUMS"))?;
        } else {
            log("dpkg-deb is not installed, so only the tarball was built");
        }
        log(format!(
            "the binary needs glibc {} or later",
            dependencies.glibc
        ));
        let tarball = out.join(format!("{name}.tar.gz"));
        Ok(Archives { tarball, deb })
    }

    /// Replaces `root` with the files that both archives contain.
    fn install_files(&self, root: &Path) -> Result<(), Failure> {
        if root.exists() {
            fs::remove_dir_all(root).map_err(error_at(root.display()))?;
        }
        let program = self.install_file(self.program, &root.join("usr/bin"), 0o755)?;
        run(Command::new("strip").arg(&program))?;
        let unit = self.workspace.join(UNIT);
        let unit = self.install_file(&unit, &root.join("usr/lib/systemd/system"), 0o644)?;
        write_template_unit(&unit)?;
        // The source of an earlier release lacks the later examples.
        for example in EXAMPLES
            .iter()
            .filter(|it| self.workspace.join(it).exists())
        {
            let destination = root.join("usr/share/doc/aegis-updates/examples");
            self.install_file(&self.workspace.join(example), &destination, 0o644)?;
        }
        run(Command::new("cp")
            .arg("-r")
            .args(EXAMPLE_DIRECTORIES.map(|directory| self.workspace.join(directory)))
            .arg(root.join("usr/share/doc/aegis-updates/examples")))?;
        self.install_documentation(&program, &root.join("usr/share"))?;
        shell(root, "find usr -name .gitignore -delete")?;
        let prefix = root.join("usr");
        let checksums = shell(
            &prefix,
            "find * -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum",
        )?;
        let list = prefix.join(FILE_CHECKSUMS);
        fs::write(&list, checksums + "\n").map_err(error_at(list.display()))?;
        // Set the modes, which would otherwise depend on the umask.
        run(Command::new("chmod")
            .args(["-R", "u+w,go-w,a+rX"])
            .arg(root))
    }

    fn build_deb(
        &self,
        root: &Path,
        dependencies: &Dependencies,
        deb: &Path,
        compression: &str,
    ) -> Result<(), Failure> {
        let control = root.join("DEBIAN");
        for script in SCRIPTS {
            let script = self.workspace.join("deploy/debian").join(script);
            self.install_file(&script, &control, 0o755)?;
        }
        shell(
            root,
            "find usr -type f | sort | xargs md5sum > DEBIAN/md5sums; chmod 644 DEBIAN/md5sums; chmod 755 DEBIAN",
        )?;
        let kilobytes = shell(root, "du -sk --apparent-size usr | cut -f1")?;
        let (architecture, libraries) = (architecture(), dependencies.debian_packages());
        let text = format!(
            "Package: aegis-updates\nVersion: {}\nArchitecture: {architecture}\nSection: database\nPriority: optional\n\
             Maintainer: {MAINTAINER}\nInstalled-Size: {kilobytes}\n\
             Depends: {libraries}, iproute2, mount, nftables\n\
             Description: Rolling updates of an Aegis database cluster\n \
             A daemon beside each database node updates the cluster one node at a time,\n \
             and rolls back a node that fails its checks.\n",
            self.version
        );
        let file = control.join("control");
        fs::write(&file, text).map_err(error_at(file.display()))?;
        run(Command::new("dpkg-deb")
            .arg(format!("-Z{compression}"))
            .args(["--root-owner-group", "--build"])
            .args([root, deb]))
    }

    /// Installs the manual, man pages, completions, license files and changelog under `share`.
    fn install_documentation(&self, program: &Path, share: &Path) -> Result<(), Failure> {
        let documentation = share.join("doc/aegis-updates");
        for file in ["README.md", "LICENSE", "deploy/debian/copyright"] {
            self.install_file(&self.workspace.join(file), &documentation, 0o644)?;
        }
        // The source of 0.7.0 has no changelog.
        let release_notes = self.workspace.join("CHANGELOG.md");
        if release_notes.exists() {
            self.install_file(&release_notes, &documentation, 0o644)?;
        }
        // The manual links to files in the other two directories.
        run(Command::new("cp")
            .arg("-r")
            .args(["docs", "deploy", "examples"].map(|name| self.workspace.join(name)))
            .arg(&documentation))?;
        for (shell, path) in COMPLETIONS {
            let script = capture_stdout(Command::new(program).args(["completions", shell]))?;
            let path = share.join(path);
            fs::create_dir_all(path.parent().unwrap_or(share))
                .and_then(|()| fs::write(&path, script))
                .map_err(error_at(path.display()))?;
        }
        let man = share.join("man/man1");
        fs::create_dir_all(&man).map_err(error_at(man.display()))?;
        run(Command::new(program).arg("man-pages").arg(&man))?;
        let (version, date) = (self.version, shell(share, "date -R")?);
        let changelog = format!(
            "aegis-updates ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- {MAINTAINER}  {date}\n"
        );
        fs::write(documentation.join("changelog"), changelog)
            .map_err(error_at(documentation.display()))?;
        shell(share, "gzip -9nr man doc/aegis-updates/changelog").map(drop)
    }

    fn install_file(&self, file: &Path, directory: &Path, mode: u32) -> Result<PathBuf, Failure> {
        fs::create_dir_all(directory).map_err(error_at(directory.display()))?;
        let destination = directory.join(file.file_name().unwrap_or_default());
        fs::copy(file, &destination).map_err(error_at(file.display()))?;
        let mode = fs::Permissions::from_mode(mode);
        fs::set_permissions(&destination, mode).map_err(error_at(destination.display()))?;
        Ok(destination)
    }
}

/// Returns Debian's name for this machine's architecture.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Runs `script` in `directory` and returns its trimmed output.
fn shell(directory: &Path, script: &str) -> Result<String, Failure> {
    let output = capture_stdout(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory),
    )?;
    Ok(output.trim().to_owned())
}

/// Derives `aegis-updates@.service`, for hosts with several nodes, from the installed unit. Each
/// instance has its own configuration file and directories.
fn write_template_unit(unit: &Path) -> Result<(), Failure> {
    let text = fs::read_to_string(unit).map_err(error_at(unit.display()))?;
    let text = text
        .replace(
            "aegis-updates serve\n",
            "aegis-updates serve --config /etc/aegis-updates/%i.toml\n",
        )
        .replace("Directory=aegis-updates\n", "Directory=aegis-updates-%i\n");
    let template = unit.with_file_name("aegis-updates@.service");
    // Copying first gives the file the unit's mode.
    fs::copy(unit, &template)
        .and_then(|_| fs::write(&template, text))
        .map_err(error_at(template.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs dpkg with a separate root. The maintainer scripts see `DPKG_ROOT` and do not touch this
    /// machine's systemd.
    fn dpkg(root: &Path, arguments: &[&str]) {
        let output = Command::new("dpkg")
            // dpkg requires `ldconfig` in the path, and only root's has it.
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .arg(format!("--root={}", root.display()))
            .args([
                "--force-script-chrootless",
                "--force-depends",
                "--force-not-root",
                // Container images configure dpkg to skip documentation.
                "--path-include=/usr/share/doc/aegis-updates/LICENSE",
            ])
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }

    #[test]
    fn commit_is_known_only_for_a_clean_checkout() {
        let directory = std::env::temp_dir().join(format!("commit-{}", std::process::id()));
        fs::create_dir_all(directory.join("unpacked")).unwrap();
        assert_eq!(clean_commit(&directory), None);
        let script = "unset $(git rev-parse --local-env-vars)
            export GIT_CONFIG_GLOBAL=/dev/null
            git init -q; touch unpacked/file; git add .
            git -c user.name=test -c user.email=test@example.com commit -qm test
            git rev-parse HEAD";
        let head = shell(&directory, script).unwrap();
        assert_eq!(clean_commit(&directory), Some(head));
        assert_eq!(clean_commit(&directory.join("unpacked")), None);
        for change in ["touch new", "rm new; echo changed > unpacked/file"] {
            shell(&directory, change).unwrap();
            assert_eq!(clean_commit(&directory), None, "{change}");
        }
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    #[ignore = "needs dpkg: cargo xtask test --real"]
    fn package_installs_upgrades_and_purges() {
        let directory = std::env::temp_dir().join(format!("dist-{}", std::process::id()));
        let host = directory.join("host");
        fs::create_dir_all(host.join("var/lib/dpkg")).unwrap();
        fs::write(host.join("var/lib/dpkg/status"), "").unwrap();
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        // The test only exercises dpkg, so any binary works.
        let program = directory.join("aegis-updates");
        fs::copy("/bin/true", &program).unwrap();
        let state = host.join("var/lib/aegis-updates");
        for version in ["1.0.0", "1.1.0"] {
            let package = Package {
                workspace,
                program: &program,
                version,
            };
            let out = directory.join(version);
            let archives = package.build(&out).unwrap();
            let unpack = format!(
                "sha256sum --check SHA256SUMS
                mkdir prefix; tar -C prefix {TAR_OPTIONS} -xf {}
                prefix/bin/aegis-updates
                test -f prefix/lib/systemd/system/aegis-updates@.service
                cd prefix/share/doc/aegis-updates/docs/guides
                ls ../../deploy/haproxy/haproxy.cfg ../../examples/approver.py > /dev/null",
                archives.tarball.display()
            );
            assert_eq!(shell(&out, &unpack).unwrap().lines().count(), 2);
            let count = |script: &str| shell(&out.join("prefix"), script).unwrap().lines().count();
            let verified = count(&format!("sha256sum --check {FILE_CHECKSUMS}"));
            assert_eq!(verified + 1, count("find . -type f"));
            let deb = archives.deb.unwrap();
            dpkg(&host, &["--install", deb.to_str().unwrap()]);
            assert!(host.join("usr/bin/aegis-updates").exists());
            assert!(host.join("usr/share/doc/aegis-updates/LICENSE").exists());
            fs::create_dir_all(&state).unwrap();
            fs::write(state.join("member.json"), "{}").unwrap();
        }
        dpkg(&host, &["--remove", "aegis-updates"]);
        assert!(!host.join("usr/bin/aegis-updates").exists());
        assert!(
            state.join("member.json").exists(),
            "--remove must keep the state for a reinstall"
        );
        dpkg(&host, &["--purge", "aegis-updates"]);
        assert!(!state.exists());
        fs::remove_dir_all(&directory).unwrap();
    }
}
