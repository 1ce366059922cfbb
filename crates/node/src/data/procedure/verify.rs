//! The last step of a restart: import the exported secrets, compare the data of the new process with what
//! the old one held, and end the restart if nothing is missing. The node stays out of rotation until this
//! passes.
//!
//! The step returns either its *findings*, which are notes for the operator, or an `Objection`, the reason
//! why the node may not serve.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{Amount, DataError, Finding, Loss, Objection, Reading, Storage};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::carry::catch_up;
use super::comparison::Check;
use super::host::{DataHost, Process};
use super::step::Step;
use crate::data::decision::Verdict;
use crate::data::records::Restart;

/// Verifies the restarted database, and returns the findings if the node may serve.
///
/// If the comparison cannot be completed, there are two fallbacks. If the origin's copy has disappeared,
/// the comparison is repeated without it. Failing that, `serve_unchecked` may let the node serve anyway.
pub async fn verify(host: &mut impl DataHost) -> Result<Vec<Finding>, Objection> {
    let mut result = verify_once(host).await;
    let has_failed = matches!(result, Err(Objection::Failed(DataError::Failed { .. })));
    if has_failed && forget_missing_copy(host).await == Ok(true) {
        result = verify_once(host).await;
    }
    let objection = match result {
        Ok(findings) => return Ok(findings),
        Err(Objection::Failed(why)) => Objection::NotVerified(why),
        Err(objection) => objection,
    };
    match serve_unchecked(host, &objection).await {
        Ok(Some(findings)) => Ok(findings),
        Ok(None) | Err(_) => Err(objection),
    }
}

/// Forgets the losses that `verify` returned. The host calls this once its ledger has stored them. Until
/// then they stay in `records.unreported()`, so that a crash of the daemon cannot drop them.
pub async fn confirm_reported(host: &mut impl DataHost) -> Result<(), DataError> {
    let mut records = host.load().await?;
    if !records.confirm_reported() {
        return Ok(());
    }
    host.store(&records).await
}

/// Returns `Objection::Failed` if the comparison could not be completed.
async fn verify_once(host: &mut impl DataHost) -> Result<Vec<Finding>, Objection> {
    Step::load(host).await?.verify().await
}

/// Ends the restart without a comparison, if `Step::end_unchecked` allows that despite `objection`. Returns
/// `None` if the node must stay out of rotation.
async fn serve_unchecked(
    host: &mut impl DataHost,
    objection: &Objection,
) -> Result<Option<Vec<Finding>>, DataError> {
    Step::load(host).await?.end_unchecked(objection).await
}

/// If the origin's copy no longer exists, removes it from the restart's record and returns true.
/// Otherwise every comparison would fail, and a healthy node would stay out of rotation for good.
async fn forget_missing_copy(host: &mut impl DataHost) -> Result<bool, DataError> {
    let mut records = host.load().await?;
    let Some((copy, _)) = records.restart().and_then(|it| it.origin().copy.as_ref()) else {
        return Ok(false);
    };
    if host.copies().await?.iter().any(|it| it.id == *copy) {
        return Ok(false);
    }
    records.forget_origin_copy()?;
    host.store(&records).await?;
    Ok(true)
}

impl<H: DataHost> Step<'_, H> {
    /// Makes one attempt: imports the secrets, compares the data, and ends the restart if nothing is
    /// missing.
    async fn verify(&mut self) -> Result<Vec<Finding>, Objection> {
        let Some(restart) = self.records.restart().cloned() else {
            return Ok(self.repeat_result().await);
        };
        let binary = self.find_started_binary(&restart).await?;
        let was_never_stopped =
            matches!(restart, Restart::Planned(_)) && binary == restart.origin().binary;
        if was_never_stopped {
            return Ok(self.withdraw(&restart, binary).await?);
        }
        // If an earlier attempt found records missing, do not count again: newly written records could hide
        // the loss. Records that the database only refused to serve, as in a locked vault, may still exist.
        let has_earlier_loss = !restart.missing().is_empty() && !restart.lacks_only_access();
        if has_earlier_loss {
            return Err(Objection::Missing(restart.missing().to_vec()));
        }
        let not_imported = self.import_memory(&restart, binary).await?;
        let (verdict, reading) = self.compare(&restart, binary, not_imported).await?;
        if !verdict.missing.is_empty() {
            return Err(self.keep_out_of_rotation(binary, verdict.missing).await?);
        }
        if let Some(copy) = restart.restored_archive() {
            self.host.import_archive(copy).await?;
        }
        let findings = self.complete_findings(&restart, binary, verdict.findings, reading.as_ref());
        let ended = self.end_verified(&restart, binary, reading, findings);
        Ok(ended.await?)
    }

    /// Handles a call after the restart has already ended. Returns that restart's unreported losses again,
    /// because the daemon may have been killed before its ledger stored them. Also imports any exported
    /// secrets whose import is still due.
    async fn repeat_result(&mut self) -> Vec<Finding> {
        if !self.records.carry().export().is_empty() {
            // A failure is ignored, because the daemon calls `catch_up` again later.
            let needs_export = true;
            let _ = catch_up(self.host, needs_export).await;
        }
        self.records.unreported().to_vec()
    }

    /// Returns the running binary. Fails if no database is running, or if a restore of its files was
    /// interrupted.
    async fn find_started_binary(&mut self, restart: &Restart) -> Result<Digest, DataError> {
        let Process::Running(binary) = self.host.observe_process().await? else {
            let detail = "it is not running".to_owned();
            return Err(DataError::NoResponse { detail });
        };
        // An interrupted restore has left a mix of old and new files. If that mix passed the comparison,
        // the node would serve from it, and the copy that can repair it would be deleted.
        if restart.is_half_restored() {
            let why =
                "it was started during the restore of its data directory; repeat the rollback";
            return Err(DataError::unavailable(why));
        }
        Ok(binary)
    }

    /// Ends a restart that was abandoned before it stopped the database, so there is nothing to compare.
    /// Returns any losses that are still unreported.
    async fn withdraw(
        &mut self,
        restart: &Restart,
        binary: Digest,
    ) -> Result<Vec<Finding>, DataError> {
        self.records.drop_restart();
        // The database may have crashed and come back meanwhile, and the new process then needs the
        // exported secrets. `catch_up` retries the import if it fails here.
        let _ = self.import(binary).await;
        self.store().await?;
        // A rollback may have prepared a copy of the data in a format that the older binary can read. That
        // binary never started, so the converted copy is not needed.
        if restart.task().may_convert() {
            self.delete_conversions().await;
        }
        Ok(self.records.unreported().to_vec())
    }

    /// Imports the exported secrets into the new process. If the database refuses them, returns them as
    /// missing. If there were none, or an operator has accepted their loss, a refusal only adds a finding.
    async fn import_memory(
        &mut self,
        restart: &Restart,
        binary: Digest,
    ) -> Result<Vec<Loss>, DataError> {
        let Err(why) = self.import(binary).await else {
            return Ok(Vec::new());
        };
        let total = self.records.carry().export().secrets;
        let required_models = if total == 0 {
            BTreeSet::new()
        } else {
            &self.host.layout().in_memory - restart.accepted()
        };
        // A temporary error or a failed login does not show that the release has lost the secrets. Return
        // an error, so that the host repeats the verification.
        if why.is_interruption() || (why.is_login() && !required_models.is_empty()) {
            return Err(why);
        }
        if required_models.is_empty() {
            self.records.add_finding(Finding::NotImported(why));
            return Ok(Vec::new());
        }
        let amount = Amount::NotServed { total, why };
        Ok(Loss::of_each(&required_models, &amount))
    }

    /// Exports the secrets that an archive has brought, or a crash in this plan would bring back the earlier
    /// ones. A rollback needs those until the restart has ended. If this fails, the run monitor repeats it.
    async fn export_restored_secrets(&mut self) -> Result<(), DataError> {
        let fence = self.host.fence();
        let memory = self.host.memory().await?;
        let exported = self.host.export(self.records.carry().export_mode()).await?;
        self.records
            .carry_mut()
            .record_export(&exported, memory, fence);
        self.store().await
    }

    /// Compares the record counts of the models, and then the files that belong to no model.
    /// `not_imported` are the secrets that the database has refused. Also returns the new counts, if any
    /// were taken.
    async fn compare(
        &mut self,
        restart: &Restart,
        binary: Digest,
        not_imported: Vec<Loss>,
    ) -> Result<(Verdict, Option<Reading>), Objection> {
        let mut check = Check {
            host: self.host,
            records: &mut self.records,
            restart,
            binary,
        };
        let (mut verdict, reading) = check.compare().await?;
        verdict.missing.extend(not_imported);
        // A vault that is locked with a passphrase (*sealed*) is normally a finding, and not a loss.
        check.excuse_sealed(&mut verdict).await?;
        // This finds the files outside any model that an update has emptied or deleted.
        if let Some(loss) = check.check_after_start().await? {
            if restart.policy_for(binary).accepts(OTHER_FILES) {
                verdict.findings.push(Finding::Accepted(loss));
            } else {
                verdict.missing.push(loss);
            }
        }
        Ok((verdict, reading))
    }

    /// Stores what is missing, and returns the objection that fails the node.
    async fn keep_out_of_rotation(
        &mut self,
        binary: Digest,
        missing: Vec<Loss>,
    ) -> Result<Objection, DataError> {
        self.records.record_unverified(binary, missing.clone())?;
        self.store().await?;
        Ok(Objection::Missing(missing))
    }

    /// Adds to the comparison's `findings` what earlier exits and crashes of the database have lost, and a
    /// note if the database has no data directory. Also protects the origin's copy from deletion if that
    /// copy holds records that the database has lost.
    fn complete_findings(
        &mut self,
        restart: &Restart,
        binary: Digest,
        mut findings: Vec<Finding>,
        reading: Option<&Reading>,
    ) -> Vec<Finding> {
        for lost in self.records.memory_losses() {
            let is_same = |it: &Finding| matches!(it, Finding::Lost(it) if it.model == lost.model);
            if !findings.iter().any(is_same) {
                findings.push(Finding::Lost(lost));
            }
        }
        if self.host.layout().storage == Storage::Memory {
            findings.push(Finding::InMemory);
        }
        self.retain_lost_data(restart, &findings);
        self.add_crash_findings(restart, binary, reading, &mut findings);
        findings
    }

    /// Ends the restart, begins to watch the new process for crashes, and deletes the copies that no
    /// rollback can use.
    async fn end_verified(
        &mut self,
        restart: &Restart,
        binary: Digest,
        reading: Option<Reading>,
        findings: Vec<Finding>,
    ) -> Result<Vec<Finding>, DataError> {
        let findings = self.records.end_compared(binary, reading.clone(), findings);
        self.watch_for_crashes(restart, binary, reading.as_ref());
        // Store the end of the restart before any copy is deleted. Until then, the stored restart refers
        // to them.
        self.store().await?;
        if restart.restored_archive().is_some() {
            let _ = self.export_restored_secrets().await;
        }
        // A copy that cannot be deleted now does not keep the node out. The next restart tries again.
        if self.host.layout().storage == Storage::Directory {
            let _ = self.expire_unusable(restart, binary).await;
        }
        Ok(findings)
    }

    /// Keeps the origin's copy from being deleted if it holds records that the database no longer has, so
    /// that an operator can recover them. Models that exist only in memory do not count, because no copy
    /// has them.
    fn retain_lost_data(&mut self, restart: &Restart, findings: &[Finding]) {
        let in_memory = self.host.layout().in_memory;
        let Some((copy, _)) = &restart.origin().copy else {
            return;
        };
        let is_update =
            !restart.task().is_rollback && restart.task().target != restart.origin().binary;
        // A restart can restore a model from a copy other than the origin's, which discards the model's
        // newer records. No finding shows that loss, because the model is then compared with the restored
        // copy. If the operator has accepted the loss of data on disk, keep the origin's copy, which may be
        // the only place that has those records.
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
                // Keep the copy for a limited time after these losses, with two exceptions. After an
                // update, the origin's copy stays anyway for a rollback. And records that were never saved
                // are not in the copy.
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
