//! The steps before a node's binary is swapped: `Draining` takes the node out of rotation, `Flushing` makes
//! the database write its buffers, and `BackingUp` secures the old binary and the data. An operator's drain
//! swaps no binary. It goes from `Draining` to `Drained`, and waits there.
//!
//! `Work` is the ledger's record of the intent that the host is carrying out. Each `drive_` function
//! advances it within one step, which consists of numbered *parts* (see `part`). The work ends with its
//! *answer*, the result that the host reports to the cluster. These steps precede the swap, so a failure
//! returns the node to rotation unchanged (a *revert*). A database that is down is neither drained nor
//! flushed.
//!
//! An *export* saves what the database holds only in memory, such as its secrets, so that the next process
//! can import it. In an update, the data checks (`data_checks`) make the export. Two kinds of work have no
//! data checks before the stop, and so export during `Draining`: an operator's drain, which usually
//! precedes a reboot, and a rollback that restores a database backup.
//!
//! A failure is a *refusal* (`is_refusal`) if the host found it unsafe to continue: the stop would lose
//! data that the operator has not accepted, or a primary could not hand its role to a replica.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::deadlines::InFlight;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::Step;

use super::action::{BinarySource, Effect};
use super::context::{Flow, StepContext};
use super::data_checks::DataOutcome;
use super::input::{Failure, FailureKind, HealthProbe};
use super::ledger::Work;
use super::part::{DrainPart, FilesPart, FlushPart};
use super::work::answer_if_satisfied;
use super::{data_checks, failure, probes, reports, revert, work};
use crate::data::procedure::RebootNote;

/// Takes the node out of rotation: reports it as not ready, waits up to `drain_grace` for load balancers to
/// notice, runs `Effect::Drain` (the database's drain call and the operator's hooks), and waits for client
/// connections to close. Then makes the export, if `exports_in_drain` requires it.
pub(super) fn drive_draining(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    let next_step = match work.intent.goal {
        Goal::Drain => Step::Drained,
        _ => Step::Flushing,
    };
    if probe.is_down() {
        // Keep clients away from the next process until it is verified.
        context.set_ready(false);
        return work::enter(context, next_step);
    }
    if let Some(failure) = &work.progress.failure {
        return handle_drain_failure(context, work, failure);
    }
    match DrainPart::from(work.progress.part) {
        DrainPart::Drain => {
            if let Some(flow) = revert_if_recovered(context, work) {
                return flow;
            }
            context.set_ready(false);
            if !context.balancers_follow(
                work,
                context.ledger.rotation.unready_since_ms,
                BalancerWait::DrainGrace,
            ) {
                return Flow::Wait;
            }
            context.ledger.rotation.drained = true;
            context.run_for_work(Effect::Drain {
                hooks: work.hooks(),
                timeout: deadlines.drain,
            })
        }
        // The plan aborts the requests in flight, or lets the database hand them to its next process, so
        // there is no need to wait for open connections.
        DrainPart::AwaitClients
            if matches!(deadlines.in_flight, InFlight::Abort | InFlight::Delegate) =>
        {
            context.next_part()
        }
        DrainPart::AwaitClients => context.run_for_work(Effect::WaitDrained {
            only_running: context.skips(work, BalancerWait::Drain),
            timeout: deadlines.drain,
        }),
        // With `for_reboot`, `Effect::Flush` checks what a stop would lose, and makes the export.
        DrainPart::Export if exports_in_drain(work) => context.run_for_work(Effect::Flush {
            timeout: deadlines.flush,
            hands_over_work: false,
            for_reboot: true,
        }),
        DrainPart::Export | DrainPart::Done => work::enter(context, next_step),
    }
}

/// Whether the work makes its export during `Draining`: it is an operator's drain, or restores a database
/// backup.
fn exports_in_drain(work: &Work) -> bool {
    work.intent.goal == Goal::Drain || work.intent.backup_to_restore.is_some()
}

/// Handles a completed export, and reports what a reboot keeps and loses.
///
/// It marks the data as unverified, so that the data checks run and import the export before clients
/// return. It also records whether the host now stores the writes that peers replicate to this node
/// (`holds_writes`), because those must be replayed later.
pub(super) fn export_done(context: &mut StepContext, outcome: &DataOutcome) {
    context.ledger.data.is_unverified = true;
    context.ledger.data.holds_writes |= outcome.protection.holds_writes;
    if !outcome.notes.is_empty() {
        report_notes(context, outcome.notes.clone(), outcome.outlook);
    }
}

/// Reports a failed export as a note. The drain of an unhealthy database, or one for a rollback,
/// continues without the export, so the operator would otherwise not learn of the failure.
pub(super) fn export_failed(context: &mut StepContext, failure: &Failure) {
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
    report_notes(
        context,
        vec![NodeFinding::notice(&note)],
        Some(note.outlook()),
    );
}

/// Reports data that was lost in a restart outside an update, such as a reboot. An operator must normally
/// acknowledge such a report. If the work in progress is a drain or a backup's restore for which the
/// operator has accepted this loss, the report is only a note.
pub(super) fn report_unless_accepted(context: &mut StepContext, lost: LostData) {
    let is_accepted = context.work().is_some_and(|work| {
        let policy = work.intent.data_policy.as_ref();
        exports_in_drain(work)
            && !work.is_answered()
            && policy.is_some_and(|it| it.accepts(&lost.model))
    });
    let report = if is_accepted {
        Report::data(vec![NodeFinding::notice(&lost)], false)
    } else {
        Report::Noticed(Notice::DataLost(lost))
    };
    reports::report(context, report);
}

/// Reports `notes` to the cluster. `outlook` states whether a reboot would keep the data.
fn report_notes(context: &mut StepContext, notes: Vec<NodeFinding>, outlook: Option<Outlook>) {
    reports::report(context, Report::data(notes, false));
    reports::attach_outlook(context, outlook);
}

/// Waits until an operator's drain ends. A reboot or a quorum loss does not end it, because
/// maintenance can cause both and clients must not return in the middle of it.
pub(super) fn drive_drained(context: &mut StepContext) -> Flow {
    let applied = context.memory.applied.as_ref();
    if applied.is_some_and(|applied| applied.drain_over) {
        revert::revert_and_answer(context, IntentResult::Undrained)
    } else {
        Flow::Wait
    }
}

/// Handles a drain failure. A timeout while waiting for connections is ignored, unless the plan
/// requires in-flight requests to finish.
fn handle_drain_failure(context: &mut StepContext, work: &Work, failure: &Failure) -> Flow {
    let tolerates_timeout = work.intent.deadlines.in_flight != InFlight::Finish;
    if failure.kind == FailureKind::TimedOut
        && DrainPart::from(work.progress.part) == DrainPart::AwaitClients
        && tolerates_timeout
    {
        return context.next_part();
    }
    // The stop would lose data without consent. Fail even if the database is unhealthy, because a hung
    // database still holds that data.
    if failure.is_refusal && DrainPart::from(work.progress.part) == DrainPart::Export {
        return failure::fail_with_effect_error(
            context,
            Step::Draining,
            Class::DrainFailed,
            failure,
        );
    }
    handle_tolerable_failure(context, work, failure, Step::Draining, Class::DrainFailed)
}

/// Handles a failed drain or flush. The failure is ignored if the database is unhealthy or this is a
/// rollback, because a broken database must not block its own replacement.
///
/// The exception is a refusal, which here means that the database is a primary and could not hand that role
/// over. The work then fails if the database still responds, even in a rollback. A primary that restarts
/// without its newest data would overwrite its replicas.
fn handle_tolerable_failure(
    context: &mut StepContext,
    work: &Work,
    failure: &Failure,
    step: Step,
    class: Class,
) -> Flow {
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    let may_still_lead = failure.is_refusal && probe.responds();
    if may_still_lead {
        return failure::fail_with_effect_error(context, step, class, failure);
    }
    let is_rollback = matches!(work.intent.goal, Goal::Rollback { .. });
    if is_rollback || !probe.database.healthy {
        return context.next_part();
    }
    failure::fail_with_effect_error(context, step, class, failure)
}

/// Flushes the database, then moves on to `BackingUp`.
pub(super) fn drive_flushing(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    if probe.is_down() {
        return work::enter(context, Step::BackingUp);
    }
    if let Some(failure) = &work.progress.failure {
        return handle_tolerable_failure(
            context,
            work,
            failure,
            Step::Flushing,
            Class::FlushFailed,
        );
    }
    match FlushPart::from(work.progress.part) {
        FlushPart::Flush => context.run_for_work(Effect::Flush {
            timeout: work.intent.deadlines.flush,
            hands_over_work: work.intent.deadlines.in_flight == InFlight::Delegate,
            for_reboot: false,
        }),
        FlushPart::Done => work::enter(context, Step::BackingUp),
    }
}

/// Runs the last step before the swap. It calls `prepare_files`, which usually has nothing left to do. It
/// then calls `protect_data`, in which the data checks shut clients out and count the records.
/// `retry_protection` repeats that call after a temporary error.
pub(super) fn drive_backing_up(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Flow {
    let flow = data_checks::retry_protection(context, work)
        .or_else(|| prepare_files(context, work, probe))
        .or_else(|| data_checks::protect_data(context, work));
    match flow {
        Some(flow) => flow,
        None => work::enter(context, Step::Swapping),
    }
}

/// Saves the binary that a rollback would return to (the rollback target), and writes the new binary
/// beside the install path. Returns `None` when both are in place.
///
/// Copying large files is slow, so an update first calls this while the node still serves. The call in
/// `BackingUp` has work to do only if the daemon has restarted since.
pub(super) fn prepare_files(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<Flow> {
    let target_digest = work.target_digest()?;
    if let Some(failure) = &work.progress.failure {
        return Some(failure::fail_with_effect_error(
            context,
            Step::BackingUp,
            Class::ApplyFailed,
            failure,
        ));
    }
    let is_prepared = context.memory.verified_binary == Some(target_digest);
    match (FilesPart::from(work.progress.part), &work.intent.goal) {
        // Save the rollback target, unless both files are already in place.
        (
            FilesPart::BackUp,
            Goal::Update {
                rollback_target, ..
            },
        ) if !(is_prepared
            && context.ledger.binaries.backed_up == Some(rollback_target.digest)) =>
        {
            Some(context.run_for_work(Effect::BackUp {
                digest: rollback_target.digest,
                timeout: work.intent.deadlines.backup,
            }))
        }
        (FilesPart::Done, _) => None,
        _ if is_prepared || probe.database.installed == Some(target_digest) => None,
        _ => Some(prepare(context, work, target_digest)),
    }
}

/// Writes the binary with `target_digest` beside the install path. The ledger records the file
/// first, so that it is cleaned up even after a crash.
pub(super) fn prepare(context: &mut StepContext, work: &Work, target_digest: Digest) -> Flow {
    context.ledger.binaries.prepared = Some(target_digest);
    context.run_for_work(Effect::Prepare {
        digest: target_digest,
        from: match work.intent.goal {
            Goal::Rollback { .. } => BinarySource::Backup,
            Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain | Goal::Revert => {
                BinarySource::Staged
            }
        },
        timeout: work.intent.deadlines.backup,
    })
}

/// The leader may grant a rollback because the node is unhealthy. For such a rollback, this function checks
/// that the node is still unhealthy. It reverts if the node has recovered, and waits if there is no recent
/// probe. Returns `None` if the work may continue.
///
/// Such a rollback is exempt from the limit on unavailable nodes, so stopping a recovered node could take
/// down too many.
pub(super) fn revert_if_recovered(context: &mut StepContext, work: &Work) -> Option<Flow> {
    if !matches!(
        work.intent.goal,
        Goal::Rollback {
            is_unhealthy: true,
            ..
        }
    ) {
        return None;
    }
    let Some(probe) = probes::recent_probe(context) else {
        return Some(Flow::Wait);
    };
    answer_if_satisfied(context, &work.intent, &probe)
        .map(|answer| revert::revert_and_answer(context, answer))
}

/// Reverts if the database is still the primary of its replication group, and must hand that role over
/// before it stops. The drain normally does the handover, but the database may have been down then, or
/// have been promoted since. After the revert, the Raft leader grants the update again, which repeats the
/// drain. Returns `None` if the swap may proceed.
pub(super) fn revert_if_leading(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let probe = context.memory.probe.as_ref()?;
    let replication = probe.replication.as_ref()?;
    let handover = replication.group.handover.as_ref()?;
    // No handover is possible if the database has no replica, or in a hard fork, which stops every
    // member.
    let has_no_successor = work.intent.hard_fork || handover.is_alone;
    if has_no_successor || !replication.is_leader {
        return None;
    }
    // A probe from before this step may also precede the handover, so wait for a new one.
    if probe.at_ms < work.since_ms {
        context.request_probe();
        return Some(Flow::Wait);
    }
    let reason = "the database became the primary after its drain".to_owned();
    Some(revert::revert_and_answer(
        context,
        IntentResult::GrantReturned { reason },
    ))
}
