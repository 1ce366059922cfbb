//! Keeps a rollback from leaving a database down that was running (R7 in
//! `docs/internals/invariants.md`).
//!
//! A host refuses a binary that the database's group no longer accepts. If the database does not
//! report that, and the old binary fails to start, the host reinstalls the binary that worked. It
//! does the same if the data checks refuse the rollback after the stop.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::group::check_version;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::version::is_below;

use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::{IsolatedRecovery, Phase, Work};
use super::{data_checks, restore, work};

/// How long to wait for the database to report its minimum version.
const MIN_VERSION_TIMEOUT: Millis = Millis::seconds(10);

/// Fails the work if `target` is not known to be able to run in the database's group. A restore from
/// a backup is exempt, because it replaces the group's state.
pub(super) fn refuse_old_version(
    context: &mut StepContext,
    work: &Work,
    step: Step,
    target: &Binary,
) -> Option<Flow> {
    let probe = context
        .memory
        .probe
        .as_ref()
        .filter(|it| it.responds() && work.intent.backup_to_restore.is_none())?;
    let version = &target.version;
    let running = probe.database.version.as_deref();
    let detail = match probe.replication.as_ref()?.group.min_version.as_ref()? {
        Ok(min_version) => check_version(version, min_version).err()?,
        Err(why) if running.map_or(work.is_rollback(), |running| is_below(version, running)) => {
            if context.elapsed(work.since_ms) < MIN_VERSION_TIMEOUT.0 {
                return Some(Flow::Wait);
            }
            format!("cannot tell whether the database still accepts {version}: {why}")
        }
        Err(_) => return None,
    };
    let class = if step == Step::Staging {
        Class::StagingFailed
    } else {
        Class::ApplyFailed
    };
    Some(work::fail(context, step, class, detail))
}

/// Records the running binary before a rollback replaces it, if it works: it responds, has not
/// crashed, and is not suspected of losing data.
pub(super) fn record_working_binary(context: &mut StepContext, work: &Work) {
    let works = |it: &&HealthProbe| it.responds() && !context.memory.has_crashed(it);
    let probe = context.memory.probe.as_ref().filter(works);
    let digest = probe.and_then(|it| it.database.digest);
    let digest =
        digest.filter(|_| is_reversible(context, work) && !data_checks::is_comparison_due(context));
    context.update_work(|work| work.restart.working_binary = digest);
}

/// Records the binary that a rollback has stopped, because the data checks then refused the target.
/// No other binary reads all the data, so it is started again even if it was unhealthy.
pub(super) fn record_stopped_binary(context: &mut StepContext, work: &Work) {
    let digest = work
        .restart
        .previous_binary
        .filter(|_| is_reversible(context, work));
    context.update_work(|work| work.restart.working_binary = digest);
}

/// A rollback that restores the whole data directory, or that undoes a hard fork, has no fallback.
fn is_reversible(context: &StepContext, work: &Work) -> bool {
    work.is_rollback()
        && !work.intent.hard_fork
        && work.intent.backup_to_restore.is_none()
        && context.ledger.data_copy.is_none()
}

/// Returns the binary that worked, if the rollback target has since failed to start or to verify.
pub(super) fn binary(context: &StepContext) -> Option<Digest> {
    let work = context.work().filter(|work| work.past_commit_point)?;
    let has_failed = matches!(
        work.phase,
        Phase::Answered {
            answer: IntentResult::Failed {
                class: Class::HealthGateFailed | Class::LauncherActivationFailed,
                ..
            },
            ..
        }
    );
    work.restart.working_binary.filter(|_| has_failed)
}

/// Reinstalls that binary, once, while the database does not respond.
pub(super) fn drive(context: &mut StepContext) -> Option<Flow> {
    let digest = binary(context)?;
    let probe = context.memory.probe.clone()?;
    let target = context.work()?.intent.goal.target_binary()?.digest;
    if probe.database.installed != Some(target) || digest == target {
        return None;
    }
    // The old binary works after all, or the attempt has failed.
    let has_started = probe.database.healthy && probe.database.digest == Some(target);
    let was_attempted = context.memory.recovery.fallback_for
        == Some(context.ledger.newest_generation)
        && context.ledger.recovery == Some(IsolatedRecovery::Restored);
    if has_started || was_attempted {
        context.update_work(|work| work.restart.working_binary = None);
        return None;
    }
    if probe.responds()
        || probe.manager.stopped_by_operator
        || context.now.ms < context.memory.recovery.retry_at_ms
    {
        return None;
    }
    context.memory.recovery.fallback_for = Some(context.ledger.newest_generation);
    context.ledger.recovery = None;
    Some(restore::begin_restore(context, &probe, Some(digest)))
}
