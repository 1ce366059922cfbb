//! Checks whether a stop that an operator makes would lose data: a reboot of a drained node's host, or the
//! restore of a database backup.
//!
//! The host cannot tell when such a stop will come, so the check runs in advance. It refuses a loss unless
//! the operator has consented to it with `--accept-loss`. The module `reboot` then exports the secrets.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, DataTask, Finding, Objection};
use aegis_updates_model::plans::data_policy::DataPolicy;

use super::host::{DataHost, Process, Sampling};
use super::prepare::with_consent_to_miss_writes;
use super::questions::answer;
use super::step::Step;
use crate::data::decision::{decide_backup_restore, decide_manual_stop};
use crate::data::evidence::{Facts, Stage};

/// Fails if stopping the database would lose data that `policy` does not accept. Otherwise returns the
/// findings for the operator, including the accepted losses. It changes no stored state and does not
/// restart the database, so a preview can call it. Unless `policy` skips the rehearsal, it runs a trial.
pub async fn check_stop(
    host: &mut impl DataHost,
    policy: &DataPolicy,
) -> Result<Vec<Finding>, Objection> {
    let mut step = Step::load(host).await?;
    let task = |binary| DataTask {
        is_rollback: false,
        policy: policy.clone(),
        ..DataTask::recovery(binary)
    };
    let Some(mut facts) = step.observe_stop(task).await? else {
        return Ok(Vec::new());
    };
    facts.moves_clients = step.host.moves_clients().await;
    // While the database is down, the host must store the writes that peers replicate to it. If it
    // cannot, `without_write_store` decides whether the node may miss them.
    let writes = match step.host.check_write_store().await {
        Ok(()) => Ok(Vec::new()),
        Err(why) => step.without_write_store(&facts, why),
    };
    match answer(step.host, facts, decide_manual_stop).await {
        Ok((start, _)) => Ok([start.findings, writes?].concat()),
        // The stop needs consent, and so do the missed writes. Ask for both at once, so that the
        // operator's next attempt succeeds.
        Err(objection) if writes.is_err() => Err(with_consent_to_miss_writes(objection)),
        Err(objection) => Err(objection),
    }
}

/// Like `check_stop`, for the restore of a database backup that the binary `target` will read.
pub async fn check_backup_restore(
    host: &mut impl DataHost,
    policy: &DataPolicy,
    target: Digest,
) -> Result<Vec<Finding>, Objection> {
    let mut step = Step::load(host).await?;
    let task = |_: Digest| DataTask {
        policy: policy.clone(),
        ..DataTask::recovery(target)
    };
    let Some(facts) = step.observe_stop(task).await? else {
        return Ok(Vec::new());
    };
    let (start, _) = answer(step.host, facts, decide_backup_restore).await?;
    Ok(start.findings)
}

impl<H: DataHost> Step<'_, H> {
    /// Counts the database's records and gathers the other facts for a decision about a stop. `task`
    /// builds the request for that decision from the running binary's digest. Returns `None` if the
    /// database is down, or has no API with which to count its records. If the database does not respond,
    /// the stored state tells whether it has that API.
    async fn observe_stop(
        &mut self,
        task: impl FnOnce(Digest) -> DataTask,
    ) -> Result<Option<Facts>, DataError> {
        let process @ Process::Running(binary) = self.host.observe_process().await? else {
            return Ok(None);
        };
        let was_countable = !self.records.is_uncountable();
        if !self.host.is_countable().await.unwrap_or(was_countable) {
            return Ok(None);
        }
        let task = task(binary);
        let mut facts = self.observe(&task, process, Sampling::Once).await?;
        // The database is not being stopped yet. In `Stage::Rehearsal`, `export_memory` writes nothing,
        // and only finds out what an export would lack.
        facts.stage = Stage::Rehearsal;
        self.export_memory(&mut facts).await?;
        Ok(Some(facts))
    }
}
