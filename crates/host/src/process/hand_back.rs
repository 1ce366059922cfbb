//! Returns the database's service to the operator when a node leaves.
//!
//! It restarts nothing, and removes only what makes no difference to the next start. The rest is
//! returned as steps, after which an upgrade by hand works as it did before the adoption.

use std::fmt;
use std::path::{Path, PathBuf};

use super::pm2::ecosystem::EcosystemFile;
use super::pm2::{App, Recreation};
use super::relocation::Relocation;
use super::systemd::drop_in::DropIn;
use super::systemd::{program, shell_quote};
use super::{ChangeError, Systemd, pm2, proc};
use crate::installation::install::Install;
use crate::installation::start_lock;
use crate::storage::digests::DigestCache;
use crate::storage::files;

/// Something that the operator still has to do.
#[derive(Debug)]
#[non_exhaustive]
pub enum Step {
    Unlock(PathBuf),
    CheckShared {
        own: PathBuf,
        shared: PathBuf,
    },
    RemoveBind(PathBuf),
    RemoveProgram(PathBuf),
    EditUnit {
        unit: String,
        shared: PathBuf,
    },
    RecreateApplication {
        command: Box<Recreation>,
        shared: PathBuf,
    },
    DeleteCopy(PathBuf),
}

/// Removes this tool's settings from the service where that is safe. Its file operations block.
pub async fn run(
    service: Option<Relocation>,
    ecosystem: Option<EcosystemFile>,
    install: &Install,
) -> Result<Vec<Step>, ChangeError> {
    let own = install.program().to_owned();
    let is_locked = start_lock::is_locked(install);
    let mut steps = Vec::from_iter(is_locked.then(|| Step::Unlock(own.clone())));
    if let Some(Relocation::Systemd { unit }) = &service {
        Systemd::new(unit).remove_stop_guard().await?;
    }
    let (Some(service), Some(shared)) = (service, install.shared()) else {
        return Ok(steps);
    };
    let digest = |path| DigestCache::default().hash_path(path).ok();
    let is_equal = digest(shared).is_some_and(|it| digest(&own) == Some(it));
    let moves = match service {
        Relocation::Systemd { unit } => {
            let systemd = Systemd::new(&unit);
            if is_equal && !is_locked {
                systemd.remove(DropIn::Bind).await?;
            }
            unit_steps(systemd.unit, install, shared)
        }
        Relocation::Pm2 { name, home } => {
            // PM2's loaded entry is unknown while the application is stopped.
            let is_on_shared = |pid: u32| {
                proc::runs_shared(pid, install)
                    && proc::environment(pid).is_some_and(|it| it.get("name") == Some(&name))
            };
            let is_unmoved = proc::processes().into_iter().flatten().any(is_on_shared)
                && pm2::dump::saved_programs(&home, &name)
                    .is_some_and(|it| it.first() != Some(&own));
            let command =
                Box::new(Recreation::for_upgrade(App { name, home }, ecosystem, install).await);
            let shared = shared.into();
            Vec::from_iter((!is_unmoved).then_some(Step::RecreateApplication { command, shared }))
        }
    };
    if !is_equal && !moves.is_empty() {
        let (own, shared) = (own.clone(), shared.into());
        steps.push(Step::CheckShared { own, shared });
    }
    steps.extend(moves);
    steps.push(Step::DeleteCopy(own));
    Ok(steps)
}

fn unit_steps(unit: String, install: &Install, shared: &Path) -> Vec<Step> {
    let existing = |drop_in: DropIn| Some(drop_in.path(&unit)).filter(|path| path.exists());
    let mut steps = Vec::from_iter(existing(DropIn::Bind).map(Step::RemoveBind));
    if let Some(path) = existing(DropIn::Program) {
        steps.push(Step::RemoveProgram(path));
    } else if program::query(&unit).is_some_and(|it| install.is_own(&it)) {
        let shared = shared.into();
        steps.push(Step::EditUnit { unit, shared });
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
            Self::CheckShared { own, shared } => write!(
                f,
                "{} differs from this node's binary, {}. Make sure that it is the same version or a newer one, because \
                 an older one can lose data.",
                shared.display(),
                own.display()
            ),
            Self::RemoveBind(path) => write!(
                f,
                "Let the unit start the shared binary again:\n  rm {} && systemctl daemon-reload",
                quote(path)
            ),
            Self::RemoveProgram(path) => write!(
                f,
                "A drop-in overrides the unit's ExecStart=. Copy any arguments that you changed there to the unit, \
                 and remove it:\n  rm {} && systemctl daemon-reload",
                quote(path)
            ),
            Self::EditUnit { unit, shared } => write!(
                f,
                "Set the program in ExecStart= of {unit} to {}, and run `systemctl daemon-reload`.",
                shared.display()
            ),
            Self::RecreateApplication { command, shared } => write!(
                f,
                "PM2 starts this node's private copy. At your next upgrade of {}, run this{} instead of `pm2 restart`. \
                 Save the secrets first: any restart or reboot can now erase the vault.\n  {command}",
                shared.display(),
                command.conditions()
            ),
            // One sentence serves all of a host's nodes.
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
