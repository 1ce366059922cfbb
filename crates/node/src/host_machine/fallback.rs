//! Keeps a failed rollback from leaving a database down that was running before the rollback.
//!
//! A rollback can fail because the database's replication group, such as an etcd cluster, no longer
//! accepts the old version (the *target*). The host guards against that in two ways:
//!
//! 1. Before the restart, `refuse_old_version` checks the minimum version that the database reports.
//! 2. Not every database reports a minimum. The host therefore records the binary that worked before
//!    the rollback (the *working binary*), and `drive` reinstalls it if the target fails to start. This
//!    is the *fallback*. It also runs if the data checks refuse the rollback after the stop.
//!
//! The *work* is the host's progress on its current intent, and the work's *answer* is its final
//! result.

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
use super::ledger::{IsolatedRecovery, Work};
use super::{data_checks, failure, restore};

/// How long to wait for the database to report its minimum version.
const MIN_VERSION_TIMEOUT: Millis = Millis::seconds(10);

/// Fails the work if `target` is not known to be able to run in the database's group. Returns `None` if
/// the work may continue. A restore from a backup is exempt, because it replaces the group's state.
pub(super) fn refuse_old_version(
    context: &mut StepContext,
    work: &Work,
    step: Step,
    target: &Binary,
) -> Option<Flow> {
    let probe = context.memory.probe.as_ref()?;
    if !probe.responds() || work.intent.backup_to_restore.is_some() {
        return None;
    }
    // Only a database that replicates and is configured to report a minimum version has one.
    let min_version = probe.replication.as_ref()?.group.min_version.as_ref()?;
    let version = &target.version;
    let is_downgrade = match &probe.database.version {
        Some(running) => is_below(version, running),
        None => work.is_rollback(),
    };
    let detail = match min_version {
        Ok(min_version) => match check_version(version, min_version) {
            Ok(()) => return None,
            Err(why) => why,
        },
        // The minimum could not be read, which matters only for an older version.
        Err(_) if !is_downgrade => return None,
        Err(_) if context.elapsed(work.since_ms) < MIN_VERSION_TIMEOUT.0 => {
            return Some(Flow::Wait);
        }
        Err(why) => format!("cannot tell whether the database still accepts {version}: {why}"),
    };
    let class = match step {
        Step::Staging => Class::StagingFailed,
        _ => Class::ApplyFailed,
    };
    Some(failure::fail(context, step, class, detail))
}

/// Records the running binary before a rollback replaces it, if it works: it responds, has not
/// crashed, and is not suspected of losing data.
pub(super) fn record_working_binary(context: &mut StepContext, work: &Work) {
    let digest = match &context.memory.probe {
        Some(probe) if is_working(context, probe) && is_reversible(context, work) => {
            probe.database.digest
        }
        _ => None,
    };
    context.update_work(|work| work.restart.working_binary = digest);
}

fn is_working(context: &StepContext, probe: &HealthProbe) -> bool {
    probe.responds()
        && !context.memory.has_crashed(probe)
        && !data_checks::is_comparison_due(context)
}

/// Records the stopped binary as the working binary, after the data checks have refused to start the
/// rollback's target. Only the stopped binary reads all the data, so it is started again even if it was
/// unhealthy.
pub(super) fn record_stopped_binary(context: &mut StepContext, work: &Work) {
    let digest = work
        .restart
        .previous_binary
        .filter(|_| is_reversible(context, work));
    context.update_work(|work| work.restart.working_binary = digest);
}

/// Whether the work is a rollback that the host may undo on its own. It may not in a hard fork, where
/// all nodes must run one version, or if a database backup is restored (`is_independent` covers both).
/// A rollback that restores a copy of the whole data directory also discards the data that the working
/// binary needs.
const fn is_reversible(context: &StepContext, work: &Work) -> bool {
    work.is_rollback() && work.is_independent() && context.ledger.data_copy.is_none()
}

/// Returns the working binary, if the rollback target has since failed to start or to become healthy.
pub(super) fn binary(context: &StepContext) -> Option<Digest> {
    let work = context.work()?;
    let has_target_failed = matches!(
        work.answer(),
        Some(IntentResult::Failed {
            class: Class::HealthGateFailed | Class::LauncherActivationFailed,
            ..
        })
    );
    work.restart
        .working_binary
        .filter(|_| work.past_commit_point && has_target_failed)
}

/// Reinstalls the working binary, once, while the rollback target does not respond. Returns `None` if
/// there is nothing to do now.
pub(super) fn drive(context: &mut StepContext) -> Option<Flow> {
    let digest = binary(context)?;
    let probe = context.memory.probe.clone()?;
    let target = context.work()?.target_digest()?;
    if probe.database.installed != Some(target) || digest == target {
        return None;
    }
    // The fallback ends if the target is healthy after all. It also ends once this daemon has attempted
    // it for the current intent, which `IsolatedRecovery::Restored` records whether or not it
    // succeeded.
    let has_started = probe.database.healthy && probe.database.digest == Some(target);
    let was_attempted = context.memory.recovery.fallback_for
        == Some(context.ledger.newest_generation)
        && context.ledger.recovery == Some(IsolatedRecovery::Restored);
    if has_started || was_attempted {
        context.update_work(|work| work.restart.working_binary = None);
        return None;
    }
    // Wait if the target responds and may yet become healthy, if an operator has stopped the database,
    // or if the next retry is not due.
    if probe.responds()
        || probe.manager.stopped_by_operator
        || context.now.ms < context.memory.recovery.retry_at_ms
    {
        return None;
    }
    context.memory.recovery.fallback_for = Some(context.ledger.newest_generation);
    // The reinstall uses the recovery procedure of a host without a quorum, which runs only once. Clear
    // its earlier result so that it can run.
    context.ledger.recovery = None;
    Some(restore::begin_restore(context, &probe, Some(digest)))
}
