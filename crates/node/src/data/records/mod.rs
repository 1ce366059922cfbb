//! Defines `Records`, the durable state of the data checks. Its methods change that state only in memory,
//! and the caller then stores it. As a plain noun, "records" means the database's own rows and documents.
//!
//! This file has the fields, and the methods for the verified data. Each submodule owns one part:
//!
//! | Module | Tracks |
//! |---|---|
//! | `rehearsal` | The results of the trials before a restart |
//! | `restart` | The restart in progress, until its data is verified |
//! | `retention` | Which copies must stay, and for how long |
//! | `crash_watch` | The running process and its counts, to detect what a crash has lost |
//! | `replacement` | A binary that was installed outside a plan |
//! | `tables` | How the SQL tables compare with the peers' |
//! | `outbox` | What the checks between restarts have found, until it is reported |
//! | `status` | What `aegis-updates status` shows, including a refused rollback |
//!
//! The daemon can crash at any point of a restart. Two queries make it safe to resume: `delays_start_of`
//! keeps a binary from starting on half-restored files, and `needs` (in `retention`) keeps the host from
//! deleting a copy that the restart still needs.

mod crash_watch;
mod outbox;
mod rehearsal;
mod replacement;
mod restart;
mod retention;
mod status;
mod tables;

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{
    Carry, CopyId, Finding, History, Objection, Reading, Retained, WrongState,
};
use serde::{Deserialize, Serialize};

pub use self::crash_watch::CrashWatch;
pub(crate) use self::crash_watch::RunReading;
pub use self::outbox::Delivery;
use self::outbox::Outbox;
use self::replacement::Replacement;
pub(super) use self::replacement::{ModelFiles, newly_skipped};
pub(crate) use self::restart::Pending;
pub(super) use self::restart::RestoresEnd;
pub use self::restart::{Origin, Restart};
pub(crate) use self::tables::LevelTables;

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
        let Some(restart) = self.restart() else {
            return false;
        };
        let Some(pending) = &restart.attempts().pending else {
            return false;
        };
        restart.task().is_rollback && restart.leads_to_own_files(&pending.start)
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

    /// Whether the host may turn the data checks off for a binary that has no API routes to count its data.
    /// It may if they are off already, or if no stored reading has any counts.
    ///
    /// A database that was counted before must not escape the checks by losing its routes, so its rehearsals
    /// fail instead. If that loss is intended, one plan with `--skip-rehearsal` clears `last_reading`.
    pub(crate) fn may_go_unchecked(&self) -> bool {
        let has_counts = |reading: &Reading| !reading.models.is_empty();
        let at_origin = self.restart().and_then(|it| it.origin().reading.as_ref());
        let was_counted = at_origin.is_some_and(|(reading, _)| has_counts(reading))
            || self.last_reading().is_some_and(has_counts);
        self.is_uncountable || !was_counted
    }

    /// Returns the carry, the only part of this state that callers change directly. `Carry` has its own
    /// methods for that, because the export at a shutdown updates it in a separate process, without
    /// `Records`.
    pub const fn carry_mut(&mut self) -> &mut Carry {
        &mut self.carry
    }

    /// Turns the data checks on or off. They stay on unless `may_go_unchecked` allows otherwise.
    pub(crate) fn record_countable(&mut self, is_countable: bool) {
        self.is_uncountable = !is_countable && self.may_go_unchecked();
    }

    /// Records the binary that wrote the files, and its reading. Does nothing while a started binary is
    /// unverified.
    pub fn record_writer(&mut self, writer: Digest, reading: Option<&Reading>) {
        if self.has_started() {
            return;
        }
        // An operator may have installed `writer` by hand, so it is not trusted to read every file. Remember
        // the last binary that did (the *reader*), and update the list of the files that `writer` skips.
        self.keep_reader(writer);
        if let Some(reading) = reading {
            self.review_unread(writer, reading);
            self.last_reading = Some(reading.clone());
        }
        self.writer = Some(writer);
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
}

#[cfg(test)]
pub(super) mod tests;
