//! Keeps a failed rollback from leaving a database down that was running before the rollback.
//!
//! A rollback can fail because the database's replication group, such as an etcd cluster, no longer
//! accepts the old version (the *target*). The host guards against that in two ways:
//!
//! 1. Before the restart, `refuse_old_version` checks the minimum version that the database reports.
//! 2. Not every database reports a minimum. The host therefore records the binary that worked before
//!    the rollback (the *working binary*), and `drive` reinstalls it if the target fails to start. This
//!    is the *fallback*. It also runs if the data checks find, after the database has stopped, that the
//!    target would lose data, and refuse to start it.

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

/// Fails the work if `target` is below the minimum version that the database reports. If the minimum cannot
/// be read before a downgrade, this waits for `MIN_VERSION_TIMEOUT` and then fails the work too. Returns
/// `None` if the work may continue.
///
/// The check is skipped if the database does not respond, because it can report nothing then. It is also
/// skipped if the work restores a database backup, because that replaces the group's state.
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

/// Records the running binary as the working binary, before a rollback replaces it. Records none unless
/// both `is_working` and `is_reversible` hold.
pub(super) fn record_working_binary(context: &mut StepContext, work: &Work) {
    let digest = match &context.memory.probe {
        Some(probe) if is_working(context, probe) && is_reversible(context, work) => {
            probe.database.digest
        }
        _ => None,
    };
    context.update_work(|work| work.restart.working_binary = digest);
}

/// Whether the database responds, has not crashed, and has no data check that is pending or has failed.
fn is_working(context: &StepContext, probe: &HealthProbe) -> bool {
    probe.responds()
        && !context.memory.has_crashed(probe)
        && !data_checks::is_comparison_due(context)
}

/// Records the binary that was just stopped as the working binary, after the data checks have refused to
/// start the target. The target would lose data that the stopped binary can read, so the stopped binary is
/// started again even if it was unhealthy.
pub(super) fn record_stopped_binary(context: &mut StepContext, work: &Work) {
    let digest = if is_reversible(context, work) {
        work.restart.previous_binary
    } else {
        None
    };
    context.update_work(|work| work.restart.working_binary = digest);
}

/// Whether the work is a rollback that the host may undo without an operator. Three cases rule that out:
///
/// - The plan is a hard fork, in which all nodes must run one version (`is_independent`).
/// - The rollback restores a database backup, which replaces the working binary's data (`is_independent`).
/// - The host has a copy of the whole data directory (`data_copy`). A rollback restores that copy, which
///   replaces the working binary's data too.
const fn is_reversible(context: &StepContext, work: &Work) -> bool {
    work.is_rollback() && work.is_independent() && context.ledger.data_copy.is_none()
}

/// Returns the working binary, if the rollback has gone as far as the restart (`past_commit_point`), and
/// the target has then failed to start or to become healthy.
pub(super) fn binary(context: &StepContext) -> Option<Digest> {
    let work = context.work()?;
    let has_target_failed = matches!(
        work.answer(),
        Some(IntentResult::Failed {
            class: Class::HealthGateFailed | Class::LauncherActivationFailed,
            ..
        })
    );
    if !work.past_commit_point || !has_target_failed {
        return None;
    }
    work.restart.working_binary
}

/// Starts the fallback if the rollback has failed and its target does not respond. Forgets the working
/// binary once the fallback is no longer needed. Returns `None` if there is nothing to do now.
pub(super) fn drive(context: &mut StepContext) -> Option<Flow> {
    let digest = binary(context)?;
    let probe = context.memory.probe.clone()?;
    let target = context.work()?.target_digest()?;
    // There is nothing to undo unless the target is installed, and differs from the working binary.
    if probe.database.installed != Some(target) || digest == target {
        return None;
    }
    // The fallback is not needed if the target has become healthy after all. It is also attempted only once
    // per intent (`newest_generation`). `Restored` means that the attempt has ended, even if it failed.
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
    if probe.responds() || probe.manager.stopped_by_operator || !restore::is_retry_due(context) {
        return None;
    }
    context.memory.recovery.fallback_for = Some(context.ledger.newest_generation);
    // `begin_restore` reinstalls and starts a binary. A host that is cut off from the cluster uses the same
    // procedure, and `ledger.recovery` may still hold the result of that use. Clear it, because that
    // result says nothing about this fallback.
    context.ledger.recovery = None;
    Some(restore::begin_restore(context, &probe, Some(digest)))
}
