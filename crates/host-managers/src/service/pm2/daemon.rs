//! Finds the PM2 daemon of a home directory, and the user to run `pm2` as. All functions block.

use std::fs::{DirEntry, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Owner, ResourceLimits, guarded, proc, set_new_session, shell_quote};
use rustix::fs::{Mode, OFlags};
use tokio::process::Command;

const PID_FILE_BYTES_MAX: u64 = 32;

/// A running PM2 daemon, with the user and `PATH` to run `pm2` with.
pub(super) struct Pm2Daemon {
    pub pid: u32,
    pub owner: Owner,
    pub path: String,
    /// Its `HOME`, from which Node.js loads modules. The parent of `PM2_HOME` could be `/tmp`.
    pub user_home: String,
}

/// Finds the PM2 daemon for `home`, or returns `None` if none is running.
///
/// `pm2` loads code from around its home. It therefore runs as a user only if that user wrote the
/// PID file, and either started PM2 with this very path or shares control of it only with root.
pub(super) fn pm2_daemon(home: &Path) -> Option<Pm2Daemon> {
    let (pid, author) = read_pid_file(home)?;
    let (owner, _) = proc::owner_and_file_limit(pid)?;
    let mut variables = proc::environment(pid)?;
    let is_its_home = variables
        .get("PM2_HOME")
        .is_some_and(|it| Path::new(it) == home)
        || guarded::is_controlled_by(home, owner.user);
    if !is_pm2(pid) || author != owner.user || !is_its_home {
        return None;
    }
    let mut path = variables.remove("PATH")?;
    let node = proc::executable_path(pid);
    if let Some(directory) = node.and_then(|it| find_replacement(&it, owner.user)) {
        path = format!("{}:{path}", directory.display());
    }
    let user_home = variables.remove("HOME").unwrap_or_else(|| "/".to_owned());
    Some(Pm2Daemon {
        pid,
        owner,
        path,
        user_home,
    })
}

/// If the Node.js binary `node` has been uninstalled, returns the `bin` directory of the newest
/// version beside it that has PM2.
///
/// A version manager such as nvm keeps each version in `VERSIONS/VERSION/bin`. The PM2 daemon outlives
/// its own version, and its `PATH` still names that. `user` runs the programs, so no other user may control them.
fn find_replacement(node: &Path, user: u32) -> Option<PathBuf> {
    if node.exists() {
        return None;
    }
    let versions = std::fs::read_dir(node.ancestors().nth(3)?).ok()?;
    let is_usable =
        |program: PathBuf| program.is_file() && guarded::is_controlled_by(&program, user);
    let has_pm2 = |version: &DirEntry| {
        let directory = version.path().join("bin");
        is_usable(directory.join("node")) && is_usable(directory.join("pm2"))
    };
    let numbers = |version: &DirEntry| -> Vec<u64> {
        let name = version.file_name().to_string_lossy().into_owned();
        let parts = name.split(|it: char| !it.is_ascii_digit());
        parts.filter_map(|it| it.parse().ok()).collect()
    };
    let newest = versions.flatten().filter(has_pm2).max_by_key(numbers)?;
    Some(newest.path().join("bin"))
}

/// Returns the PID and the file's owner. A link of either kind would have another file's owner.
fn read_pid_file(home: &Path) -> Option<(u32, u32)> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(home.join("pm2.pid"), flags, Mode::empty()).ok()?);
    let metadata = file.metadata().ok();
    let metadata = metadata.filter(|it| it.is_file() && it.nlink() == 1)?;
    let text = io::read_to_string(file.take(PID_FILE_BYTES_MAX)).ok()?;
    Some((text.trim().parse().ok()?, metadata.uid()))
}

/// Recognizes the PM2 daemon by its process title, such as `PM2 v5.3.0: God Daemon (/srv/.pm2)`.
pub(crate) fn is_pm2(pid: u32) -> bool {
    let words = proc::command_line(pid).unwrap_or_default();
    words
        .first()
        .is_some_and(|title| title.starts_with("PM2 v"))
}

impl Pm2Daemon {
    /// Returns a command that runs `pm2` or Node.js as this daemon's user.
    pub(crate) fn command(&self, program: &Path, home: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", &self.path)
            .env("HOME", &self.user_home)
            // The packaged unit forbids memory that is both writable and executable, which crashes
            // the JIT compiler of Node.js.
            .env("NODE_OPTIONS", "--jitless")
            .env("PM2_HOME", home)
            .current_dir("/");
        let is_other_user = rustix::process::getuid().as_raw() != self.owner.user;
        set_new_session(
            &mut command,
            ResourceLimits::default(),
            is_other_user.then_some(&self.owner),
        );
        command
    }

    /// Returns a `pm2` command that cannot start another PM2 daemon.
    ///
    /// `pm2` starts one if this daemon exits while the command loads, as in `pm2 kill`. That daemon
    /// would run in our unit and take the socket from the operator's. PM2 passes `PM2_NODE_OPTIONS`
    /// to the Node.js of a new daemon, which these options end at once. The command then exits
    /// with 0 and has done nothing, which `Pm2::run_pm2` reports as an error.
    pub(crate) fn cli_command(&self, program: &Path, home: &Path) -> Command {
        let mut command = self.command(program, home);
        command.env("PM2_NODE_OPTIONS", "--eval=0");
        command
    }

    /// Finds the `pm2` program on the daemon's `PATH`, or else next to its Node.js binary.
    pub(crate) fn find_cli(&self) -> Option<PathBuf> {
        let next_to_node = proc::executable_path(self.pid).and_then(|node| {
            let directory = node.parent()?;
            Some(directory.join("pm2"))
        });
        let on_path = self
            .path
            .split(':')
            .map(|directory| Path::new(directory).join("pm2"));
        on_path
            .chain(next_to_node)
            .find(|program| program.is_file())
    }

    /// Explains how to make `find_cli` succeed. Only PM2's user has `pm2` on the `PATH`, and usually only
    /// root can write to a directory that the daemon searches.
    pub(crate) fn describe_missing_cli(&self) -> String {
        let path = &self.path;
        let mut directories = path.split(':').map(Path::new);
        let target = directories.find(|it| it.is_absolute() && it.is_dir());
        let target = target.map_or_else(
            || "DIRECTORY".to_owned(),
            |it| shell_quote(&it.to_string_lossy()),
        );
        format!(
            "`pm2` was not found on the PM2 daemon's PATH ({path}); as PM2's user, find its file with `command -v pm2`, \
             and as root, run `ln -sf FILE {target}`. Do the same for `node` if that PATH lacks it too"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::Pm2;
    use super::*;

    #[tokio::test]
    #[ignore = "needs PM2: cargo xtask test --real"]
    async fn command_fails_and_starts_no_daemon_after_this_one_has_exited() {
        let program = PathBuf::from(std::env::var("TESTED_PM2").unwrap());
        let home = tempfile::tempdir().unwrap();
        let exited = Pm2Daemon {
            pid: 0,
            owner: proc::owner_and_file_limit(std::process::id()).unwrap().0,
            path: std::env::var("PATH").unwrap(),
            user_home: "/".to_owned(),
        };
        let mut stop = exited.cli_command(&program, home.path());
        stop.args(["stop", "db"]);
        let pm2 = Pm2::new("db".to_owned(), home.path().to_owned());
        let result = pm2.run_pm2(stop).await;
        let has_started = read_pid_file(home.path()).is_some();
        if has_started {
            let mut kill = exited.command(&program, home.path());
            kill.arg("kill").output().await.unwrap();
        }
        assert!(!has_started);
        let error = result.unwrap_err().to_string();
        assert!(error.contains("PM2 is not running"), "{error}");
    }

    #[test]
    fn uninstalled_node_is_replaced_by_the_newest_version_with_pm2() {
        let versions = tempfile::tempdir().unwrap();
        let bin = |version: &str| versions.path().join(version).join("bin");
        for (version, programs) in [
            ("v9.1.0", "node pm2"),
            ("v18.0.0", "node pm2"),
            ("v20.3.0", "node pm2"),
            ("v22.0.0", "node"),
        ] {
            fs::create_dir_all(bin(version)).unwrap();
            for program in programs.split(' ') {
                fs::write(bin(version).join(program), "").unwrap();
            }
        }
        let user = rustix::process::getuid().as_raw();
        let node = bin("v18.0.0").join("node");
        assert_eq!(find_replacement(&node, user), None);
        fs::remove_dir_all(versions.path().join("v18.0.0")).unwrap();
        assert_eq!(find_replacement(&node, user), Some(bin("v20.3.0")));

        // Root can give a version away. Any other user already differs from the one that is asked for.
        if user == 0 {
            std::os::unix::fs::chown(bin("v20.3.0"), Some(1), None).unwrap();
        }
        assert_ne!(find_replacement(&node, user + 2), Some(bin("v20.3.0")));
    }

    #[test]
    fn pid_file_must_be_a_plain_file() {
        let home = tempfile::tempdir().unwrap();
        let [path, other] = ["pm2.pid", "other"].map(|name| home.path().join(name));
        fs::write(&other, "7").unwrap();
        for link in [std::os::unix::fs::symlink, fs::hard_link] {
            link(&other, &path).unwrap();
            assert_eq!(read_pid_file(home.path()), None);
            fs::remove_file(&path).unwrap();
        }
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, Mode::RWXU).unwrap();
        assert_eq!(read_pid_file(home.path()), None);
        fs::rename(&other, &path).unwrap();
        assert_eq!(read_pid_file(home.path()).unwrap().0, 7);
    }
}
