//! Reads the program that a unit starts, and mounts a node's private copy in its place.
//!
//! Unlike a second `ExecStart=`, the mount leaves the operator's later edits in effect, and works in
//! a unit that may execute only certain paths.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, files, proc};
use rustix::fs::{StatVfsMountFlags, statvfs};
use tokio::process::Command;

use super::drop_in::{DropIn, plain_path};
use super::{Properties, Systemd, start_hold};
use crate::commands::run_unchecked;
use crate::service::change::{BindObstacle, ChangeError};

/// The settings that decide whether a unit can execute a file.
const ACCESS_SETTINGS: &str = "User,Group,SupplementaryGroups,DynamicUser,PrivateUsers,ProtectSystem,ProtectHome,\
    NoExecPaths,ExecPaths,InaccessiblePaths,TemporaryFileSystem,BindPaths,BindReadOnlyPaths";
/// The exit statuses of systemd.exec(5) for a failed `execve` and a failed mount.
const EXIT_EXEC: i32 = 203;
const EXIT_NAMESPACE: i32 = 226;

/// Returns the program that `unit` starts. Blocking.
pub(crate) fn query(unit: &str) -> Option<PathBuf> {
    Properties::query(unit, "ExecStart")?.program()
}

/// Whether a command has the prefix `+`, which exempts it from the unit's mounts.
fn is_privileged(command: &str) -> bool {
    let flags = command.rsplit(" ; ").find(|it| it.starts_with("flags="));
    flags.is_some_and(|flags| flags.contains("privileged"))
}

impl Properties {
    pub(super) fn program(&self) -> Option<PathBuf> {
        let fields = self.get("ExecStart").strip_prefix("{ path=")?;
        Some(fields.split_once(" ; ")?.0.into())
    }

    /// Like `program`, but returns the private copy if that is mounted, even behind a wrapper.
    pub(super) fn mounted_program(&self, install: &Install) -> Option<PathBuf> {
        let (program, own) = (self.program()?, install.program());
        let is_mounted = install.shared().is_some_and(|shared| {
            let mount = format!("{}:{}", own.display(), shared.display());
            ["BindPaths", "BindReadOnlyPaths"]
                .iter()
                .any(|it| self.get(it).contains(&mount))
                && !is_privileged(self.get("ExecStartEx"))
        });
        Some(if is_mounted { own.into() } else { program })
    }

    /// Returns the binary that the unit starts. For a node with a private copy, a wrapper is taken to
    /// start the shared file, unless the `database` process shows otherwise. Blocking.
    pub(super) fn started_binary(
        &self,
        install: &Install,
        database: Option<u32>,
    ) -> Option<PathBuf> {
        let program = self.mounted_program(install)?;
        let is_wrapper = !install.is_own(&program) && !install.is_shared(&program);
        let Some(shared) = install.shared().filter(|_| is_wrapper) else {
            return Some(program);
        };
        let running = database.and_then(proc::executable_path);
        Some(running.unwrap_or_else(|| shared.into()))
    }

    /// Whether the unit's sandbox makes the directory of `shared` read-only. Blocking.
    fn is_read_only(&self, shared: &Path) -> bool {
        let seen_by = |pid| {
            statvfs(format!(
                "/proc/{pid}/root{}",
                files::parent(shared).display()
            ))
            .ok()
        };
        self.main_pid()
            .and_then(seen_by)
            .is_some_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    /// Finds a command of the unit that would not work with a mount at `shared`.
    fn bind_obstacle(&self, shared: &Path) -> Option<BindObstacle> {
        let changes_binary = |command: &str| {
            let words = || command.split(' ').map(Path::new);
            words().any(|it| {
                ["cp", "mv", "install"]
                    .iter()
                    .any(|name| it.ends_with(name))
            }) && words().any(|it| it == shared)
        };
        if is_privileged(self.get("ExecStartEx")) {
            return Some(BindObstacle::Privileged);
        }
        let mut commands = self.get("ExecStartPreEx").lines();
        commands
            .any(|it| changes_binary(it) && !is_privileged(it))
            .then_some(BindObstacle::ChangesBinary)
    }

    /// While the shared binary still runs, restores its name in the command line, so that the move
    /// to the install path does not count as drift. Blocking.
    pub(super) fn hide_relocation(&mut self, install: &Install) {
        let process = self.main_pid().filter(|it| proc::runs_shared(*it, install));
        let words = process.and_then(proc::command_line).unwrap_or_default();
        if let (Some(started_as), Some(command)) = (words.first(), self.0.get_mut("ExecStart")) {
            let own = format!("argv[]={} ", install.program().display());
            *command = command.replacen(&own, &format!("argv[]={started_as} "), 1);
        }
    }
}

impl Systemd {
    fn cannot_bind(&self, install: &Install, why: BindObstacle) -> ChangeError {
        let (unit, own) = (self.unit.clone(), install.program().into());
        ChangeError::CannotBind { unit, own, why }
    }

    /// The mount is as writable as the file was, because a start script may run `chmod` or `chown`.
    fn bind_setting(&self, install: &Install, unit: &Properties) -> Result<String, ChangeError> {
        let setting = match install.shared().is_some_and(|it| unit.is_read_only(it)) {
            true => "BindReadOnlyPaths",
            false => "BindPaths",
        };
        match plain_path(install.program()).zip(install.shared().and_then(plain_path)) {
            Some((own, shared)) => Ok(format!("{setting}=\"{own}\":\"{shared}\"")),
            None => Err(self.cannot_bind(install, BindObstacle::UnusualPath)),
        }
    }

    /// Executes the mounted copy with the arguments `probe`, in a transient unit that has this
    /// unit's restrictions.
    pub(crate) async fn check_bind(
        &self,
        install: &Install,
        probe: &[String],
    ) -> Result<(), ChangeError> {
        self.check_reloadable().await?;
        let shared = install.shared().unwrap_or(install.program());
        let commands = self
            .show(&self.unit, "ExecStartEx,ExecStartPreEx,MainPID")
            .await?;
        if let Some(why) = commands.bind_obstacle(shared) {
            return Err(self.cannot_bind(install, why));
        }
        let mut command = Command::new("systemd-run");
        command.args([
            "--quiet",
            "--collect",
            "--wait",
            "--property=RuntimeMaxSec=10",
        ]);
        command.args([
            "--property=StandardOutput=null",
            "--property=StandardError=null",
        ]);
        for (name, values) in self.show(&self.unit, ACCESS_SETTINGS).await?.0 {
            command.args(values.lines().map(|it| format!("--property={name}={it}")));
        }
        command.arg(format!(
            "--property={}",
            self.bind_setting(install, &commands)?
        ));
        command.arg(shared).args(probe);
        // The binary's own status does not matter, because it lacks the unit's variables.
        match run_unchecked("systemd", command).await?.status.code() {
            Some(EXIT_EXEC) => Err(self.cannot_bind(install, BindObstacle::NotExecutable)),
            Some(EXIT_NAMESPACE) => Err(self.cannot_bind(install, BindObstacle::NoMount)),
            _ => Ok(()),
        }
    }

    /// Makes the unit start the install path from its next start on.
    pub(crate) async fn bind(&self, install: &Install) -> Result<(), ChangeError> {
        let unit = self
            .show(&self.unit, "MainPID,ExecStartPre,RefuseManualStart")
            .await?;
        let mut text = format!(
            "# aegis-updates gives this node its own copy of the shared binary.\n[Service]\n{}\n",
            self.bind_setting(install, &unit)?
        );
        // A `chmod` in a start script would otherwise lift the start lock.
        if !unit.get("ExecStartPre").is_empty() && unit.get("RefuseManualStart") != "yes" {
            text.extend(start_hold::settings(install));
        }
        self.add(DropIn::Bind, &text).await?;
        match self.properties().await?.mounted_program(install) {
            Some(program) if install.is_own(&program) => Ok(()),
            _ => Err(self.cannot_bind(install, BindObstacle::Overridden)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_defeat_the_mount_are_found() {
        use BindObstacle::{ChangesBinary, Privileged};
        for (name, command, flags, expected) in [
            ("ExecStartEx", "/opt/db", "", None),
            ("ExecStartEx", "/opt/db", "privileged", Some(Privileged)),
            ("ExecStartPreEx", "/opt/db --help", "", None),
            (
                "ExecStartPreEx",
                "/bin/cp /new /opt/db",
                "",
                Some(ChangesBinary),
            ),
            ("ExecStartPreEx", "/bin/cp /new /opt/db", "privileged", None),
            ("ExecStartPreEx", "/bin/chown -R a /opt", "", None),
        ] {
            let output = format!("{name}={{ path=/x ; argv[]={command} ; flags={flags} ; pid=0 }}");
            let obstacle = Properties::parse(&output).bind_obstacle(Path::new("/opt/db"));
            assert_eq!(obstacle, expected, "{output}");
        }
    }

    #[test]
    fn path_cannot_add_a_setting() {
        let install = Install::from(Path::new("/own")).with_shared(Some("/db\nUser=root".into()));
        Systemd::new("a")
            .bind_setting(&install, &Properties::parse(""))
            .unwrap_err();
    }
}
