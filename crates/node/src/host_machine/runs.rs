//! Records the database's latest runs on this host, during a plan or outside one. A *run* is one database
//! process, from its start to its exit.
//!
//! The runs are stored in the ledger, the host's durable state. The `exits` and `effect_results` modules
//! record them, and two counts are derived from them:
//!
//! | Count | Includes | Starts over |
//! |---|---|---|
//! | `crash_count` | Every exit that may have been a crash | When this host starts the database |
//! | `recent_crashes` | Only proven crashes, to avoid false alarms | When a plan starts the database |
//!
//! `crash_count` includes the uncertain exits because such a process may not have saved its data.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use serde::{Deserialize, Serialize};

use super::input::Process;
use super::ledger::Ledger;

/// The most runs that are kept. `recent_crashes` therefore never exceeds this number.
const RUNS_MAX: usize = 16;
/// How long a crash is recent.
const RECENT: Millis = Millis::seconds(3_600);

/// The latest runs. Times are milliseconds since the host's boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// Oldest first. Only the last one can be without an end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    runs: Vec<Run>,
    /// The possible crashes among the runs that have been dropped from `runs`, so that `crash_count`
    /// keeps them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "crashes")]
    earlier: Option<Tally>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    binary: Option<Digest>,
    process: Process,
    /// When the host first saw the process.
    started_ms: u64,
    started_by: Starter,
    end: Option<End>,
    /// The exit counts towards `crash_count`, because no request to stop was known when a health probe
    /// noticed the exit. This stays set even if the host learns the cause later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_have_crashed: bool,
    /// The host has rebooted since, so the run's times are not comparable with the clock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_from_earlier_boot: bool,
}

/// Who started a run. If more than one started it, as when the process manager was faster than a plan,
/// `record_start` keeps the variant that is declared last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Starter {
    /// The process manager or an operator.
    Other,
    /// This host, to bring a database back that was down, without an order from a plan.
    Recovery,
    /// This host, in an update, a restart or a rollback.
    Plan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct End {
    /// When the host noticed the exit.
    at_ms: u64,
    cause: Cause,
}

/// Why a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cause {
    /// There is no evidence yet. The host often learns the cause later, from how the next process was
    /// started.
    Unknown,
    /// The process crashed or was killed.
    Crash,
    /// An operator stopped or restarted it, through the process manager or during a drain.
    Operator,
    /// This host stopped it.
    Host,
    Reboot,
}

/// The consecutive possible crashes of one binary since the host last started the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Tally {
    binary: Option<Digest>,
    count: u32,
    /// The last process that was counted.
    latest: Process,
}

/// What the data checks need to know about the last run that ended.
#[derive(Debug, Clone, Copy, Default)]
pub struct LastExit {
    cause: Option<Cause>,
    /// The process that the host has seen running since.
    pub successor: Option<Process>,
}

impl LastExit {
    /// Whether nothing shows that the run was asked to stop. A reboot may have been a power cut, so it
    /// counts as a possible crash unless the daemon was stopped in order before it
    /// (`was_daemon_stopped`).
    pub const fn may_be_crash(self, was_daemon_stopped: bool) -> bool {
        match self.cause {
            Some(Cause::Operator | Cause::Host) => false,
            Some(Cause::Reboot) => !was_daemon_stopped,
            Some(Cause::Crash | Cause::Unknown) | None => true,
        }
    }
}

impl Tally {
    /// Returns the tally after `run`, given the tally before it. `None` is a count of zero.
    ///
    /// For example, binary A crashes twice under PM2: the count is 2. If this host then starts A, it is 0.
    /// If an operator instead starts B, which crashes, it is 1, for B.
    fn add(before: Option<Self>, run: &Run) -> Option<Self> {
        let before = match run.started_by {
            Starter::Other => before,
            Starter::Recovery | Starter::Plan => None,
        };
        if !run.may_have_crashed {
            return before;
        }
        Some(Self {
            binary: run.binary,
            count: Self::count_for(before, run.binary).saturating_add(1),
            latest: run.process,
        })
    }

    /// Returns the tally's count, or 0 if the tally is of another binary.
    fn count_for(tally: Option<Self>, binary: Option<Digest>) -> u32 {
        let tally = tally.filter(|tally| tally.binary == binary);
        tally.map_or(0, |tally| tally.count)
    }
}

impl Runs {
    /// Whether the latest run is that of `process`, ended or not.
    pub(super) fn is_latest(&self, process: Process) -> bool {
        let latest = self.runs.last();
        latest.is_some_and(|run| run.process.is_same_process(&process))
    }

    /// Records that `process` is running. Unless it already has a run, this ends the previous run with an
    /// unknown cause and begins a new one. If the record is full, the oldest run moves into `earlier`.
    pub(super) fn record_running(&mut self, process: Process, binary: Option<Digest>, at_ms: u64) {
        if let Some(run) = self.runs.last_mut()
            && run.end.is_none()
        {
            if run.process.is_same_process(&process) {
                run.binary = binary;
                return;
            }
            self.record_end(Cause::Unknown, at_ms);
        }
        if self.runs.len() >= RUNS_MAX {
            let oldest = self.runs.remove(0);
            self.earlier = Tally::add(self.earlier, &oldest);
        }
        self.runs.push(Run {
            binary,
            process,
            started_ms: at_ms,
            started_by: Starter::Other,
            end: None,
            may_have_crashed: false,
            is_from_earlier_boot: false,
        });
    }

    /// Records a start by this host. The process may already have a run, because the process manager can
    /// restart the database before the host does.
    pub(super) fn record_start(
        &mut self,
        process: Process,
        binary: Digest,
        starter: Starter,
        at_ms: u64,
    ) {
        self.record_running(process, Some(binary), at_ms);
        if let Some(run) = self.runs.last_mut() {
            run.started_by = run.started_by.max(starter);
        }
    }

    /// Ends the latest run. If it has ended already, this only replaces an unknown cause.
    pub(super) fn record_end(&mut self, cause: Cause, at_ms: u64) {
        let Some(run) = self.runs.last_mut() else {
            return;
        };
        let end = run.end.get_or_insert(End { at_ms, cause });
        // Only a crash or an operator's action can explain an earlier exit. A stop by this host or a
        // reboot came after that exit, and so did not cause it.
        if end.cause == Cause::Unknown && matches!(cause, Cause::Crash | Cause::Operator) {
            end.cause = cause;
        }
    }

    /// Marks the latest run's exit as a possible crash, which adds it to `crash_count`. Returns false if
    /// that exit was counted before, or if there is no run.
    pub(super) fn record_possible_crash(&mut self) -> bool {
        let last_counted = self.tally().map(|tally| tally.latest);
        let Some(run) = self.runs.last_mut() else {
            return false;
        };
        let is_new = last_counted.is_none_or(|it| !it.is_same_process(&run.process));
        run.may_have_crashed |= is_new;
        is_new
    }

    /// Ends the latest run, and marks the times of all runs as belonging to an earlier boot.
    pub(super) fn record_reboot(&mut self, now_ms: u64) {
        self.record_end(Cause::Reboot, now_ms);
        for run in &mut self.runs {
            run.is_from_earlier_boot = true;
        }
    }

    fn tally(&self) -> Option<Tally> {
        self.runs.iter().fold(self.earlier, Tally::add)
    }

    /// Returns the run that a plan last started and all later ones, or every run if a plan started none
    /// of them.
    fn since_last_plan(&self) -> impl Iterator<Item = &Run> {
        let is_planned = |run: &Run| run.started_by == Starter::Plan;
        let first = self.runs.iter().rposition(is_planned).unwrap_or(0);
        self.runs.iter().skip(first)
    }
}

impl Run {
    fn has_crashed_recently(&self, now_ms: u64) -> bool {
        let is_recent_crash =
            |end: End| end.cause == Cause::Crash && now_ms.saturating_sub(end.at_ms) < RECENT.0;
        !self.is_from_earlier_boot && self.end.is_some_and(is_recent_crash)
    }
}

impl Ledger {
    /// Returns how often the current binary may have crashed since this host last started the database. A
    /// process that started and exited between two health probes has no run, and is not counted.
    pub fn crash_count(&self) -> u32 {
        Tally::count_for(self.runs.tally(), self.expected.digest)
    }

    /// Returns how the last run ended, and which process has followed it.
    pub fn last_exit(&self) -> LastExit {
        let runs = &self.runs.runs;
        let open_run = runs.last().filter(|run| run.end.is_none());
        let last_end = runs.iter().rev().find_map(|run| run.end);
        LastExit {
            cause: last_end.map(|end| end.cause),
            successor: open_run.map(|run| run.process),
        }
    }

    /// Returns how often the current binary is known to have crashed in the hour before `now_ms`, on
    /// the boot-time clock. Crashes before a plan's restart or a reboot are not counted.
    pub fn recent_crashes(&self, now_ms: u64) -> u32 {
        let crashes = self
            .runs
            .since_last_plan()
            .filter(|run| run.binary == self.expected.digest && run.has_crashed_recently(now_ms));
        u32::try_from(crashes.count()).unwrap_or(u32::MAX)
    }
}
