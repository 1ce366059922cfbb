//! The state that the data checks keep across daemon restarts. Apart from the `Carry`, only the methods
//! of `Records` change it. A change is durable once the caller has stored the records.
//!
//! After a crash at any point, `delays_start_of` keeps a binary off half-restored files, and `needs`
//! keeps the copies from being deleted.

mod crash_watch;
mod outbox;
mod replacement;
mod restart;
mod retention;
mod stored;
mod tables;
mod transitions;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::crash_watch::CrashWatch;
pub(crate) use self::crash_watch::RunReading;
pub use self::outbox::Delivery;
use self::outbox::Outbox;
use self::replacement::Replacement;
pub(super) use self::replacement::{ModelFiles, newly_skipped};
pub(crate) use self::restart::Pending;
pub use self::restart::{Origin, Restart};
use self::stored::Stored;
pub(crate) use self::tables::LevelTables;
pub(super) use self::transitions::RestoresEnd;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{
    Amount, Baseline, Carry, CopyId, DataStatus, DataTask, Finding, History, Loss, Objection,
    Reading, Retained, Start, WrongState, models_of,
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    /// The database has no routes that count its data, so its restarts are not checked.
    is_uncountable: bool,
    /// The binary that was last seen on verified data.
    writer: Option<Digest>,
    /// The newest reading of verified data.
    last_reading: Option<Reading>,
    /// The binary that was last rehearsed, and the models in memory that it kept.
    rehearsed: Option<(Digest, BTreeSet<String>)>,
    /// The target and the writer of the last rehearsed rollback, and what that target can read.
    readable: Option<([Digest; 2], Reading)>,
    /// What earlier trials and starts showed about the files that no model explains.
    file_history: History,
    restart: Option<Restart>,
    /// The export of what the database holds only in memory.
    carry: Carry,
    /// The last plan accepted that this host misses replicated writes. So does its automatic rollback.
    may_miss_writes: bool,
    /// Why the last rollback was refused.
    refused_rollback: Option<Objection>,
    /// The losses that may not have reached the ledger yet. Each comparison reports them again.
    unreported: Vec<Finding>,
    /// The number of the newest copy. Numbers are never reused.
    last_copy: u64,
    /// The copies that are kept because they may hold records that the node lacks.
    retained: Retained,
    /// The copy from before the latest update. It is not forgotten when it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    update_copy: Option<CopyId>,
    /// For how long the daemon has run since each copy began to age. See `Records::add_age`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    copy_ages_ms: BTreeMap<CopyId, u64>,
    /// The current run, and what it last held.
    #[serde(skip_serializing_if = "Option::is_none")]
    crash_watch: Option<CrashWatch>,
    /// The SQL tables that were level with the peers', unless a plan watches the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    level_tables: Option<LevelTables>,
    /// The gaps that the last outage outside a plan has left.
    #[serde(skip_serializing_if = "TableGaps::is_empty")]
    table_gaps: TableGaps,
    /// The copies that precede a crash, each with the time of the latest one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    crash_times: BTreeMap<CopyId, u64>,
    /// See `DataStatus::restorable`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    restorable: BTreeMap<String, CopyId>,
    /// What is known about a binary that was installed outside a plan.
    #[serde(skip_serializing_if = "Replacement::is_empty")]
    replacement: Replacement,
    /// What the checks between restarts have found, and the ledger does not have yet.
    #[serde(skip_serializing_if = "Outbox::is_empty")]
    outbox: Outbox,
}

impl Records {
    pub const fn restart(&self) -> Option<&Restart> {
        self.restart.as_ref()
    }

    pub const fn writer(&self) -> Option<Digest> {
        self.writer
    }

    pub const fn last_reading(&self) -> Option<&Reading> {
        self.last_reading.as_ref()
    }

    pub const fn is_uncountable(&self) -> bool {
        self.is_uncountable
    }

    pub(crate) const fn may_miss_writes(&self) -> bool {
        self.may_miss_writes
    }

    pub(crate) const fn file_history(&self) -> &History {
        &self.file_history
    }

    pub const fn carry(&self) -> &Carry {
        &self.carry
    }

    /// Returns the carry, unless the data is not checked or a planned restart is in charge of the import.
    pub fn carry_between_restarts(&self) -> Option<&Carry> {
        (self.restart.is_none() && !self.is_uncountable).then_some(&self.carry)
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) const fn unreported(&self) -> &[Finding] {
        self.unreported.as_slice()
    }

    pub const fn has_started(&self) -> bool {
        matches!(self.restart, Some(Restart::Started(..)))
    }

    /// Whether the pending start is a rollback of the last verified binary to its own files.
    pub fn may_step_aside(&self) -> bool {
        self.restart().is_some_and(|it| {
            let start = it.attempts().pending.as_ref().map(|pending| &pending.start);
            it.task().is_rollback && start.is_some_and(|start| it.leads_to_own_files(start))
        })
    }

    /// Whether that rollback has prepared the files, so that only the start is left.
    pub fn can_start_on_own_files(&self, binary: Digest) -> bool {
        self.restart()
            .is_some_and(|it| it.attempts().pending.is_none() && it.has_own_files(binary))
    }

    /// Whether files must be copied or restored before this binary starts.
    pub fn delays_start_of(&self, binary: Digest) -> bool {
        self.restart()
            .is_some_and(|it| !it.unfinished().is_empty() || it.pending_for(binary).is_some())
    }

    pub(crate) fn is_half_restored(&self) -> bool {
        self.restart().is_some_and(Restart::is_half_restored)
    }

    /// Whether the database can count its data, and a plan with data checks has included it.
    pub const fn is_checked(&self) -> bool {
        !self.is_uncountable && self.writer.is_some()
    }

    /// Whether the checks are off if the verified binary has no count routes. A database that was counted
    /// must not escape them by losing its routes, so its rehearsal fails instead.
    ///
    /// If the routes were removed on purpose, one plan with `--skip-rehearsal` ends the refusals:
    /// its `verify` counts nothing, and so clears `last_reading`.
    pub(crate) fn may_go_unchecked(&self) -> bool {
        let origin = self.restart.iter().flat_map(|it| &it.origin().reading);
        let mut readings = origin.map(|(reading, _)| reading).chain(&self.last_reading);
        self.is_uncountable || readings.all(|reading| reading.models.is_empty())
    }

    /// Returns the models in memory that `binary` kept, if the last rehearsal was its own.
    pub fn survivors(&self, binary: Digest) -> Option<&BTreeSet<String>> {
        let (rehearsed, survivors) = self.rehearsed.as_ref()?;
        (*rehearsed == binary).then_some(survivors)
    }

    /// Returns what `target` can read, if the last rehearsal was that of this rollback.
    pub(crate) fn readable(&self, target: Digest, writer: Digest) -> Option<&Reading> {
        let (binaries, reading) = self.readable.as_ref()?;
        (*binaries == [target, writer]).then_some(reading)
    }

    pub fn status(&self) -> DataStatus {
        let mut status = DataStatus {
            restorable: self.restorable.clone(),
            unreadable: self.unreadable(),
            pending_losses: self.outbox.deferred_losses(),
            table_gaps: self.table_gaps.clone(),
            ..DataStatus::default()
        };
        if let Some(restart) = &self.restart {
            status.missing = models_of(restart.missing());
        }
        match &self.refused_rollback {
            Some(Objection::WouldLose {
                consent,
                login,
                losses,
                ..
            }) => {
                let emptied = losses.iter().filter(|loss| self.empties_model(loss));
                status.rollback_empties = emptied.map(|loss| loss.model.clone()).collect();
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(login.is_some());
            }
            Some(Objection::WouldMissWrites { consent, .. }) => {
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(false);
            }
            Some(Objection::NotRehearsed(why)) => {
                status.rollback_needs_skip_rehearsal = !why.may_pass()
            }
            Some(_) | None => {}
        }
        status
    }

    /// Whether nothing of the model is left after this loss.
    fn empties_model(&self, loss: &Loss) -> bool {
        match loss.amount {
            Amount::Records { missing, total, .. } => missing > 0 && missing == total,
            // Only an earlier export can keep the secrets of a process that does not respond.
            Amount::Uncounted => loss.model == "vault" && self.carry.export().secrets == 0,
            _ => false,
        }
    }

    /// Gives access to the carry, which an export at shutdown also changes without any `Records`.
    pub const fn carry_mut(&mut self) -> &mut Carry {
        &mut self.carry
    }

    pub(crate) fn record_countable(&mut self, is_countable: bool) {
        self.is_uncountable = !is_countable && self.may_go_unchecked();
    }

    /// Records the binary that wrote the files and its count, unless that binary is unverified.
    pub fn record_writer(&mut self, writer: Digest, reading: Option<&Reading>) {
        if !self.has_started() {
            self.keep_reader(writer);
            if let Some(reading) = reading {
                self.review_unread(writer, reading);
            }
            self.writer = Some(writer);
            self.last_reading = reading.cloned().or(self.last_reading.take());
        }
    }

    /// Records that the models in memory have ended with their process.
    pub(crate) fn record_memory_loss(
        &mut self,
        models: BTreeSet<String>,
    ) -> Result<(), WrongState> {
        let unaccepted = match self.restart() {
            Some(restart) => &models - restart.accepted(),
            None => models.clone(),
        };
        self.carry.settle_as_lost(unaccepted)?;
        if let Some(reading) = &mut self.last_reading {
            *reading = reading.only(|model| !models.contains(model));
        }
        Ok(())
    }

    /// Forgets what the last rehearsal showed, so that the trials run again.
    pub fn forget_rehearsal(&mut self) {
        (self.rehearsed, self.readable, self.file_history.cleared) = (None, None, None);
    }

    /// Records what the trials of any decision showed, so that later steps need not repeat them.
    pub(crate) fn record_trials(&mut self, writer: Digest, target: Digest, start: &Start) {
        let cleared = Some(start.cleared_entries.clone()).filter(|it| !it.is_empty());
        self.file_history.cleared = cleared.map(|it| ([writer, target], it));
        if let Some(survivors) = &start.survivors {
            self.rehearsed = Some((target, survivors.clone()));
        }
    }

    pub(crate) fn record_baseline(&mut self, baseline: Baseline) {
        self.file_history.add_baseline(baseline);
    }

    pub(crate) fn record_passed_rehearsal(
        &mut self,
        task: &DataTask,
        writer: Digest,
        start: Start,
    ) {
        // The refusal concerned an earlier plan, and must not add its flags to the advice for this one.
        if !task.is_rollback && !task.policy.rehearse_only && task.target != writer {
            self.refused_rollback = None;
        }
        self.readable = start.readable.map(|it| ([task.target, writer], it));
    }

    /// Records why a rollback was refused, for `status`. The refusal of any other task clears that.
    pub(crate) fn record_refusal(&mut self, task: &DataTask, objection: &Objection) {
        self.refused_rollback = task.is_rollback.then(|| objection.clone());
    }

    /// Forgets the refusal of a rollback, unless the task only starts the `current` binary again after
    /// it. `status` must then still print the consent that the rollback needs.
    fn clear_refusal(&mut self, task: &DataTask, current: Digest) {
        // Only a task that the host made without a plan has the default generation.
        let is_fallback = task.policy.recovery
            && task.generation == Generation::default()
            && task.target == current;
        if !is_fallback {
            self.refused_rollback = None;
        }
    }

    /// Forgets the refusal of a rollback once an operator requests another task. A database without
    /// counts needs this, because it begins no attempt.
    pub(crate) fn supersede_refusal(&mut self, task: &DataTask) {
        self.refused_rollback.take_if(|_| !task.policy.recovery);
    }

    /// Forgets the losses that have reached the ledger, and returns whether there were any.
    pub(crate) fn confirm_reported(&mut self) -> bool {
        !std::mem::take(&mut self.unreported).is_empty()
    }
}

#[cfg(test)]
pub(super) mod tests;
