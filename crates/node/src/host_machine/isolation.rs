//! Decides what a host may do without instructions from the leader.
//!
//! A host is isolated if it has seen no commit for `ISOLATED_AFTER`. It then does only the
//! following, so that a quorum loss does not leave the node out of service:
//!
//! - It reverts work that has not reached its commit point (the swap of the binary).
//! - It starts a database that is down.
//! - It restores the rollback target, once, if that start does not help or the update failed.
//!
//! With a quorum, it also restores the last good binary, once, if an externally installed one never
//! becomes healthy.
//!
//! Recovery runs outside the disruption budget, so `may_stop` keeps several hosts from going down
//! together. `restore` performs the restore.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::{EffectOwner, IsolatedRecovery, Phase, Work};
use super::{data_checks, data_loss, exit_rollback, fallback, probes, restore, revert, swap};

/// Makes one recovery transition. Returns `None` if none is needed and the normal work should
/// continue.
pub(super) fn drive_recovery(context: &mut StepContext) -> Option<Flow> {
    match context.ledger.recovery {
        Some(IsolatedRecovery::Restoring { part, digest }) => {
            return Some(restore::drive_restore(context, part, digest));
        }
        Some(IsolatedRecovery::Undoing { part, digest }) => {
            return Some(restore::undo_restore(context, part, digest));
        }
        None
        | Some(
            IsolatedRecovery::Started { .. }
            | IsolatedRecovery::Healed
            | IsolatedRecovery::Restored,
        ) => {}
    }
    if let Some(flow) = fallback::drive(context).or_else(|| exit_rollback::drive(context)) {
        return Some(flow);
    }
    let applied = context.memory.applied.as_ref();
    let observe_only = applied.is_some_and(|applied| applied.observe_only);
    if !context.is_isolated() {
        return (!observe_only)
            .then(|| replace_external_binary(context))
            .flatten();
    }
    let probe = context.memory.probe.clone()?;
    // The host is isolated. What it may do depends on the current work.
    match context.ledger.work.clone() {
        // An operator drained the node for maintenance, so leave it alone.
        Some(work) if work.is_drained() => None,
        // Work past its commit point and a revert run to their end, even without a quorum.
        Some(work) if work.must_finish() => None,
        // Abandon the update and return the node to rotation. The leader can grant it again.
        Some(work) if keeps_out_of_rotation(context, &work) => Some(revert::revert_and_answer(
            context,
            IntentResult::GrantReturned {
                reason: format!("the host saw no Raft commit for {ISOLATED_AFTER}"),
            },
        )),
        _ => recover_database(context, &probe),
    }
}

/// Whether work before its commit point keeps the node out of rotation, or is about to.
fn keeps_out_of_rotation(context: &StepContext, work: &Work) -> bool {
    let has_started = matches!(work.phase, Phase::At(step) if step != Step::Staging);
    has_started || (work.phase == Phase::Accepted && context.ledger.rotation.is_out())
}

/// Whether a host may stop its database without a permit.
///
/// A database that responds may hold a vote or serve reads. It is stopped only after its update has
/// failed, because the node then holds a slot, and never if it replicates: the partition that isolates
/// the host also makes such a database unhealthy.
pub(super) fn may_stop(context: &StepContext, probe: &HealthProbe) -> bool {
    let has_failed_alone = failed_after_commit_point(context)
        && probe.replication.is_none()
        && !probes::serves_unobserved(context, probe);
    !probe.responds() || (has_failed_alone && !probe.database.healthy)
}

/// Recovers an unhealthy database on an isolated host.
fn recover_database(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    if !may_stop(context, probe) || context.now.ms < context.memory.recovery.retry_at_ms {
        return None;
    }
    match context.ledger.recovery {
        // Starting either binary would be unsafe.
        _ if is_in_unresolved_hard_fork(context) || awaits_restore(context, probe) => None,
        // A member that replicates may not respond until it reaches its peers, and they may no longer
        // accept the previous version.
        _ if probe.replication.is_some() => {
            let can_start = probe.is_down() && context.ledger.recovery.is_none();
            can_start
                .then(|| start_installed_binary(context, probe))
                .flatten()
        }
        // The update failed, so restore the previous binary.
        None if failed_after_commit_point(context) => Some(restore::begin_restore(
            context,
            probe,
            rollback_target(context),
        )),
        // The first remedy for a stopped database is to start it.
        None if probe.is_down() => start_installed_binary(context, probe),
        // If that start does not make it healthy in time, restore the previous binary.
        Some(IsolatedRecovery::Started { at_ms }) => {
            let timed_out = startup_timed_out(context, at_ms);
            let target = rollback_target(context);
            timed_out.then(|| restore::begin_restore(context, probe, target))
        }
        // The database recovered earlier. Start over only if the new outage is not brief.
        Some(IsolatedRecovery::Healed) => (probe.is_down() || is_persistently_unhealthy(context))
            .then(|| {
                context.ledger.recovery = None;
                Flow::Continue
            }),
        None
        | Some(
            IsolatedRecovery::Restoring { .. }
            | IsolatedRecovery::Undoing { .. }
            | IsolatedRecovery::Restored,
        ) => None,
    }
}

/// Whether the start and verify timeouts together have elapsed since `since_ms`.
fn startup_timed_out(context: &StepContext, since_ms: u64) -> bool {
    let deadlines = revert::deadlines(context);
    context.elapsed(since_ms) >= deadlines.start.0.saturating_add(deadlines.verify.0)
}

fn is_persistently_unhealthy(context: &StepContext) -> bool {
    let since_ms = context.memory.health.unhealthy_since_ms();
    since_ms.is_some_and(|since_ms| startup_timed_out(context, since_ms))
}

/// Starts the installed binary, provided that a plan verified it or it ran here before. Does
/// nothing if an operator stopped the database or the start would discard client writes.
fn start_installed_binary(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let digest = probe
        .database
        .installed
        .filter(|_| !probe.manager.stopped_by_operator)?;
    let is_trusted = context.ledger.startable_binaries().contains(&digest)
        || context.ledger.expected.digest == Some(digest);
    if !is_trusted || data_loss::start_loses_writes(context, digest) {
        return None;
    }
    context.ledger.recovery = Some(IsolatedRecovery::Started {
        at_ms: context.now.ms,
    });
    context.memory.recovery.began_isolated = true;
    data_checks::expect_unplanned_start(context);
    Some(context.run_effect(
        EffectOwner::IsolatedRecovery,
        swap::unplanned_start(context, digest),
    ))
}

/// Restores the last good binary if an externally installed one stays unhealthy and no operator
/// accepted it.
///
/// systemd and PM2 start whatever is installed. A bad package upgrade followed by a reboot
/// could otherwise keep the whole cluster down.
fn replace_external_binary(context: &mut StepContext) -> Option<Flow> {
    let probe = context.memory.probe.clone()?;
    let installed = probe.database.installed;
    let external = context
        .ledger
        .binaries
        .external
        .filter(|external| Some(*external) == installed);
    // Nothing to repair: the database is healthy, or the binary is not an unaccepted external
    // one.
    let is_healthy = probe.database.healthy;
    if is_healthy || external.is_none() || external == context.ledger.binaries.accepted {
        context.ledger.recovery = None;
        return None;
    }
    // Restore only once, and not during planned work, an operator's stop or a slow startup.
    let in_progress = context.work().is_some_and(|work| !work.is_answered());
    let already_restored = context.ledger.recovery == Some(IsolatedRecovery::Restored);
    let must_wait =
        in_progress || probe.manager.stopped_by_operator || !is_persistently_unhealthy(context);
    if already_restored
        || must_wait
        || probe.responds()
        || context.now.ms < context.memory.recovery.retry_at_ms
    {
        return None;
    }
    let last_good = context
        .ledger
        .binaries
        .last_good
        .as_ref()
        .map(|it| it.digest);
    Some(restore::begin_restore(context, &probe, last_good))
}

/// Whether the node is past the commit point of a hard fork whose outcome this host does not know.
///
/// The host must then neither start the database nor return it to rotation, because other nodes
/// may run the incompatible version. During a rollback, this applies only while the new release
/// is still running here.
pub(super) fn is_in_unresolved_hard_fork(context: &StepContext) -> bool {
    let probe = context.memory.probe.as_ref();
    let running_digest = probe.and_then(|probe| probe.database.digest);
    context.work().is_some_and(|work| {
        let ended_without_failure = match &work.phase {
            Phase::Answered { answer, .. } => !matches!(answer, IntentResult::Failed { .. }),
            _ => false,
        };
        let target_digest = work.intent.goal.target_binary().map(|binary| binary.digest);
        let is_compatible =
            work.is_rollback() && (running_digest.is_none() || running_digest == target_digest);
        work.intent.hard_fork && work.past_commit_point && !ended_without_failure && !is_compatible
    })
}

/// Whether a restore from a database backup is incomplete. The data may then be a mix of two
/// releases, and starting either binary could corrupt it.
pub(super) fn awaits_restore(context: &StepContext, probe: &HealthProbe) -> bool {
    context.ledger.binaries.awaiting_restore.is_some()
        && context.ledger.binaries.awaiting_restore == probe.database.installed
}

pub(super) fn failed_after_commit_point(context: &StepContext) -> bool {
    context.work().is_some_and(|work| {
        work.past_commit_point
            && matches!(
                work.phase,
                Phase::Answered {
                    answer: IntentResult::Failed { .. },
                    ..
                }
            )
    })
}

/// Returns the binary that recovery may restore, or `None` if there is none or only an operator
/// may decide.
fn rollback_target(context: &StepContext) -> Option<Digest> {
    let binary = match context.work().map(|work| &work.intent.goal) {
        // The other binary would migrate the restored data again.
        _ if context
            .work()
            .is_some_and(|work| work.intent.backup_to_restore.is_some()) =>
        {
            None
        }
        // The other nodes may already run an incompatible version.
        _ if is_in_unresolved_hard_fork(context) => None,
        // The previous binary could corrupt the data. `last_good` becomes the new release as
        // soon as that is installed.
        Some(Goal::Update {
            irreversible: true, ..
        }) => context.ledger.binaries.last_good.clone(),
        Some(
            Goal::Update {
                rollback_target: target,
                ..
            }
            | Goal::Rollback { target, .. },
        ) => Some(target.clone()),
        Some(Goal::Stage { .. } | Goal::Drain | Goal::Revert) | None => {
            context.ledger.binaries.last_good.clone()
        }
    };
    fallback::binary(context).or(binary.map(|binary| binary.digest))
}

impl Work {
    /// Whether an operator has drained the node for maintenance.
    pub fn is_drained(&self) -> bool {
        self.phase == Phase::At(Step::Drained)
    }

    /// Whether the work is past its commit point or is reverting, and so must not be interrupted.
    fn must_finish(&self) -> bool {
        let is_committed = self.past_commit_point && !self.is_answered();
        is_committed || matches!(self.phase, Phase::Reverting(_))
    }
}
