//! Sends the host's reports to the Raft log.
//!
//! Each report gets a sequence number, includes the database's current state, and waits in the ledger's
//! *outbox*. Reports are sent one at a time, and each is repeated until the replicated state shows its
//! number.
//!
//! The log rejects a report of an older generation than the node's, so such a report is dropped. The
//! exception is a *notice*, which reports an event that belongs to no work, such as a loss of data. An
//! undelivered notice moves to the newest generation.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::base::limits::LOSSES_MAX;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Report,
};
use aegis_updates_model::plans::data_policy::MODEL_NAME_MAX;
use aegis_updates_model::plans::outlook::Outlook;
use serde::{Deserialize, Serialize};

use super::action::Action;
use super::context::StepContext;
use super::input::AppliedState;
use super::ledger::Phase;

/// A commit takes milliseconds, so a report that is not applied within this time is presumed lost.
const RESEND_INTERVAL: Millis = Millis(1_000);
/// The outbox's capacity. It fits the reports of a few generations, so only a host without a quorum exceeds
/// it. The oldest notice or progress report (`Report::Entered`) is then dropped, but never a notice of lost
/// data.
const OUTBOX_MAX: usize = 64;

/// The ledger's record of what the host has reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reported {
    /// The sequence number of the newest report.
    pub sequence: u64,
    /// The database state in the newest report.
    #[serde(rename = "reported")]
    pub database: Option<Database>,
    /// The data losses that the cluster has recorded, and no operator has acknowledged. The host keeps this
    /// copy because `cluster recover`, which rebuilds a cluster from one member, can discard the cluster's
    /// record. When the host rejoins, it reports again the losses that the cluster lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorded_losses: Vec<LostData>,
}

/// The timers that delay a report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReportTimers {
    /// When the database's state first differed from the last report.
    pub differs_since_ms: Option<u64>,
    last_sent: Option<Sent>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sent {
    sequence: u64,
    at_ms: u64,
}

/// Returns the database state from the latest probe, marked as drained if the agent holds the
/// node out of rotation.
pub(super) fn database(context: &StepContext) -> Database {
    let probed = context
        .memory
        .probe
        .as_ref()
        .map(|probe| probe.database.clone());
    let mut database = probed.unwrap_or_default();
    database.drained |= context.ledger.rotation.is_out();
    database
}

/// Numbers a report and adds it to the outbox, and records its database state as reported. A notice gets
/// the newest generation, and any other report gets the work's. May drop an older report (see
/// `OUTBOX_MAX`).
pub(super) fn report(context: &mut StepContext, report: Report) {
    let generation = match (&report, context.work()) {
        (Report::Noticed(_), _) | (_, None) => newest_known_generation(context),
        (_, Some(work)) => work.intent.generation,
    };
    context.ledger.reports.sequence = context.ledger.reports.sequence.saturating_add(1);
    let observation = Observation {
        node: context.ledger.node.clone(),
        generation,
        sequence: context.ledger.reports.sequence,
        database: database(context),
        report,
        outlook: None,
    };
    context.ledger.reports.database = Some(observation.database.clone());
    context.memory.reports.differs_since_ms = None;
    context.ledger.outbox.push(observation);
    if context.ledger.outbox.len() > OUTBOX_MAX {
        let is_droppable = |pending: &Observation| match &pending.report {
            Report::Noticed(notice) => !matches!(notice, Notice::DataLost(_)),
            report => matches!(report, Report::Entered(_)),
        };
        if let Some(index) = context.ledger.outbox.iter().position(is_droppable) {
            context.ledger.outbox.remove(index);
        }
    }
}

pub(super) const fn is_loss(observation: &Observation) -> bool {
    loss_in(observation).is_some()
}

pub(super) const fn loss_in(observation: &Observation) -> Option<&LostData> {
    match &observation.report {
        Report::Noticed(Notice::DataLost(loss)) => Some(loss),
        _ => None,
    }
}

/// Returns the data losses in the outbox that the cluster has missed, so that the caller can report them
/// again.
///
/// A report normally counts as delivered once the cluster has applied its sequence number. But a ledger
/// that was restored from an older disk image reuses numbers, and the cluster ignores those reports as
/// duplicates. A loss was therefore missed if its number is applied, but the cluster's list lacks the loss.
pub(super) fn missed_losses(context: &StepContext, applied: &AppliedState) -> Vec<LostData> {
    // The cluster records at most `LOSSES_MAX` losses. If its list is full, a missing loss can never be
    // added, and would be sent again forever.
    if applied.losses.len() >= LOSSES_MAX {
        return Vec::new();
    }
    let is_recorded = |loss: &LostData| {
        let model = String::from_iter(loss.model.chars().take(MODEL_NAME_MAX));
        let mut recorded = applied.losses.iter();
        recorded.any(|it| it.model == model && it.cause == loss.cause)
    };
    let outbox = context.ledger.outbox.iter();
    let numbered = outbox.filter(|it| it.sequence <= applied.sequence);
    let missed = numbered.filter_map(loss_in).filter(|it| !is_recorded(it));
    missed.cloned().collect()
}

/// Sets the outlook (what the operator should expect next) of the report that was just added.
pub(super) fn attach_outlook(context: &mut StepContext, outlook: Option<Outlook>) {
    if let Some(newest) = context.ledger.outbox.last_mut() {
        newest.outlook = outlook;
    }
}

/// Ends the current work and reports its result.
pub(super) fn report_answer(context: &mut StepContext, answer: IntentResult) {
    let database = database(context);
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    work.phase = Phase::Answered {
        answer: answer.clone(),
        database,
    };
    work.since_ms = context.now.ms;
    work.progress.failure = None;
    let used_restart_permit = work.past_commit_point;
    report(
        context,
        Report::Finished {
            outcome: answer,
            used_restart_permit,
        },
    );
}

pub(super) fn newest_known_generation(context: &StepContext) -> Generation {
    let accepted = context.ledger.newest_generation;
    match &context.memory.applied {
        Some(applied) => applied.generation.max(accepted),
        None => accepted,
    }
}

/// Sends the oldest pending report. Only one is sent at a time, because the log would reject a
/// report as a duplicate if a later one overtook it.
pub(super) fn send_reports(context: &mut StepContext) {
    if context.memory.applied.is_none() {
        return;
    }
    let Some(oldest) = context.ledger.outbox.first() else {
        return;
    };
    let sequence = oldest.sequence;
    let recently_sent = context.memory.reports.last_sent.is_some_and(|sent| {
        sent.sequence == sequence && context.elapsed(sent.at_ms) < RESEND_INTERVAL.0
    });
    if !recently_sent {
        context.actions.push(Action::Propose(oldest.clone()));
        let at_ms = context.now.ms;
        context.memory.reports.last_sent = Some(Sent { sequence, at_ms });
    }
}

/// Drops reports that the log has applied or that belong to an older generation. Notices move
/// to the new generation instead.
pub(super) fn prune_outbox(context: &mut StepContext, applied: &AppliedState) {
    context.ledger.outbox.retain_mut(|pending| {
        let is_notice = matches!(pending.report, Report::Noticed(_));
        // The log accepts a report only for the cluster's current generation, so give that generation to a
        // notice from an older one. Its sequence number can stay, because the log never applied it. A
        // notice of lost data also gets the cluster's generation if its own is newer: such a notice is
        // never dropped, so the log would otherwise keep rejecting it.
        if is_loss(pending) || (is_notice && pending.generation < applied.generation) {
            pending.generation = applied.generation;
        }
        let is_unapplied = pending.sequence > applied.sequence;
        let is_obsolete = pending.generation < applied.generation;
        // An undelivered answer of an older generation is dropped below, so the cluster never sees the
        // database's state in it. Forget that the state was reported, so that `report_changes` sends it
        // again.
        if is_unapplied && is_obsolete && matches!(pending.report, Report::Finished { .. }) {
            context.ledger.reports.database = None;
        }
        is_unapplied && !is_obsolete
    });
}

/// Handles the log's rejection of the report with this `sequence`. The report is dropped, with two
/// exceptions:
///
/// - The plan is waiting for the report. The log may accept it later, and dropping it would stall the
///   plan.
/// - The report is a loss of data, which the operator must not miss.
pub(super) fn handle_report_rejection(context: &mut StepContext, sequence: u64) {
    let applied = context.memory.applied.as_ref();
    context.ledger.outbox.retain(|pending| {
        let is_kept =
            pending.sequence != sequence || is_awaited(pending, applied) || is_loss(pending);
        // As in `prune_outbox`, make `report_changes` send the database's state from a dropped answer
        // again.
        if !is_kept && matches!(pending.report, Report::Finished { .. }) {
            context.ledger.reports.database = None;
        }
        is_kept
    });
}

/// Whether the plan cannot continue without `pending`: its intent has no result yet, and the report is more
/// than progress or a note.
fn is_awaited(pending: &Observation, applied: Option<&AppliedState>) -> bool {
    let is_intent_open = applied.is_some_and(|applied| {
        applied.generation == pending.generation
            && applied.intent.is_some()
            && applied.result.is_none()
    });
    let is_essential = matches!(
        pending.report,
        Report::Preflight { .. }
            | Report::Stopped
            | Report::Statements(_)
            | Report::SteppedAside
            | Report::Finished { .. }
    );
    is_intent_open && is_essential
}
