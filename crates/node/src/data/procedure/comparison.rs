//! Gathers what a restarted database holds and what it should hold, for `verification`.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    DataError, Fence, Files, Finding, PATH_PREFIX, Reading, Storage, Trial, TrialOutcome,
    is_same_hold, models_of,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::host::{DataHost, Sampling};
use super::questions::run_trial;
use crate::data::decision::{Basis, Expected, Tolerance, Verdict, is_explained, judge};
use crate::data::records::{Records, Restart};

/// The checks of the `binary` that runs after a restart.
pub(super) struct Check<'a, H> {
    pub host: &'a mut H,
    pub records: &'a mut Records,
    /// The restart as `verify` found it.
    pub restart: &'a Restart,
    pub binary: Digest,
}

/// What the origin held, and the fence at that time.
type Counted = (Reading, Option<Fence>);

impl<H: DataHost> Check<'_, H> {
    /// Returns the verdict, and what the database holds if that could be counted.
    pub(crate) async fn compare(&mut self) -> Result<(Verdict, Option<Reading>), DataError> {
        let (restart, binary) = (self.restart, self.binary);
        let mut before = restart.origin().reading.clone();
        if restart.restores_backup() {
            return Ok((Verdict::default(), None));
        }
        let counted = self.host.count(Sampling::Once).await;
        let is_live = counted.is_ok();
        let mut actual = match counted {
            Ok(reading) => reading,
            Err(why @ DataError::LoginRefused) if self.release_broke_login() => {
                return Err(why);
            }
            // A trial brings its own login.
            Err(why) if why.is_login() => match self.read(Files::Live, binary).await? {
                Some(reading) => reading,
                None if before.is_none() || binary == restart.origin().binary => {
                    return Ok((not_compared(why), None));
                }
                None => return Err(why),
            },
            Err(why @ DataError::NotCountable) if before.is_none() => {
                // The origin may have had the routes, and only been down or slow before its stop.
                if restart.is_update(binary) {
                    before = self.read_origin().await?;
                }
                if before.is_none() {
                    return Ok((not_compared(why), None));
                }
                Reading::default()
            }
            // The binary has none of the models.
            Err(DataError::NotCountable) => Reading::default(),
            Err(why) => return Err(why),
        };
        if before.is_none() {
            before = self.read_origin().await?;
        }
        self.records.record_origin_reading(before.clone())?;
        // The process that was counted may be a successor of the one that got the import.
        if let Some(holder) = self.records.carry().holder()
            && !self.records.carry().export().is_empty()
        {
            self.host.observe_process().await?;
            let running = self.host.memory().await?.run;
            if running.is_none_or(|run| run.id != holder.run().id) {
                return Err(DataError::failed("the database has restarted again"));
            }
        }
        // Read after the count, so that the fence covers it.
        let fence = self.host.fence();
        let layout = self.host.layout();
        let mut expected = self.expected(before.as_ref(), fence.as_ref());
        // A trial does not see what was imported into the live process.
        if !is_live && self.records.carry().export().secrets > 0 {
            for part in &mut expected {
                part.reading = part.reading.only(|model| !layout.in_memory.contains(model));
            }
        }
        let tolerance = self.tolerance(before.as_ref());
        let mut verdict = judge(&expected, &actual, &tolerance);
        // Find out whether clients are still changing a model that has shrunk.
        if is_live && verdict.findings.iter().any(Finding::is_lost) {
            actual = self.host.count(Sampling::Settled).await?;
            verdict = judge(&expected, &actual, &tolerance);
        }
        self.read_sources(&actual, &mut expected, &verdict).await?;
        Ok((judge(&expected, &actual, &tolerance), Some(actual)))
    }

    /// Whether a refused login worked before this update's stop, and no client can have changed it
    /// since (R14).
    fn release_broke_login(&mut self) -> bool {
        let origin = self.restart.origin();
        let counted = origin.reading.as_ref().filter(|_| !origin.refused_login);
        self.restart.can_roll_back(self.binary)
            && counted
                .is_some_and(|(_, then)| is_same_hold(then.as_ref(), self.host.fence().as_ref()))
    }

    /// Runs a trial that may excuse a loss. The outcome is empty if this host cannot run it. Fails if its
    /// helper was killed, which must not blame the release.
    pub(crate) async fn control_trial(&mut self, trial: &Trial) -> Result<TrialOutcome, DataError> {
        match run_trial(self.host, self.restart.task(), trial).await {
            Err(why @ DataError::Failed { .. }) => Err(why),
            outcome => Ok(outcome.unwrap_or_default()),
        }
    }

    /// Finds out what a rollback would recover, for the stored models that have shrunk. The trial
    /// follows the live count, so that expiry cannot make it read more.
    async fn read_sources(
        &mut self,
        actual: &Reading,
        expected: &mut [Expected],
        verdict: &Verdict,
    ) -> Result<(), DataError> {
        let (restart, binary) = (self.restart, self.binary);
        let mut shrunk = models_of(&verdict.missing);
        shrunk.extend(verdict.findings.iter().filter_map(|finding| match finding {
            Finding::Lost(lost) => Some(lost.model.clone()),
            _ => None,
        }));
        // Secrets are compared with their export.
        let shrunk = &shrunk - &self.host.layout().in_memory;
        let has_run_alone = binary == restart.origin().binary
            && !restart.has_saved()
            && self.host.layout().storage == Storage::Directory;
        for part in expected {
            let has_shrunk = part.reading.models.keys().any(|it| shrunk.contains(it));
            if !has_shrunk {
                continue;
            }
            if let Some((copy, reader)) = part.source.clone() {
                let trial = Trial::new(&Files::Copy(copy), &[reader]);
                let explains = |loss| is_explained(loss, &part.reading, &part.reading);
                let is_harmless = verdict.missing.iter().all(explains);
                let outcome = match self.control_trial(&trial).await {
                    // A killed helper must not turn expiry into missing data, which blames the release.
                    Err(why) if is_harmless => return Err(why),
                    outcome => outcome.unwrap_or_default(),
                };
                let control = outcome.reading().ok();
                part.control = control.map(|it| it.only(|model| shrunk.contains(model)));
                // Expiry must not fail a rollback or a restart, on a host that cannot run the trial.
                let is_rollback = restart.is_rollback(binary);
                part.source.take_if(|_| reader == binary || is_rollback);
            } else if has_run_alone {
                // There is nothing to go back to. But clients would overwrite a damaged file.
                let damaged = models_of(&part.reading.damaged_by(actual));
                part.control = Some(actual.only(|it| shrunk.contains(it) && !damaged.contains(it)));
            }
        }
        Ok(())
    }

    /// Counts the origin's copy, for an origin that could not be counted itself.
    async fn read_origin(&mut self) -> Result<Option<Counted>, DataError> {
        let (restart, binary) = (self.restart, self.binary);
        let Some((copy, fence)) = restart.origin().copy.clone() else {
            return Ok(None);
        };
        // Only a binary that starts can be asked, and the origin may be one that no longer does.
        for reader in [restart.origin().binary, binary] {
            if let Some(reading) = self.read(Files::Copy(copy.clone()), reader).await? {
                return Ok(Some((reading, fence)));
            }
            // The new binary would only confirm its own losses.
            let (origin, policy) = (restart.origin(), restart.policy_for(binary));
            if origin.refused_login && origin.binary != binary && !policy.skip_rehearsal {
                let detail = "the previous binary did not become healthy on its copy".to_owned();
                return Err(DataError::Failed { detail });
            }
        }
        Ok(None)
    }

    /// Returns what a binary reads from the files in a trial, or `None` if no such trial is possible.
    async fn read(&mut self, files: Files, binary: Digest) -> Result<Option<Reading>, DataError> {
        if self.host.layout().storage != Storage::Directory {
            return Ok(None);
        }
        let trial = Trial::new(&files, &[binary]);
        match self.host.trial(self.restart.task(), &trial).await {
            Ok(mut outcome) => match outcome.torn.pop_first() {
                Some(model) => Err(DataError::Torn { model }),
                None => Ok(outcome.reading().ok().cloned()),
            },
            Err(why) if why.may_pass() && !self.is_waived(&why) => Err(why),
            Err(_) => Ok(None),
        }
    }

    /// Whether `--skip-rehearsal` waives a trial that failed for this reason. The flag exists for hosts
    /// that are too small for one. It does not excuse a trial that was interrupted, or one whose space
    /// the update has checked.
    fn is_waived(&self, why: &DataError) -> bool {
        let restart = self.restart;
        let running = match restart {
            Restart::Planned(_) => restart.task().target,
            Restart::Started(..) => restart.last_binary(),
        };
        restart.policy_for(running).skip_rehearsal
            && match why {
                DataError::NoMemory { .. } => true,
                DataError::NoRoom { .. } => !restart.can_roll_back(running),
                _ => false,
            }
    }

    /// Returns what the database should hold: the restored models as their copies had them, and the
    /// others as the origin had them.
    fn expected(&self, before: Option<&Counted>, fence: Option<&Fence>) -> Vec<Expected> {
        let (restart, restorable) = (self.restart, self.host.layout().restorable);
        let basis_since = |then| match is_same_hold(then, fence) {
            true => Basis::Exact,
            false => Basis::Drained,
        };
        let (mut parts, mut restored) = (Vec::new(), BTreeSet::new());
        for restore in restart.restores().iter().rev() {
            let Some(models) = &restore.models else {
                continue;
            };
            parts.extend(restore.expected.iter().map(|reading| Expected {
                reading: reading.only(|model| models.contains(model) && !restored.contains(model)),
                basis: basis_since(restart.start_fence()),
                source: Some((restore.copy.clone(), restart.task().target)),
                control: None,
            }));
            restored.extend(models.iter().cloned());
        }
        // These files hold the models that name none.
        let is_restored = |model: &str| {
            restored.contains(model)
                || restored.contains(OTHER_FILES) && !restorable.contains(model)
        };
        let (reading, basis) = match (before, self.records.last_reading()) {
            // Without a copy, nothing shows whether that request has deleted records.
            (Some((reading, _)), _)
                if reading.has_running_request
                    && restart.task().is_irreversible
                    && restart.origin().copy.is_none() =>
            {
                (reading, Basis::Drained)
            }
            (Some((reading, then)), _) => (reading, basis_since(then.as_ref())),
            (None, Some(reading)) => (reading, Basis::Old),
            (None, None) => return parts,
        };
        let origin = restart.origin();
        let source = origin.copy.clone().map(|(copy, _)| (copy, origin.binary));
        for is_suspect in [false, true] {
            let is_selected = |model: &str| {
                !is_restored(model) && restart.suspect().contains(model) == is_suspect
            };
            parts.push(Expected {
                reading: reading.only(is_selected),
                basis: match basis {
                    Basis::Drained if is_suspect => Basis::Exact,
                    basis => basis,
                },
                source: source.clone(),
                control: None,
            });
        }
        parts
    }

    fn tolerance(&self, before: Option<&Counted>) -> Tolerance {
        let (restart, binary, layout) = (self.restart, self.binary, self.host.layout());
        let mut unrecoverable = layout.in_memory;
        if layout.storage == Storage::Memory {
            unrecoverable.extend(layout.restorable.clone());
        }
        if let Some(survivors) = self.records.survivors(binary) {
            unrecoverable.retain(|model| !survivors.contains(model));
        }
        if let Some((reading, _)) = before {
            unrecoverable.extend(reading.unsaved.iter().cloned());
        }
        // A restored model must be complete. The consent covered only the changes since its copy.
        let restores = restart.restores().iter();
        let restored: BTreeSet<&String> =
            restores.flat_map(|it| it.models.iter().flatten()).collect();
        let mut accepted = restart.policy_for(binary).accepted(&layout.in_other_files);
        // The earlier counts include the records of a log that the operator agreed to discard.
        // A return to the origin's own files discards nothing that it counted.
        let own_copy = restart.origin().copy.as_ref().map(|(copy, _)| copy);
        let may_discard_log = restart.restores().iter().any(|restore| {
            let mut models = restore.models.iter().flatten();
            Some(&restore.copy) != own_copy && models.any(|it| it.starts_with(PATH_PREFIX))
        });
        if accepted.contains(OTHER_FILES) && may_discard_log {
            accepted.extend(layout.restorable);
        }
        if restart.task().is_rollback || restart.task().policy.restore_copy.is_some() {
            accepted.retain(|model| !restored.contains(model));
        }
        Tolerance {
            accepted,
            accepted_earlier: restart.accepted().clone(),
            unrecoverable,
        }
    }
}

fn not_compared(why: DataError) -> Verdict {
    let mut verdict = Verdict::default();
    verdict.findings.push(Finding::NotCompared(why));
    verdict
}
