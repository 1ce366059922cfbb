//! Returns the database's service to the operator when a node leaves, or the package is removed (R21).
//!
//! It restarts nothing, and changes only what makes no difference to the next start. The rest is
//! returned as steps, after which an upgrade by hand works as it did before the adoption.

mod version_check;

use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{
    DigestCache, Install, create_private_link, files, has_private_link, proc, shell_quote,
    start_lock,
};

pub(crate) use self::version_check::VersionCheck;
use crate::service::change::ChangeError;
use crate::service::detect::{DetectedManager, detect_manager};
use crate::service::pm2::ecosystem::EcosystemFile;
use crate::service::pm2::{App, Recreation, pm2_shell_command, saved_entry};
use crate::service::relocation::Relocation;
use crate::service::systemd::drop_in::DropIn;
use crate::service::systemd::{Systemd, program};

/// The warning for a node that leaves while the built-in supervisor may run its database.
pub const UNSUPERVISED_WARNING: &str =
    "the database will not be restarted after a crash unless systemd or PM2 manages it";

/// Something that the operator still has to do.
#[derive(Debug)]
#[non_exhaustive]
pub enum Step {
    Unlock(PathBuf),
    /// Holds the command.
    Start(String),
    RemoveBind(PathBuf, VersionCheck),
    RemoveProgram(PathBuf, VersionCheck),
    EditUnit {
        unit: String,
        check: VersionCheck,
    },
    RecreateApplication {
        command: Box<Recreation>,
        check: VersionCheck,
    },
    ResetKillTimeout(Box<Recreation>),
    KeepLink,
    DeleteCopy(PathBuf),
}

/// Removes this tool's settings from the service where that is safe. The node's daemon must not be
/// running. It is safe to repeat, and its file operations block.
pub async fn run(
    service: Option<Relocation>,
    ecosystem: Option<EcosystemFile>,
    install: &Install,
) -> Result<Vec<Step>, ChangeError> {
    let own = install.program().to_owned();
    let is_locked = start_lock::is_locked(install);
    let mut steps = Vec::from_iter(is_locked.then(|| Step::Unlock(own.clone())));
    let Some(service) = service else {
        return Ok(steps);
    };
    let processes = processes_of(&service, install);
    // Under the lock, a process may still be finishing its save.
    if is_locked || processes.is_empty() {
        steps.push(Step::Start(start_command(&service)));
    }
    if let Relocation::Systemd { unit } = &service {
        Systemd::new(unit).remove_stop_guard().await?;
    }
    let Some(shared) = install.shared() else {
        return Ok(steps);
    };
    let can_use_shared = is_one_binary(&own, shared, &processes) && !is_locked;
    let mut check = VersionCheck {
        script: version_check::SCRIPT_PATH.into(),
        shared: shared.into(),
        own: own.clone(),
    };
    let moves = match service {
        Relocation::Systemd { unit } => {
            let systemd = Systemd::new(&unit);
            if can_use_shared {
                systemd.remove(DropIn::Bind).await?;
            }
            unit_steps(systemd.unit, install, &check)
        }
        Relocation::Pm2 { name, home } => {
            let app = App { name, home };
            // If PM2 is not running or its list cannot be edited, it may still name the copy.
            let loaded = saved_entry::restore(&app, install).await.ok();
            let names_copy = !loaded.as_ref().is_some_and(|it| it.starts_shared(install));
            let command = Box::new(Recreation::for_upgrade(app, ecosystem, install).await);
            // The file's path can lead through a link that the operator moves to each release.
            let declared = command.script().filter(|it| install.is_shared(it));
            let target = declared.unwrap_or(shared).to_owned();
            if can_use_shared && !has_private_link(install) {
                create_private_link(&own, &target)?;
            }
            if has_private_link(install) {
                let has_long_timeout = loaded.is_some_and(|it| it.has_overwritten_timeout());
                steps.extend(has_long_timeout.then_some(Step::ResetKillTimeout(command)));
                steps.push(Step::KeepLink);
                return Ok(steps);
            }
            check.shared = target;
            let check = check.clone();
            Vec::from_iter(names_copy.then_some(Step::RecreateApplication { command, check }))
        }
    };
    // Without the script, the steps fail at their start.
    if !moves.is_empty()
        && let Err(error) = check.install()
    {
        tracing::warn!(%error, "cannot write {}", check.script.display());
    }
    steps.extend(moves);
    steps.push(Step::DeleteCopy(own));
    Ok(steps)
}

/// Returns the processes that run the node's own binary, and those of its service that run the shared one.
fn processes_of(service: &Relocation, install: &Install) -> Vec<u32> {
    let belongs_to_service = |pid: u32| match service {
        // Unlike the process's parent, this variable outlasts PM2's daemon.
        Relocation::Pm2 { name, .. } => {
            proc::environment(pid).is_some_and(|it| it.get("name") == Some(name))
        }
        Relocation::Systemd { unit } => matches!(
            detect_manager(pid),
            DetectedManager::Systemd { unit: found } | DetectedManager::InsideUnit { unit: found }
                if found.trim_end_matches(".service") == unit.trim_end_matches(".service")
        ),
    };
    // Behind a link, the node's own path is the shared one.
    let may_be_other = |pid: u32| has_private_link(install) || proc::runs_shared(pid, install);
    let is_of_node = |pid: u32| !may_be_other(pid) || belongs_to_service(pid);
    let paths = install.executable_paths();
    let pids = proc::processes().into_iter().flatten();
    pids.filter(|pid| proc::is_executing(*pid, &paths) && is_of_node(*pid))
        .collect()
}

/// Whether the private copy is known to equal the shared file, and the binary of each process.
fn is_one_binary(own: &Path, shared: &Path, processes: &[u32]) -> bool {
    let digests = DigestCache::default();
    let Ok(expected) = digests.hash_path(own) else {
        return false;
    };
    let runs_it = |pid: &u32| {
        let digest = proc::open_executable(*pid).and_then(|it| digests.hash_file(&it));
        digest.is_ok_and(|it| it == expected)
    };
    digests.hash_path(shared).is_ok_and(|it| it == expected) && processes.iter().all(runs_it)
}

fn start_command(service: &Relocation) -> String {
    match service {
        Relocation::Pm2 { name, home } => {
            format!("{} restart {}", pm2_shell_command(home), shell_quote(name))
        }
        Relocation::Systemd { unit } => format!("systemctl restart {}", shell_quote(unit)),
    }
}

fn unit_steps(unit: String, install: &Install, check: &VersionCheck) -> Vec<Step> {
    let existing = |drop_in: DropIn| Some(drop_in.path(&unit)).filter(|path| path.exists());
    let bind = existing(DropIn::Bind).map(|path| Step::RemoveBind(path, check.clone()));
    let mut steps = Vec::from_iter(bind);
    if let Some(path) = existing(DropIn::Program) {
        steps.push(Step::RemoveProgram(path, check.clone()));
    } else if program::query(&unit).is_some_and(|it| install.is_own(&it)) {
        let check = check.clone();
        steps.push(Step::EditUnit { unit, check });
    }
    steps
}

/// Commands are indented, so that they are never wrapped.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        match self {
            Self::Unlock(own) => write!(
                f,
                "An unfinished update has locked the binary. If the data matches it, allow it to start:\n  chmod +x {}",
                quote(own)
            ),
            Self::Start(command) => write!(f, "If the database is not running, start it:\n  {command}"),
            Self::RemoveBind(path, check) => write!(
                f,
                "Let the unit start the shared binary again:\n  {check} && rm {} && systemctl daemon-reload",
                quote(path)
            ),
            Self::RemoveProgram(path, check) => write!(
                f,
                "A drop-in overrides the unit's ExecStart=. Copy any arguments that you changed there to the unit, \
                 and remove it:\n  {check} && rm {} && systemctl daemon-reload",
                quote(path)
            ),
            Self::EditUnit { unit, check } => write!(
                f,
                "If this check passes, set the program in ExecStart= of {unit} to {}, and run `systemctl daemon-reload`:\n  {check}",
                check.shared.display()
            ),
            Self::RecreateApplication { command, check } => write!(
                f,
                "PM2 starts this node's private copy. At your next upgrade of {}, run this{} instead of `pm2 restart`. \
                 Without its `pm2 save`, a reboot starts the old copy on the new data. Save the secrets first: any restart or \
                 reboot can now erase the vault.\n  {check} && {command}",
                check.shared.display(),
                command.conditions()
            ),
            Self::ResetKillTimeout(command) => write!(
                f,
                "An earlier release raised PM2's kill_timeout to five minutes. For the node's next restart, run this{} \
                 instead of `pm2 restart`. Save the secrets first: any restart or reboot can now erase the vault.\n  {command}",
                command.conditions()
            ),
            // These sentences serve all of a host's nodes.
            Self::KeepLink => f.write_str(
                "Upgrade the shared binary as you did before. PM2 may start it through a link in /opt/aegis-updates/NODE, \
                 so keep that link until you have started the application from its ecosystem file and run `pm2 save`.",
            ),
            Self::DeleteCopy(own) if own.starts_with("/opt/aegis-updates") => f.write_str(
                "The node's private copy in /opt/aegis-updates/NODE was kept. Delete it last.",
            ),
            Self::DeleteCopy(own) => write!(
                f,
                "The private copy in {} was kept. Delete it last.",
                files::parent(own).display()
            ),
        }
    }
}
