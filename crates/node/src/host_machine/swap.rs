//! The `Swapping` step: obtains the restart permit, and renames the *prepared file* into place. That file is
//! a copy of the target, which waits beside the install path.
//!
//! The rename is the commit point. Before it, the work can revert, and the node returns to rotation
//! unchanged. After it, the work runs to its answer or is rolled back.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::Work;
use super::part::SwapPart;
use super::permits::PermitStatus;
use super::{back_up, drain, failure, fallback, permits, revert, work};

/// Runs the `Swapping` step: verifies the prepared file, obtains the restart permit and renames the
/// file. The verification is remembered only in memory, so a restarted daemon repeats it.
pub(super) fn drive_swapping(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let Some(target_digest) = work.target_digest() else {
        return Flow::Wait;
    };
    if let Some(failure) = &work.progress.failure {
        return failure::fail_with_effect_error(
            context,
            Step::Swapping,
            Class::ApplyFailed,
            failure,
        );
    }
    let part = SwapPart::from(work.progress.part);
    if part == SwapPart::Done {
        return work::enter(context, Step::Restarting);
    }
    if work.past_commit_point {
        return resume_swap(context, target_digest);
    }
    if part == SwapPart::VerifyFile {
        return verify_prepared_file(context, work, probe, target_digest);
    }
    // Wait until the load balancers have noticed the drain, or the stop could fail client requests. The
    // drain normally waits for that, but not if the daemon crashed meanwhile, or if the database was
    // down then and has come back.
    let unready_since_ms = context.ledger.rotation.unready_since_ms;
    if !probe.is_down()
        && !context.balancers_follow(work, unready_since_ms, BalancerWait::DrainGrace)
    {
        return Flow::Wait;
    }
    match permits::poll_permit(context, PermitKind::Restart) {
        PermitStatus::Waiting => Flow::Wait,
        // In a hard fork, an update whose permit request has expired fails. No node has stopped yet, so the
        // failure abandons the hard fork on all nodes.
        PermitStatus::Expired { reason } if work.intent.hard_fork && !work.is_rollback() => {
            failure::fail(context, Step::Swapping, Class::Unreachable, reason)
        }
        PermitStatus::Expired { reason } => {
            revert::revert_and_answer(context, IntentResult::GrantReturned { reason })
        }
        PermitStatus::Granted { not_after_ms } => {
            if let Some(flow) = run_last_checks(context, work) {
                return flow;
            }
            commit_swap(context, work, target_digest, not_after_ms)
        }
    }
}

/// Verifies the prepared file, unless this daemon has done so or the target is already installed.
fn verify_prepared_file(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
    target_digest: Digest,
) -> Flow {
    let is_installed = probe.database.installed == Some(target_digest);
    if is_installed || context.memory.verified_binary == Some(target_digest) {
        return context.next_part();
    }
    // Drop any permit request, because its lease could expire while the file is read.
    context.update_work(|work| work.permit_attempt = None);
    back_up::prepare(context, work, target_digest)
}

/// Continues a swap that was interrupted by a restart of the daemon or by the expiry of the permit. A
/// new probe shows whether the rename happened. If it did not, the work returns to before its commit
/// point, and needs a new permit.
fn resume_swap(context: &mut StepContext, target_digest: Digest) -> Flow {
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    if probe.database.installed == Some(target_digest) {
        return work::enter(context, Step::Restarting);
    }
    if probe.database.installed.is_none() {
        context.request_probe();
        return Flow::Wait;
    }
    context.ledger.binaries.swapped = false;
    context.update_work(|work| work.past_commit_point = false);
    Flow::Continue
}

/// Reverts, fails or delays the work if the database has changed while the host waited for the permit.
/// Returns `None` if the swap may proceed.
fn run_last_checks(context: &mut StepContext, work: &Work) -> Option<Flow> {
    if let Some(flow) = drain::revert_if_recovered(context, work) {
        return Some(flow);
    }
    if let Some(target) = work.intent.goal.target_binary()
        && let Some(flow) = fallback::refuse_old_version(context, work, Step::Swapping, target)
    {
        return Some(flow);
    }
    drain::revert_if_leading(context, work)
}

/// Passes the commit point: records the swap in the ledger, and then renames the file before the permit
/// expires at `not_after_ms`.
fn commit_swap(
    context: &mut StepContext,
    work: &Work,
    target_digest: Digest,
    not_after_ms: u64,
) -> Flow {
    let probe = context.memory.probe.as_ref();
    let running = probe.and_then(|probe| probe.database.digest);
    let installed = probe.and_then(|probe| probe.database.installed);
    // A repeated attempt keeps the binary that the first one recorded.
    let previous_digest = work.restart.previous_binary.or(running).or(installed);
    context.update_work(|work| {
        work.past_commit_point = true;
        work.restart.previous_binary = previous_digest;
    });
    // In a rollback to a database backup, the target must not start before that backup is restored.
    if work.intent.backup_to_restore.is_some() {
        context.ledger.binaries.awaiting_restore = Some(target_digest);
    }
    // A plan that restarts the installed binary has prepared no file, so there is nothing to rename.
    if installed == Some(target_digest) && context.ledger.binaries.prepared != Some(target_digest) {
        return context.next_part();
    }
    context.ledger.binaries.swapped = true;
    context.run_for_work(Effect::Swap {
        digest: target_digest,
        not_after_ms: Some(not_after_ms),
        // A locked binary is installed without execute permission, so the process manager cannot start
        // it early.
        locked: context.work().is_some_and(Work::must_stay_down),
    })
}
