//! Takes and lifts the start lock.
//!
//! A process manager may start the installed binary as soon as the old process exits. If data files must
//! first be copied or restored, the host removes the binary's execute permission until they are ready.

use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::{files, run_blocking, start_lock};
use aegis_updates_node::host_machine::{EffectOutput, Failure};

use super::Executor;
use super::failures::process_failure;

impl Executor {
    pub(super) async fn is_start_locked(&self) -> bool {
        let install = self.paths.install.clone();
        run_blocking(move || start_lock::is_locked(&install)).await
    }

    pub(super) async fn lock_start(&self) -> Result<(), Failure> {
        let install = self.paths.install.clone();
        let locked = run_blocking(move || start_lock::lock(&install)).await;
        locked.map_err(start_lock_failure)
    }

    /// Restores the installed binary's execute permission. The binary's cached digest is kept across
    /// the change of mode, so that the file is not hashed again.
    pub(super) async fn unlock_start(&self) -> Result<(), Failure> {
        let (install, digests) = (self.paths.install.clone(), self.digests.clone());
        let unlock =
            move || digests.keep_across(install.program(), || start_lock::unlock(&install));
        let unlocked = run_blocking(unlock).await;
        unlocked.map_err(start_lock_failure)
    }

    pub(super) async fn set_start_lock(&self, is_locked: bool) -> Result<EffectOutput, Failure> {
        if is_locked {
            self.lock_start().await?;
        } else {
            self.unlock_start().await?;
        }
        Ok(EffectOutput::Nothing)
    }
}

fn start_lock_failure(error: files::Error) -> Failure {
    process_failure(ManagerError::Io(error))
}
