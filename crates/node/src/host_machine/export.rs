//! Handles the *export* that some work makes during `Draining`. An export saves what the database holds only
//! in memory, such as its secrets, so that the next process can import it.
//!
//! In an update, the data checks make the export. Two kinds of work have no data checks before the stop, and
//! so export during the drain: an operator's drain, which usually precedes a reboot, and a rollback that
//! restores a database backup.

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::outlook::Outlook;

use super::context::StepContext;
use super::data_effect::DataOutcome;
use super::input::Failure;
use super::ledger::Work;
use super::reports;
use crate::data::procedure::RebootNote;

/// The notes of this module only inform the operator, so they do not pause the plan.
const PAUSES_PLAN: bool = false;

/// Whether the work makes its export during `Draining`.
pub(super) fn is_needed(work: &Work) -> bool {
    work.intent.goal == Goal::Drain || work.intent.backup_to_restore.is_some()
}

/// Handles a completed export, and reports what a reboot keeps and loses.
///
/// It marks the data as unverified, so that the data checks run and import the export before clients
/// return. It also records whether the host now stores the writes that peers replicate to this node
/// (`holds_writes`), because those must be replayed later.
pub(super) fn record_success(context: &mut StepContext, outcome: &DataOutcome) {
    context.ledger.data.is_unverified = true;
    context.ledger.data.holds_writes |= outcome.protection.holds_writes;
    if !outcome.notes.is_empty() {
        report_notes(context, outcome.notes.clone(), outcome.outlook);
    }
}

/// Reports a failed export as a note. The drain of an unhealthy database, or one for a rollback,
/// continues without the export, so the operator would otherwise not learn of the failure.
pub(super) fn report_failure(context: &mut StepContext, failure: &Failure) {
    // A refusal needs no note, because it fails the work and is reported as the reason.
    if failure.is_refusal {
        return;
    }
    // A rollback exports here only because it restores a database backup. No reboot follows, so the note
    // must not mention one.
    if context.work().is_some_and(Work::is_rollback) {
        return report_notes(context, vec![NodeFinding::notice(&failure.detail)], None);
    }
    let note = RebootNote::NotExported(DataError::failed(&failure.detail));
    let notes = vec![NodeFinding::notice(&note)];
    report_notes(context, notes, Some(note.outlook()));
}

/// Reports data that was lost in a restart outside an update, such as a reboot. An operator must normally
/// acknowledge such a report. If the work in progress is a drain or a backup's restore for which the
/// operator has accepted this loss, the report is only a note.
pub(super) fn report_loss(context: &mut StepContext, lost: LostData) {
    let is_accepted = context.work().is_some_and(|work| {
        let policy = work.intent.data_policy.as_ref();
        is_needed(work) && !work.is_answered() && policy.is_some_and(|it| it.accepts(&lost.model))
    });
    let report = if is_accepted {
        Report::data(vec![NodeFinding::notice(&lost)], PAUSES_PLAN)
    } else {
        Report::Noticed(Notice::DataLost(lost))
    };
    reports::report(context, report);
}

/// Reports `notes` to the cluster. `outlook` states whether a reboot would keep the data.
fn report_notes(context: &mut StepContext, notes: Vec<NodeFinding>, outlook: Option<Outlook>) {
    reports::report(context, Report::data(notes, PAUSES_PLAN));
    reports::attach_outlook(context, outlook);
}
