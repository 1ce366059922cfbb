//! Reads the settings of the next start, and restarts a database whose manager needs a restart in
//! order to change them.

use aegis_updates_host_os::{Launch, ProcessIdentity, run_blocking};

use super::ExternalManager;
use crate::error::Error;
use crate::service::backend::ServiceStatus;
use crate::service::declared::Declared;

impl ExternalManager {
    pub(super) async fn find_declared(&self, running: &Launch) -> Result<Declared, Error> {
        let mut declared = self.backend.declared(&self.install, running).await?;
        if let Declared::Unit(start) = &mut declared
            && start.launch.is_err()
        {
            start.changed_inputs = self.changed_inputs(&self.query_status().await?).await;
        }
        Ok(declared)
    }

    pub(super) async fn changed_inputs(&self, status: &ServiceStatus) -> Vec<String> {
        let Some(process) = status.pid.and_then(ProcessIdentity::from_pid) else {
            return Vec::new();
        };
        let (inputs, path) = (status.launch_inputs.clone(), self.baseline_path.clone());
        run_blocking(move || inputs.changed_since_start(process, &path)).await
    }

    pub(super) fn has_edit(&self) -> bool {
        !self.cache().edit.is_empty()
    }

    /// Restarts the database from the install path and with the edit, if the manager lacks either and
    /// needs a restart to change that. Returns whether it did.
    pub(super) async fn restart_changed(&self, status: &ServiceStatus) -> Result<bool, Error> {
        let program = self.starts_shared(status).then(|| self.install.program());
        let edit = self.cache().edit.clone();
        if program.is_none() && edit.is_empty() {
            return Ok(false);
        }
        let restarted = self.backend.restart_with(program, &edit).await;
        if !matches!(restarted, Ok(false)) {
            self.cache().status = None;
        }
        restarted
    }
}
