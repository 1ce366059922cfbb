//! Points the process manager's saved configuration at this node's own binary.
//!
//! Staging does this, so that it precedes the swap and a failure stops the plan while every node
//! serves. The stop and the start repeat it, because a `pm2 save` in between restores the old path.

use aegis_updates_core::host_machine::Failure;

use super::Executor;
use super::failures::process_failure;
use crate::helper::Job;
use crate::process::Error;

impl Executor {
    /// Does nothing unless the database has yet to leave a shared binary.
    pub(super) async fn relocate(&self) -> Result<(), Failure> {
        let pending = self.process.pending_relocation().await;
        let Some(pending) = pending.map_err(process_failure)? else {
            return Ok(());
        };
        let install = &self.paths.install;
        let applied = match &self.protector {
            // The daemon's sandbox makes the manager's files read-only.
            Some(protector) => {
                let job = protector.helper.run(Job::Relocate(pending.relocation));
                job.await.map_err(|error| error.to_string())
            }
            None => pending.relocation.apply(install).await,
        };
        let Err(why) = applied else {
            return Ok(());
        };
        let own = install.program().display();
        let why = format!("failed to move the database to {own}: {why}");
        if pending.is_loaded {
            // This was only a repetition, which must not block a rollback.
            tracing::warn!("{why}");
            return Ok(());
        }
        let manager = self.process.manager_status().await.name;
        Err(process_failure(Error::Manager { manager, why }))
    }
}
