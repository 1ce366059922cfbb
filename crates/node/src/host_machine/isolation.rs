//! Decides what a host may do without instructions from the leader.
//!
//! A host is *isolated* if it has seen no Raft commit for `ISOLATED_AFTER`. It then does only the following, so
//! that a quorum loss does not leave the node out of service:
//!
//! - It reverts work that has not reached its commit point, the swap of the binary.
//! - It starts a database that is down.
//! - It *restores* (reinstalls and starts) an earlier binary, once, if that start does not help or the
//!   update has failed.
//!
//! A host that is not isolated also restores the *last good* binary, normally the last one that was seen
//! healthy, if a binary that was installed outside a plan never becomes healthy. It tries that only once.
//!
//! The leader's limit on unavailable nodes does not cover these actions, so `may_stop` keeps several
//! hosts from going down together. The `restore` module carries out a restore.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::{EffectOwner, IsolatedRecovery, Phase, Work};
use super::{data_checks, data_loss, exit_rollback, fallback, probes, restart, restore, revert};

/// Makes one recovery transition. Returns `None` if none is needed and the normal work should continue.
///
/// A restore that has begun is continued before anything else. If the database recovers in the middle of a
/// restore, the host instead puts the running binary back (`Undoing`), which has the same priority.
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
    // Two other modules restore a binary with or without a quorum. `fallback` reinstalls the newer binary
    // if a rollback's target does not start. `exit_rollback` handles a rollback that was refused because
    // stopping the database would lose data in its memory: it rolls back once that process has exited.
    if let Some(flow) = fallback::drive(context).or_else(|| exit_rollback::drive(context)) {
        return Some(flow);
    }
    let applied = context.memory.applied.as_ref();
    // On an observe-only node, the operator has not allowed the daemon to change the database.
    let observe_only = applied.is_some_and(|applied| applied.observe_only);
    if context.is_isolated() {
        drive_isolated(context)
    } else if observe_only {
        None
    } else {
        replace_external_binary(context)
    }
}

/// Makes one transition on an isolated host. What it may do depends on the current work.
fn drive_isolated(context: &mut StepContext) -> Option<Flow> {
    let probe = context.memory.probe.clone()?;
    match context.ledger.work.clone() {
        // An operator drained the node for maintenance, so leave it alone.
        Some(work) if work.is_drained() => None,
        // Work that is past its commit point, or is being reverted, runs to its end even without a quorum.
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
    let is_past_staging = matches!(work.phase, Phase::At(step) if step != Step::Staging);
    // Work that has only been accepted has drained nothing, but may have found the node out of rotation.
    is_past_staging || (work.phase == Phase::Accepted && context.ledger.rotation.is_out())
}

/// Whether a host may stop its database without a permit from the leader.
///
/// A database that does not respond may always be stopped. One that responds may still serve reads, or
/// count towards the database's own quorum. It is stopped only if it is unhealthy after a failed update,
/// because the leader then counts the node as unavailable already.
pub(super) fn may_stop(context: &StepContext, probe: &HealthProbe) -> bool {
    if !probe.responds() {
        return true;
    }
    // `replication` is set for a database that has its own replication group. The partition that isolates
    // the host also makes such a database unhealthy, so its bad health proves nothing.
    let may_be_partitioned = probe.replication.is_some();
    // A database that refuses the daemon's probes, for example over a bad login, may still serve its
    // clients. It is not known to be unhealthy.
    let is_known_unhealthy = !probe.database.healthy && !probes::serves_unobserved(context, probe);
    context.ledger.has_failed_after_commit_point() && is_known_unhealthy && !may_be_partitioned
}

/// Recovers an unhealthy database on an isolated host.
fn recover_database(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    if !may_stop(context, probe) || !restore::is_retry_due(context) {
        return None;
    }
    // Neither binary is safe to start: the other nodes' version is unknown, or a database backup is only
    // partly loaded. `awaits_restore` concerns that backup, and not the restore of a binary.
    if is_in_unresolved_hard_fork(context) || awaits_restore(context, probe) {
        return None;
    }
    // A database with its own replication group may not respond until it reaches its peers, and they may
    // no longer accept the previous version. It is therefore only started, and never restored.
    if probe.replication.is_some() {
        if probe.is_down() && context.ledger.recovery.is_none() {
            return start_installed_binary(context, probe);
        }
        return None;
    }
    // `recovery` is the last remedy that the host has tried, or `None` before the first.
    match context.ledger.recovery {
        // The update failed, so restore the previous binary.
        None if context.ledger.has_failed_after_commit_point() => {
            Some(restore_previous_binary(context, probe))
        }
        // The first remedy for a stopped database is to start it.
        None if probe.is_down() => start_installed_binary(context, probe),
        // If that start does not make it healthy in time, restore the previous binary.
        Some(IsolatedRecovery::Started { at_ms }) if startup_timed_out(context, at_ms) => {
            Some(restore_previous_binary(context, probe))
        }
        // `Healed` means that the host abandoned a restore because the database recovered. Begin a new
        // recovery only if the database is down, or has been unhealthy for as long as a start may take.
        // Otherwise each brief relapse would swap the binary again.
        Some(IsolatedRecovery::Healed) if probe.is_down() || is_persistently_unhealthy(context) => {
            context.ledger.recovery = None;
            Some(Flow::Continue)
        }
        // Leave the database alone: it still runs or may yet start, or a restore is in progress or has
        // already been tried.
        None
        | Some(
            IsolatedRecovery::Started { .. }
            | IsolatedRecovery::Restoring { .. }
            | IsolatedRecovery::Undoing { .. }
            | IsolatedRecovery::Healed
            | IsolatedRecovery::Restored,
        ) => None,
    }
}

fn restore_previous_binary(context: &mut StepContext, probe: &HealthProbe) -> Flow {
    let target = rollback_target(context);
    restore::begin_restore(context, probe, target)
}

/// Whether the start and verify timeouts together have elapsed since `since_ms`.
fn startup_timed_out(context: &StepContext, since_ms: u64) -> bool {
    let deadlines = context.deadlines();
    context.elapsed(since_ms) >= deadlines.start.0.saturating_add(deadlines.verify.0)
}

fn is_persistently_unhealthy(context: &StepContext) -> bool {
    let since_ms = context.memory.health.unhealthy_since_ms();
    since_ms.is_some_and(|since_ms| startup_timed_out(context, since_ms))
}

/// Starts the installed binary, provided that a plan verified it or it ran here before. Does nothing if an
/// operator stopped the database, or if the start would put back older data and so discard client writes.
/// If the work has data checks, the node stays out of rotation until they pass.
fn start_installed_binary(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    if probe.manager.stopped_by_operator {
        return None;
    }
    let digest = probe.database.installed?;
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
        restart::unplanned_start(context, digest),
    ))
}

/// Restores the last good binary if the installed one is *external* (it was installed outside
/// aegis-updates) and stays unhealthy. A binary that an operator has explicitly accepted is left in place.
///
/// systemd and PM2 start whatever is installed. A bad package upgrade followed by a reboot
/// could otherwise keep the whole cluster down.
fn replace_external_binary(context: &mut StepContext) -> Option<Flow> {
    let probe = context.memory.probe.clone()?;
    let installed = probe.database.installed;
    let binaries = &context.ledger.binaries;
    let is_external = installed.is_some() && installed == binaries.external;
    if probe.database.healthy || !is_external || installed == binaries.accepted {
        // There is nothing to repair, so a later outage may begin a new recovery.
        context.ledger.recovery = None;
        return None;
    }
    let was_attempted = context.ledger.recovery == Some(IsolatedRecovery::Restored);
    let is_outage_planned =
        context.ledger.has_unfinished_work() || probe.manager.stopped_by_operator;
    // The database may still recover without help if it responds, or if it has been unhealthy for less time
    // than a start may take.
    let may_recover = probe.responds() || !is_persistently_unhealthy(context);
    if was_attempted || is_outage_planned || may_recover || !restore::is_retry_due(context) {
        return None;
    }
    let last_good = context.ledger.binaries.last_good_digest();
    Some(restore::begin_restore(context, &probe, last_good))
}

/// Whether the node is past the commit point of a hard fork whose outcome this host does not know. A
/// *hard fork* is a plan that stops every node before it starts any, because the two versions are
/// incompatible.
///
/// The host must then neither start the database nor return it to rotation, because other nodes may run
/// the other version. A rollback of the fork settles the outcome, once no binary other than its target
/// runs here.
pub(super) fn is_in_unresolved_hard_fork(context: &StepContext) -> bool {
    let probe = context.memory.probe.as_ref();
    let running_digest = probe.and_then(|probe| probe.database.digest);
    context.work().is_some_and(|work| {
        let is_unresolved = work.is_committed() || work.has_failed_after_commit_point();
        let runs_other_binary = running_digest.is_some() && running_digest != work.target_digest();
        let is_rolled_back = work.is_rollback() && !runs_other_binary;
        work.intent.hard_fork && is_unresolved && !is_rolled_back
    })
}

/// Whether a rollback has installed its binary, but has not finished loading the database backup that goes
/// with it. The data may then be a mix of two releases, and starting either binary could corrupt it.
pub(super) fn awaits_restore(context: &StepContext, probe: &HealthProbe) -> bool {
    context.ledger.binaries.awaiting_restore.is_some()
        && context.ledger.binaries.awaiting_restore == probe.database.installed
}

/// Returns the binary that recovery may restore, or `None` if there is none or only an operator
/// may decide.
fn rollback_target(context: &StepContext) -> Option<Digest> {
    // A rollback's target has failed to start, so return to the binary that worked before the rollback.
    if let Some(working_binary) = fallback::binary(context) {
        return Some(working_binary);
    }
    let last_good = context.ledger.binaries.last_good_digest();
    let Some(work) = context.work() else {
        return last_good;
    };
    match &work.intent.goal {
        // This rollback loads a database backup. Going back to the newer binary would migrate that older
        // data again.
        _ if work.intent.backup_to_restore.is_some() => None,
        // The other nodes may already run an incompatible version.
        _ if is_in_unresolved_hard_fork(context) => None,
        // After an irreversible update, the previous binary could corrupt the data. `last_good` is safe,
        // because such an update sets it to the new release as soon as that is installed.
        Goal::Update {
            irreversible: true, ..
        } => last_good,
        Goal::Update {
            rollback_target, ..
        } => Some(rollback_target.digest),
        Goal::Rollback { target, .. } => Some(target.digest),
        Goal::Stage { .. } | Goal::Drain | Goal::Revert => last_good,
    }
}

impl Work {
    /// Whether the work is past its commit point or is reverting, and so must not be interrupted.
    const fn must_finish(&self) -> bool {
        self.is_committed() || matches!(self.phase, Phase::Reverting(_))
    }
}
