//! Runs the steps of the data checks through the protector. A host without a protector skips them. These
//! are the main steps (`DataEffect`):
//!
//! - `Rehearse` tries the new binary on a copy of the data, while the node still serves.
//! - `Protect` shuts clients out and counts the records before the stop. From then on, the host stores the
//!   writes that peer databases replicate to this node.
//! - `Compare` checks after the start that the database still has the counted records.
//! - `Replay` delivers the stored writes to the database, and lets clients in.

use aegis_updates_host_os::Launch;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_node::host_machine::{DataEffect, EffectOutput, Failure};
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::protection::{peers, reboot};

impl Executor {
    /// Checks whether an operator could drain this node without `--accept-loss`. Fails with the reason
    /// for which the host would refuse that drain.
    pub async fn preview_drain(&self) -> Result<(), Objection> {
        let Some(protector) = &self.protector else {
            return Ok(());
        };
        reboot::check_stop_without_trial(protector, &DataPolicy::default())
            .await
            .map(drop)
    }

    /// Returns the digest of the database's SQL files. A peer that was down compares it with the digest
    /// from before its outage: if they are equal, the peer has missed no write from this database. `launch`
    /// has the database's arguments, which locate the files.
    pub async fn sql_digest(&self, launch: &Launch) -> Option<Digest> {
        peers::own_sql_digest(&self.protector.as_ref()?.site, launch).await
    }

    /// Runs one step of the data checks. Does nothing if they are disabled.
    pub(super) async fn run_data_effect(
        &self,
        effect: &DataEffect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        let Some(protector) = &self.protector else {
            return Ok(EffectOutput::Nothing);
        };
        self.reset_login(effect);
        let work = self.latest.borrow().work().cloned();
        let run = || Box::pin(protector.run(effect, work.as_ref(), cancel));
        let steps = async {
            // `Protect` shuts clients out. Services that depend on the database are stopped first,
            // while they can still finish their writes.
            if let DataEffect::Protect(task) = effect {
                self.stop_dependents(task.stop_timeout).await;
            }
            let was_hook_running = self.hook_runner.is_after_start_running();
            match (effect, run().await) {
                // The comparison failed only because the database refused to serve some data. The
                // operator's `after_start` hook was still running, and may unseal the vault, the
                // database's store of secrets. Wait for the hook, and compare again.
                (DataEffect::Compare, Err(_))
                    if was_hook_running && protector.fence.lacks_only_access().await =>
                {
                    self.await_start_hook().await?;
                    run().await
                }
                // The replay has let clients in. The process manager's commands that follow a start, such
                // as `ExecStartPost=`, can now reach the database, so wait for their result.
                (DataEffect::Replay, Ok(outcome)) => {
                    self.await_start_commands().await.map(|()| outcome)
                }
                (_, result) => result,
            }
        };
        // The state machine cancels only `Rehearse` and `Compare`, so the other steps always run to
        // their end.
        let outcome = cancel.run_until_cancelled(steps).await;
        outcome
            .ok_or_else(Failure::cancelled)?
            .map(EffectOutput::Data)
    }

    /// Makes `Rehearse` and `Protect`, the steps before a stop, test the daemon's login to Aegis again.
    fn reset_login(&self, effect: &DataEffect) {
        let Ok(aegis) = self.adapter.as_aegis() else {
            return;
        };
        // A login that was refused earlier gets another attempt, because the password may have changed.
        if matches!(effect, DataEffect::Rehearse(_)) {
            aegis.retry_login();
        }
        // Force a new login before an update. The host rolls a release back if it refuses a login that
        // worked before the stop, so the host must know whether the login works now. An open session does
        // not show that, because it outlives a change of the password.
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect
            && !task.is_rollback
        {
            aegis.forget_session();
        }
    }
}
