//! Checks whether clients' SQL statements fail more often after an update than before it.
//!
//! The driver (the daemon's loop) takes a *reading* of the database's counters of total and failed
//! statements whenever `Host::wants_statements` is true. The differences between readings form a
//! *history*. During an update:
//!
//! 1. The history up to the swap of the binary becomes the *baseline*. The ledger stores it.
//! 2. After the restart comes the *soak*, the time for which the updated node must stay healthy. The
//!    history is cleared when the soak begins. That leaves out the statements of the *replay*, in which
//!    the host applies the writes that peers sent during the restart.
//! 3. At the end of the soak, the host compares the history with the baseline, and reports the result as
//!    a *judgement*. The cluster pauses the plan if the share of failures rose (`Verdict::Rose`).
//!
//! A plan can update a few nodes first, its *canaries*, and wait before it updates the others. A canary
//! stays under watch after its soak, and gets a second judgement when its failures rise or the plan moves
//! on.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::data_policy::SQL;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::statement_watch::Watch;
use aegis_updates_model::statements::{
    Baseline, Counters, History, Judgement, Unread, Verdict, judge,
};

use super::context::StepContext;
use super::input::Process;
use super::ledger::{Phase, Work};
use super::memory::{Host, Memory};
use super::reports;

/// The time between readings outside a roll. It is long because each reading makes Aegis log a warning if
/// it has no user accounts.
const IDLE_INTERVAL: Millis = Millis(60_000);
const READ_INTERVAL: Millis = Millis(10_000);
const RETRY_INTERVAL: Millis = Millis(1_000);
/// How long a judgement waits for a current reading.
const READ_WAIT: Millis = Millis(5_000);

/// A point of an update that needs an immediate reading. The variants are in the order in which they are
/// reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Milestone {
    /// The leader has assigned the update, so the baseline is needed.
    Granted,
    SoakStart,
    SoakEnd,
    /// The plan has moved on from its canaries to the other nodes.
    CanaryEnd,
}

/// The state of the check that is kept only in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tracker {
    /// The database has statement counters.
    is_supported: bool,
    /// When the last attempt to read began.
    attempted_ms: Option<u64>,
    /// When the last successful attempt began.
    read_ms: Option<u64>,
    /// The last reading. `process` is the database process that it came from.
    counters: Counters,
    process: Option<Process>,
    history: History,
    /// The update for whose soak the history (not the database) was last restarted from zero.
    restarted_for: Option<Generation>,
    /// The latest milestone, and when it was reached.
    milestone: Option<(Generation, Milestone)>,
    milestone_ms: u64,
}

impl Tracker {
    /// Adds the statements since the last reading to the history, except those that the daemon has sent
    /// itself (`Counters::own`). The first reading of a soak only clears the history.
    ///
    /// `judged` is the current update, from the start of its soak until its last judgement.
    fn record(&mut self, counters: Counters, process: Option<Process>, judged: Option<Generation>) {
        let own = counters.own.minus(self.counters.own);
        let is_first_in_soak = judged.is_some() && self.restarted_for != judged;
        // A new database process counts from zero, so the last reading can be subtracted only if it came
        // from the same process.
        let continues_last_reading =
            self.process == process && counters.all.total >= self.counters.all.total;
        if is_first_in_soak {
            self.restarted_for = judged;
            self.history = History::default();
        } else if continues_last_reading {
            self.history
                .record(counters.all.minus(self.counters.all).minus(own));
        } else if judged.is_none() {
            // The database has restarted outside a soak, as in a rollback. Clear the history. Otherwise
            // the failures of the rolled-back release would enter the next update's baseline, and would
            // hide that update's failures.
            self.history = History::default();
            self.history.record(counters.all.minus(own));
        }
        // After a crash in the soak, the history stays, and counting resumes from this reading.
        self.counters = counters;
        self.process = process;
    }

    /// Records a milestone, unless it or a later one has been reached.
    fn reach(&mut self, generation: Generation, milestone: Milestone, now_ms: u64) {
        if self.milestone < Some((generation, milestone)) {
            self.milestone = Some((generation, milestone));
            self.milestone_ms = now_ms;
        }
    }

    /// Whether the counters have been read since the latest milestone.
    fn is_current(&self) -> bool {
        self.read_ms >= Some(self.milestone_ms)
    }

    /// Whether a judgement should still wait for a reading from after the latest milestone.
    fn awaits_reading(&self, now_ms: u64) -> bool {
        self.is_supported
            && !self.is_current()
            && now_ms.saturating_sub(self.milestone_ms) < READ_WAIT.0
    }

    /// Compares the statements since the start of the soak with `baseline`.
    fn judge(&self, generation: Generation, baseline: Baseline) -> Judgement {
        // False until the soak's first reading. Before it, the history is still that of the old binary.
        let is_counting = self.restarted_for == Some(generation);
        // For a canary's second judgement, first compare only the most recent statements with the
        // baseline. In the whole history, a long healthy period could hide new failures.
        if is_counting && self.milestone == Some((generation, Milestone::CanaryEnd)) {
            let recent = judge(baseline, Some(self.history.recent()));
            if recent.verdict == Verdict::Rose {
                return recent;
            }
        }
        let judgement = judge(baseline, is_counting.then(|| self.history.sum()));
        // If no reading has succeeded since the latest milestone, the history lacks the newest
        // statements. It can still prove a rise, but cannot rule one out. Unless it shows a rise, judge
        // as if the counters could not be read.
        if self.is_current() || judgement.verdict == Verdict::Rose {
            judgement
        } else {
            judge(baseline, None)
        }
    }
}

impl Host {
    /// Whether the driver should read the counters now, and pass them as `Input::Statements`.
    pub fn wants_statements(&self, now_ms: u64) -> bool {
        let tracker = &self.memory.statements;
        let probe = self.memory.probe.as_ref();
        let interval = if tracker.awaits_reading(now_ms) {
            RETRY_INTERVAL
        } else if watch(&self.memory) == Watch::Off {
            IDLE_INTERVAL
        } else {
            READ_INTERVAL
        };
        // A milestone that was reached after the last attempt makes a reading due at once.
        let is_due =
            |at_ms: u64| at_ms < tracker.milestone_ms || now_ms.saturating_sub(at_ms) >= interval.0;
        // Take no reading during the restart. These steps include the replay, whose statements must not
        // be counted.
        let is_restarting = matches!(
            self.ledger.step(),
            Some(Step::Restarting | Step::Verifying | Step::Rejoining)
        );
        !is_restarting
            && probe.is_some_and(|it| it.database.healthy)
            && tracker.attempted_ms.is_none_or(is_due)
    }

    /// Whether a running roll depends on the counters.
    pub fn judges_statements(&self) -> bool {
        let work = self.ledger.work.as_ref();
        watch(&self.memory) != Watch::Off && work.is_some_and(|it| it.statement_baseline.is_some())
    }
}

/// Returns how long the active plan wants this node's statements watched: not at all (`Off`), until the
/// end of the soak (`Soak`), or until the plan moves on from its canaries (`Canary`).
fn watch(memory: &Memory) -> Watch {
    let applied = memory.applied.as_ref();
    applied.map_or(Watch::Off, |it| it.statements)
}

const fn is_updated(work: &Work) -> bool {
    matches!(work.answer(), Some(IntentResult::Updated { .. }))
}

/// Handles a reading of the counters whose request began at `at_ms`.
pub(super) fn handle_reading(
    context: &mut StepContext,
    at_ms: u64,
    reading: Result<Counters, Unread>,
) {
    let judged = context
        .work()
        .filter(|it| it.statement_baseline.is_some())
        .filter(|it| it.phase == Phase::At(Step::Soaking) || is_updated(it))
        .map(|it| it.intent.generation);
    let process = context.memory.probe.as_ref().and_then(|it| it.process);
    let tracker = &mut context.memory.statements;
    tracker.attempted_ms = Some(at_ms);
    tracker.is_supported = reading != Err(Unread::Unsupported);
    if let Ok(counters) = reading {
        tracker.read_ms = Some(at_ms);
        tracker.record(counters, process, judged);
    }
}

/// Advances the check after every input to the state machine. Before the swap, it keeps the stored
/// baseline up to date. In the soak, it records `Milestone::SoakStart`, which makes a reading due at
/// once. After the update, it watches a canary.
pub(super) fn track(context: &mut StepContext) {
    let now_ms = context.now.ms;
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    if !is_judged(context.memory, work) {
        return;
    }
    let tracker = &mut context.memory.statements;
    let generation = work.intent.generation;
    if work.phase == Phase::At(Step::Soaking) {
        tracker.reach(generation, Milestone::SoakStart, now_ms);
    } else if !work.past_commit_point && !work.is_answered() {
        tracker.reach(generation, Milestone::Granted, now_ms);
        // A restarted daemon keeps the stored baseline until it has a reading of its own.
        if tracker.read_ms.is_some() || work.statement_baseline.is_none() {
            work.statement_baseline = Some(tracker.history.baseline());
        }
    } else if is_updated(work)
        && let Some(baseline) = work.statement_baseline
    {
        watch_canary(context, generation, baseline);
    }
}

/// Whether the work is an update whose statements the plan wants judged.
fn is_judged(memory: &Memory, work: &Work) -> bool {
    // Once the operator has accepted a loss of tables, failing statements say nothing about the release.
    let policy = work.intent.data_policy.as_ref();
    let may_lose_tables = policy.is_some_and(|policy| policy.accepts(SQL));
    let is_update = matches!(work.intent.goal, Goal::Update { .. });
    is_update && watch(memory) != Watch::Off && memory.statements.is_supported && !may_lose_tables
}

/// Reports a canary's second judgement as soon as its failures rise or the plan moves on, and ends the
/// check by clearing the baseline.
fn watch_canary(context: &mut StepContext, generation: Generation, baseline: Baseline) {
    let now_ms = context.now.ms;
    let has_plan_moved_on = watch(context.memory) != Watch::Canary;
    let tracker = &mut context.memory.statements;
    if has_plan_moved_on {
        tracker.reach(generation, Milestone::CanaryEnd, now_ms);
    }
    let is_final = has_plan_moved_on && !tracker.awaits_reading(now_ms);
    let judgement = tracker.judge(generation, baseline);
    if is_final || judgement.verdict == Verdict::Rose {
        context.update_work(|work| work.statement_baseline = None);
        reports::report(context, Report::Statements(judgement));
    }
}

/// Reports the judgement at the end of the soak, and ends the check unless the node is a canary whose
/// failures have not risen. Returns false if the soak must first wait for a current reading.
pub(super) fn conclude_soak(context: &mut StepContext, work: &Work) -> bool {
    let Some(baseline) = work.statement_baseline else {
        return true;
    };
    let generation = work.intent.generation;
    let now_ms = context.now.ms;
    let watch = watch(context.memory);
    // A restarted daemon that has not loaded the cluster state yet cannot tell whether the plan wants a
    // judgement, so it reports one.
    let is_wanted = watch != Watch::Off || context.memory.applied.is_none();
    let tracker = &mut context.memory.statements;
    tracker.reach(generation, Milestone::SoakEnd, now_ms);
    if is_wanted && tracker.awaits_reading(now_ms) {
        return false;
    }
    let judgement = tracker.judge(generation, baseline);
    if is_wanted {
        reports::report(context, Report::Statements(judgement));
    }
    // Clearing the baseline ends the check. Only a canary whose failures have not risen is judged again.
    if watch != Watch::Canary || judgement.verdict == Verdict::Rose {
        context.update_work(|work| work.statement_baseline = None);
    }
    true
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::statements::Counts;

    use super::*;

    #[test]
    fn canary_that_has_begun_to_fail_is_noticed() {
        let (mut tracker, generation) = (Tracker::default(), Generation::default());
        let counts = |failed, total| Counts {
            total,
            failed,
            duration_ms: 0,
        };
        tracker.history.record(counts(0, 5_000));
        let baseline = tracker.history.baseline();
        for _ in 0..6 {
            tracker.history.record(counts(50, 50));
        }
        (tracker.restarted_for, tracker.read_ms) = (Some(generation), Some(0));
        tracker.reach(generation, Milestone::CanaryEnd, 0);
        assert_eq!(tracker.judge(generation, baseline).verdict, Verdict::Rose);
    }

    #[test]
    fn history_omits_own_statements_the_replay_and_other_releases() {
        let mut tracker = Tracker::default();
        let mut total_after = |pid: u32, all: u64, own: u64, is_soaking: bool| {
            let [all, own] = [all, own].map(|total| Counts {
                total,
                ..Counts::default()
            });
            let process = Process {
                pid,
                start_time: 0,
                supervised: true,
            };
            tracker.record(
                Counters { all, own },
                Some(process),
                is_soaking.then(Generation::default),
            );
            tracker.history.sum().total
        };
        assert_eq!(total_after(1, 100, 10, false), 90);
        assert_eq!(total_after(1, 150, 40, false), 110);
        assert_eq!(total_after(2, 500, 60, true), 0, "the replay");
        assert_eq!(total_after(2, 530, 65, true), 25);
        assert_eq!(total_after(3, 900, 65, true), 25, "a crash in the soak");
        assert_eq!(total_after(4, 12, 70, false), 7, "a rollback");
    }
}
