//! Tracks whether the database has left a shared binary. `process::relocation` describes the move.

use super::{ExternalManager, ServiceStatus};
use crate::process::relocation::{PendingRelocation, describe_unmovable};
use crate::process::{Error, ProcessIdentity, proc};
use crate::storage::files;

impl ExternalManager {
    pub(super) async fn find_pending_relocation(&self) -> Result<Option<PendingRelocation>, Error> {
        let Some(relocation) = self.install.shared().and(self.backend.relocation()) else {
            return Ok(None);
        };
        let cached = self.cache().status.clone();
        let status = match cached {
            Some((_, status)) => status,
            None => self.refresh_status().await?,
        };
        let process = self.cache().identity;
        let runs_shared = process.is_some_and(|it| proc::runs_shared(it.pid, &self.install));
        let starts_shared = self.starts_shared(&status);
        if !runs_shared && !starts_shared && self.relocated_path.exists() {
            return Ok(None);
        }
        let program = status.program.as_deref();
        let is_loaded = program.is_some_and(|program| self.install.is_own(program));
        if !is_loaded && !starts_shared {
            let (cause, own) = (
                describe_unmovable(program),
                self.install.program().display(),
            );
            return Err(Error::Manager {
                manager: self.backend.name(),
                why: format!("{cause}; make the service start {own}"),
            });
        }
        Ok(Some(PendingRelocation {
            relocation,
            is_loaded,
        }))
    }

    fn starts_shared(&self, status: &ServiceStatus) -> bool {
        let program = status.program.as_deref();
        program.is_some_and(|program| self.install.is_shared(program))
    }

    /// Restarts the database from the install path, if the manager would start the shared binary
    /// and needs a restart to change that. Returns whether it did.
    pub(super) async fn leave_shared(&self, status: &ServiceStatus) -> Result<bool, Error> {
        if !self.starts_shared(status) {
            return Ok(false);
        }
        let restarted = self.backend.restart_from(self.install.program()).await;
        self.cache().status = None;
        restarted
    }

    /// Records the move once `running` was started from the install path.
    pub(super) async fn record_relocation(&self, running: ProcessIdentity) -> Result<(), Error> {
        if self.install.shared().is_none() {
            return Ok(());
        }
        let (install, path) = (self.install.clone(), self.relocated_path.clone());
        files::run_blocking(move || {
            let runs_own = proc::executable_path(running.pid).is_some_and(|it| install.is_own(&it));
            if runs_own && !path.exists() {
                files::write_durably(&path, b"", 0o600).map_err(Error::Io)?;
            }
            Ok(())
        })
        .await
    }

    /// Reports a database that had moved, and was then started from the shared binary again.
    pub(super) fn shared_start_warning(&self, pid: u32) -> Option<String> {
        let shared = self.install.shared()?.display();
        let own = self.install.program().display();
        (proc::runs_shared(pid, &self.install) && self.relocated_path.exists()).then(|| {
            format!(
                "the database was started from the shared binary {shared}, which may be older than its data. Set its \
                 program to {own} in the ecosystem file or unit. The next plan that restarts the node moves it back"
            )
        })
    }
}
