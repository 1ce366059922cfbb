//! Defines `Records`, the durable state of the *data checks*, which keep a restart of the database from
//! losing data. The methods here change that state only in memory, and the caller then stores it. As a
//! plain noun, "records" means the database's own rows, documents and so on.
//!
//! | Term | Meaning |
//! |---|---|
//! | Model | A kind of data, such as `sql`. A model *in memory* is assumed to end with the process |
//! | Reading | The record counts that one binary reported, by model |
//! | Verified | The data has passed the comparison of the readings before and after its last restart |
//! | Task, target | An update, restart or rollback, and the binary that it starts |
//! | Writer | The binary that wrote the verified files |
//! | Copy | A saved state of the data directory |
//! | Trial, rehearsal | A run of binaries on a scratch copy, and the trials before a task stops the node |
//! | Carry | The state of the secrets that are exported before a stop and imported after the start |
//! | Origin | The last verified binary, reading and copy before the restart in progress |
//! | Refusal | The checks' reason not to allow a rollback, usually that it would lose data |
//! | Ledger | The host's own durable state, from which losses are reported to the cluster |
//!
//! The daemon can crash at any point of a restart. Two queries make it safe to resume: `delays_start_of`
//! keeps a binary from starting on half-restored files, and `needs` (in `retention`) keeps the host from
//! deleting a copy that the restart still needs.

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
    /// The database has no API routes that count its data, so its restarts are not checked.
    is_uncountable: bool,
    /// The binary that last ran on verified data.
    writer: Option<Digest>,
    /// The newest reading of verified data.
    last_reading: Option<Reading>,
    /// The binary that was last rehearsed, and its *survivors*: the models in memory that it still had
    /// after its start in the trial.
    rehearsed: Option<(Digest, BTreeSet<String>)>,
    /// The binaries of the last rehearsed rollback, as `[target, writer]`, and the target's reading of
    /// the models that it could read.
    readable: Option<([Digest; 2], Reading)>,
    /// What earlier trials and starts showed about the files that belong to no known model.
    file_history: History,
    /// The restart in progress, until its data is verified.
    restart: Option<Restart>,
    /// The state of the export and import of the secrets.
    carry: Carry,
    /// The operator of the last plan accepted that this node may miss replicated writes. That consent
    /// also covers the plan's automatic rollback.
    may_miss_writes: bool,
    /// Why the last rollback was refused.
    refused_rollback: Option<Objection>,
    /// The losses that may not have reached the ledger yet. Each verification reports them again, until
    /// `confirm_reported` is called.
    unreported: Vec<Finding>,
    /// The number of the newest copy. Numbers are never reused.
    last_copy: u64,
    /// The copies that are kept because they may hold records that the node lacks.
    retained: Retained,
    /// The copy from before the latest update. The ID stays here even after that copy has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    update_copy: Option<CopyId>,
    /// The age of each copy, by which it expires. A copy starts to age when its plan has ended, and ages
    /// only while the daemon runs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    copy_ages_ms: BTreeMap<CopyId, u64>,
    /// The current database process and its last counts, against which the data is checked after a
    /// crash.
    #[serde(skip_serializing_if = "Option::is_none")]
    crash_watch: Option<CrashWatch>,
    /// The SQL tables that had as many rows as on the peers at the last check, from which missed writes
    /// are detected between plans. `None` during a plan, which has its own check for missed writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    level_tables: Option<LevelTables>,
    /// By how many rows each SQL table differed from the peers' after the last outage outside a plan.
    #[serde(skip_serializing_if = "TableGaps::is_empty")]
    table_gaps: TableGaps,
    /// The copies that are kept because the database crashed after they were made, each with the time
    /// of the latest such crash.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    crash_times: BTreeMap<CopyId, u64>,
    /// For each model that a crash has damaged, the copy that holds its earlier records.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    restorable: BTreeMap<String, CopyId>,
    /// What is known about a binary that was installed outside a plan.
    #[serde(skip_serializing_if = "Replacement::is_empty")]
    replacement: Replacement,
    /// The results of the checks that run between restarts, until they have reached the ledger.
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

    /// Returns the carry for an import outside a planned restart, as after a crash. Returns `None` during
    /// a planned restart, which does its own import, and for a database whose data cannot be counted.
    pub fn carry_between_restarts(&self) -> Option<&Carry> {
        (self.restart.is_none() && !self.is_uncountable).then_some(&self.carry)
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) const fn unreported(&self) -> &[Finding] {
        self.unreported.as_slice()
    }

    /// Whether the restart in progress has started a binary, whose data is not verified yet.
    pub const fn has_started(&self) -> bool {
        matches!(self.restart, Some(Restart::Started(..)))
    }

    /// Whether the next start is a rollback that runs the last verified binary on the files that it wrote
    /// itself. If that start fails, neither the binary nor the data can be the cause. The host may then
    /// *step aside*: retry the start without the firewall rules that shut clients out.
    pub fn may_step_aside(&self) -> bool {
        self.restart().is_some_and(|it| {
            let start = it.attempts().pending.as_ref().map(|pending| &pending.start);
            it.task().is_rollback && start.is_some_and(|start| it.leads_to_own_files(start))
        })
    }

    /// Whether `binary` is the last verified one, and the files are already as it left them, so that it
    /// can start without a copy or a restore.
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

    /// Whether the database's data can be counted, and the data checks have run on this node at least
    /// once.
    pub const fn is_checked(&self) -> bool {
        !self.is_uncountable && self.writer.is_some()
    }

    /// Whether the host may turn the data checks off if the verified binary turns out to have no API
    /// routes that count its data. It may if they are off already, or if no stored reading has any
    /// counts. A database that was counted before must not escape the checks by losing its routes, so its
    /// rehearsals fail instead.
    ///
    /// If the routes were removed on purpose, the operator runs one plan with `--skip-rehearsal`. The
    /// verification after that restart has no counts and clears `last_reading`, after which this returns
    /// true.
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

    /// Returns what `target` can read of the files of `writer`, if the last rehearsal was of a rollback
    /// between these two binaries.
    pub(crate) fn readable(&self, target: Digest, writer: Digest) -> Option<&Reading> {
        let (binaries, reading) = self.readable.as_ref()?;
        (*binaries == [target, writer]).then_some(reading)
    }

    /// Returns what the `status` command shows about the data. After a refused rollback, that includes
    /// what the rollback would lose, and the command-line options that would allow it.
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
            // `Uncounted` means that the database does not respond, so its secrets (the `vault` model)
            // cannot be exported now. All of them are lost unless an earlier export has some.
            Amount::Uncounted => loss.model == "vault" && self.carry.export().secrets == 0,
            _ => false,
        }
    }

    /// Returns the carry, the only part of this state that callers change directly. `Carry` has its own
    /// methods for that, because the export at a shutdown updates it in a separate process, without
    /// `Records`.
    pub const fn carry_mut(&mut self) -> &mut Carry {
        &mut self.carry
    }

    pub(crate) fn record_countable(&mut self, is_countable: bool) {
        self.is_uncountable = !is_countable && self.may_go_unchecked();
    }

    /// Records the binary that wrote the files, and its reading. Does nothing while a started binary is
    /// unverified.
    pub fn record_writer(&mut self, writer: Digest, reading: Option<&Reading>) {
        if !self.has_started() {
            // The writer may have been installed outside a plan, and may be unable to read some files.
            // `keep_reader` remembers the previous binary that could read them. `review_unread` updates
            // the list of unread files, and reports a loss if one has been overwritten or removed.
            self.keep_reader(writer);
            if let Some(reading) = reading {
                self.review_unread(writer, reading);
            }
            self.writer = Some(writer);
            self.last_reading = reading.cloned().or(self.last_reading.take());
        }
    }

    /// Records that these models in memory were lost when their process exited. The carry reports the
    /// loss, except for the models whose loss an operator has accepted. All the models are removed from
    /// `last_reading`, so that no later check expects them.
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

    /// Records two results of the trials behind `start`, the decision to start `target`, so that later
    /// steps need not repeat those trials: which files of no known model are safe under this change of
    /// binary, and the target's survivors.
    pub(crate) fn record_trials(&mut self, writer: Digest, target: Digest, start: &Start) {
        let cleared = Some(start.cleared_entries.clone()).filter(|it| !it.is_empty());
        self.file_history.cleared = cleared.map(|it| ([writer, target], it));
        if let Some(survivors) = &start.survivors {
            self.rehearsed = Some((target, survivors.clone()));
        }
    }

    /// Records a *baseline*: the files that a new release wrote before any client reached it. They hold
    /// no client's data, so a rollback may discard them.
    pub(crate) fn record_baseline(&mut self, baseline: Baseline) {
        self.file_history.add_baseline(baseline);
    }

    /// Records what the target of a passed rehearsal can read, and forgets an outdated refusal of a
    /// rollback.
    pub(crate) fn record_passed_rehearsal(
        &mut self,
        task: &DataTask,
        writer: Digest,
        start: Start,
    ) {
        // A new update is beginning. A stored refusal concerns an earlier plan's rollback, so `status`
        // must no longer suggest the options that it needed.
        if !task.is_rollback && !task.policy.rehearse_only && task.target != writer {
            self.refused_rollback = None;
        }
        self.readable = start.readable.map(|it| ([task.target, writer], it));
    }

    /// Records why a rollback was refused, for `status`. If the refused task is no rollback, this
    /// clears the stored refusal.
    pub(crate) fn record_refusal(&mut self, task: &DataTask, objection: &Objection) {
        self.refused_rollback = task.is_rollback.then(|| objection.clone());
    }

    /// Forgets the refusal of a rollback when a task begins or ends its restart.
    ///
    /// The exception is the *fallback*, in which the host restarts the `current` binary because the
    /// rollback was refused. The operator still has to decide on that rollback, so `status` must keep
    /// showing the options that it needs.
    fn clear_refusal(&mut self, task: &DataTask, current: Digest) {
        // A plan's tasks have a generation number. The default value marks a task that the host made
        // itself.
        let is_fallback = task.policy.recovery
            && task.generation == Generation::default()
            && task.target == current;
        if !is_fallback {
            self.refused_rollback = None;
        }
    }

    /// Forgets the refusal of a rollback if `task` comes from an operator, and not from the host's own
    /// recovery. This replaces `clear_refusal` for a database that cannot be counted, whose tasks do not
    /// reach that call.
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
