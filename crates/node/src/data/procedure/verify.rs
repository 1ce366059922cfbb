//! The step after the start: compare the data, and end the restart if nothing is missing.

use aegis_updates_model::data::{Amount, DataError, Finding, Loss, Objection, Storage};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::carry::{catch_up, lost_in_crash};
use super::comparison::Check;
use super::host::{DataHost, Process};
use super::step::Step;
use crate::data::records::Restart;

/// Returns the findings if the node may serve.
pub async fn verify(host: &mut impl DataHost) -> Result<Vec<Finding>, Objection> {
    let mut result = attempt(host).await;
    let has_failed = matches!(result, Err(Objection::Failed(DataError::Failed { .. })));
    if has_failed && forget_missing_copy(host).await == Ok(true) {
        result = attempt(host).await;
    }
    let objection = match result {
        Ok(findings) => return Ok(findings),
        Err(Objection::Failed(why)) => Objection::NotVerified(why),
        Err(objection) => objection,
    };
    let unchecked = async { Step::load(host).await?.end_unchecked(&objection).await };
    unchecked.await.ok().flatten().ok_or(objection)
}

/// Continues the restart without the origin's copy if that is gone, and returns whether it is.
/// Waiting for it would keep a healthy node out of rotation for good.
async fn forget_missing_copy(host: &mut impl DataHost) -> Result<bool, DataError> {
    let mut records = host.load().await?;
    let Some((copy, _)) = records.restart().and_then(|it| it.origin().copy.as_ref()) else {
        return Ok(false);
    };
    if host.copies().await?.iter().any(|it| it.id == *copy) {
        return Ok(false);
    }
    records.forget_origin_copy()?;
    host.store(&records).await.map(|()| true)
}

/// Returns `Objection::Failed` if the comparison could not be completed.
async fn attempt(host: &mut impl DataHost) -> Result<Vec<Finding>, Objection> {
    Step::load(host).await?.verify().await
}

impl<H: DataHost> Step<'_, H> {
    async fn verify(&mut self) -> Result<Vec<Finding>, Objection> {
        let Some(restart) = self.records.restart().cloned() else {
            if !self.records.carry().export().is_empty() {
                // The daemon repeats an import that fails.
                let _ = catch_up(self.host, true).await;
            }
            return Ok(self.records.unreported().to_vec());
        };
        let Process::Running(binary) = self.host.observe_process().await? else {
            let detail = "it is not running".to_owned();
            return Err(DataError::NoResponse { detail }.into());
        };
        // Passing would put a mix of files into rotation, and expire the copy that repairs it.
        if restart.is_half_restored() {
            let why =
                "it was started during the restore of its data directory; repeat the rollback";
            return Err(DataError::unavailable(why).into());
        }
        // The restart was withdrawn before the stop.
        if matches!(restart, Restart::Planned(_)) && binary == restart.origin().binary {
            self.records.drop_restart();
            // The process may have crashed meanwhile. `catch_up` repeats an import that fails.
            let _ = self.import(binary).await;
            self.store().await?;
            if restart.task().may_convert() {
                self.delete_conversions().await;
            }
            return Ok(self.records.unreported().to_vec());
        }
        // Lost records do not return, and new ones must not hide them. A route may start to work.
        if !restart.lacks_only_access() {
            return Err(Objection::Missing(restart.missing().to_vec()));
        }
        let mut refused = Vec::new();
        if let Err(why) = self.import(binary).await {
            refused = self.not_imported(&restart, why.clone())?;
            if refused.is_empty() {
                self.records.add_finding(Finding::NotImported(why));
            }
        }
        let mut check = Check {
            host: self.host,
            records: &mut self.records,
            restart: &restart,
            binary,
        };
        let (mut verdict, reading) = check.compare().await?;
        verdict.missing.extend(refused);
        check.excuse_sealed(&mut verdict).await?;
        if let Some(loss) = check.check_after_start().await? {
            match restart.policy_for(binary).accepts(OTHER_FILES) {
                true => verdict.findings.push(Finding::Accepted(loss)),
                false => verdict.missing.push(loss),
            }
        }
        if !verdict.missing.is_empty() {
            self.records
                .record_unverified(binary, verdict.missing.clone())?;
            self.store().await?;
            return Err(Objection::Missing(verdict.missing));
        }
        for lost in lost_in_crash(&self.records) {
            let is_same = |it: &Finding| matches!(it, Finding::Lost(it) if it.model == lost.model);
            if !verdict.findings.iter().any(is_same) {
                verdict.findings.push(Finding::Lost(lost));
            }
        }
        if self.host.layout().storage == Storage::Memory {
            verdict.findings.push(Finding::InMemory);
        }
        self.retain_lost_data(&restart, &verdict.findings);
        self.add_crash_findings(&restart, reading.as_ref(), &mut verdict.findings);
        let findings = self
            .records
            .end_compared(binary, reading.clone(), verdict.findings);
        self.watch_for_crashes(&restart, reading.as_ref());
        // Stored before any copy is deleted, because the restart refers to them.
        self.store().await?;
        // A copy that cannot be deleted now does not keep the node out. The next restart tries again.
        // An outdated `--back-up-data` copy is also deleted by `retire_whole_copies`.
        if self.host.layout().storage == Storage::Directory {
            let _ = self.expire_unusable(&restart, binary).await;
        }
        Ok(findings)
    }

    /// Returns what keeps the node out of rotation after a failed import.
    fn not_imported(&self, restart: &Restart, why: DataError) -> Result<Vec<Loss>, DataError> {
        let total = self.records.carry().export().secrets;
        let mut models = self.host.layout().in_memory;
        models.retain(|model| total > 0 && !restart.accepted().contains(model));
        if why.is_interruption() || why.is_login() && !models.is_empty() {
            return Err(why);
        }
        Ok(Loss::of_each(&models, &Amount::NotServed { total, why }))
    }

    /// Keeps the origin's copy if it holds records that the node now serves without.
    fn retain_lost_data(&mut self, restart: &Restart, findings: &[Finding]) {
        let in_memory = self.host.layout().in_memory;
        let Some((copy, _)) = &restart.origin().copy else {
            return;
        };
        let is_update =
            !restart.task().is_rollback && restart.task().target != restart.origin().binary;
        // A restored model is compared with its source, so no finding shows what it has discarded.
        let restores_other_copy = restart.restores().iter().any(|it| it.copy != *copy);
        let accepts_stored_loss = !restart.task().policy.accept_loss.is_subset(&in_memory);
        if restores_other_copy && accepts_stored_loss && !is_update {
            self.records.retain_replaced(copy, self.host.unix_ms());
        }
        for finding in findings {
            match finding {
                Finding::Lost(lost) if !in_memory.contains(&lost.model) => {
                    self.records.retain_lost(copy);
                }
                // The copy from before an update stays for its rollback.
                Finding::Accepted(loss) | Finding::FewerRecords(loss)
                    if !in_memory.contains(&loss.model) && !loss.is_unsaved() && !is_update =>
                {
                    self.records.retain_replaced(copy, self.host.unix_ms());
                }
                _ => {}
            }
        }
    }
}

/// Forgets the losses that `verify` returned, once the ledger has them.
pub async fn confirm_reported(host: &mut impl DataHost) -> Result<(), DataError> {
    let mut records = host.load().await?;
    if !records.confirm_reported() {
        return Ok(());
    }
    host.store(&records).await
}
