//! Reports changes in the database's state that no step of the work reports, such as its recovery after a
//! failed update. The leader would otherwise keep counting that node as unavailable.
//!
//! If the newest generation's work has ended, the host repeats its answer with the new state. Otherwise it
//! sends `Notice::Changed`.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Report,
};
use aegis_updates_model::plans::progress::Step;

use super::context::StepContext;
use super::ledger::Phase;
use super::reports;

/// Changes that last less than this are not reported, so that flapping health cannot flood the log.
const DEBOUNCE: Millis = Millis(1_000);

/// Reports the database's state if it has changed.
pub(super) fn report_changes(context: &mut StepContext) {
    // Nothing can be compared until the replicated state and a probe have both arrived.
    if context.memory.applied.is_none() || context.memory.probe.is_none() {
        return;
    }
    match context.work().map(|work| work.phase.clone()) {
        // The work's own progress reports carry the state. Staging is exempt, because the node still serves.
        Some(Phase::At(step)) if step != Step::Staging => {}
        Some(Phase::Reverting(_)) => {}
        Some(Phase::Answered { answer, database }) if is_newest_generation(context) => {
            if is_change_due(context, Some(database)) {
                repeat_answer(context, answer);
            }
        }
        _ => {
            if is_change_due(context, None) {
                reports::report(context, Report::Noticed(Notice::Changed));
            }
        }
    }
}

/// Whether the database's state has differed from the reported one for `DEBOUNCE`. Starts or clears the
/// timer that measures this. If no state is recorded as reported, a report is due immediately.
fn is_change_due(context: &mut StepContext, state_in_answer: Option<Database>) -> bool {
    let current = reports::database(context);
    // The cluster keeps the database state from the newest report, which may be a notice that was sent
    // after the answer. The state in the answer and the state in the newest report can therefore differ,
    // and a difference from either one counts as a change.
    let reported = [
        state_in_answer.as_ref(),
        context.ledger.reports.database.as_ref(),
    ];
    let is_first_report = reported.iter().all(Option::is_none);
    let has_changed = reported.into_iter().flatten().any(|it| *it != current);
    let timers = &mut context.memory.reports;
    if !is_first_report && !has_changed {
        timers.differs_since_ms = None;
        return false;
    }
    let since_ms = *timers.differs_since_ms.get_or_insert(context.now.ms);
    is_first_report || context.elapsed(since_ms) >= DEBOUNCE.0
}

/// Reports the answer again with the database's current state and a new sequence number. It replaces an
/// earlier report of the answer that is still in the outbox. If that report is already in transit, its
/// lower number keeps it from overwriting the new one.
fn repeat_answer(context: &mut StepContext, answer: IntentResult) {
    let current = reports::database(context);
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    let generation = work.intent.generation;
    let used_restart_permit = work.past_commit_point;
    work.phase = Phase::Answered {
        answer: answer.clone(),
        database: current,
    };
    let is_earlier_answer = |pending: &Observation| {
        pending.generation == generation && matches!(pending.report, Report::Finished { .. })
    };
    // The new report inherits the undelivered one's `outlook`: what the operator should expect next, such as
    // the host reinstalling the previous binary.
    let outbox = &mut context.ledger.outbox;
    let earlier = outbox.iter().find(|it| is_earlier_answer(it));
    let outlook = earlier.and_then(|it| it.outlook);
    outbox.retain(|it| !is_earlier_answer(it));
    reports::report(
        context,
        Report::Finished {
            outcome: answer,
            used_restart_permit,
        },
    );
    reports::attach_outlook(context, outlook);
}

/// Whether the work belongs to the newest generation. The log rejects an answer to any other.
fn is_newest_generation(context: &StepContext) -> bool {
    context
        .work()
        .is_some_and(|work| work.intent.generation == reports::newest_known_generation(context))
}
