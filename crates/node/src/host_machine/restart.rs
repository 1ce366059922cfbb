//! The `Restarting` step: stops the old process, and starts the target, which `Swapping` has installed.
//!
//! The work is past its commit point, so the step needs no further permit. The exception is a *hard fork*, a
//! plan in which all nodes stop before any starts.
//!
//! Between the stop and the start, the host asks each peer when it last saw the old process. `Rejoining`
//! later waits until a peer has seen the node after that time, the peer's *baseline*.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::action::{Effect, LaunchConfig, Restore};
use super::context::{Flow, StepContext};
use super::data_effect::Protection;
use super::fence::LastAttempt;
use super::input::{Failure, HealthProbe, Process};
use super::ledger::Work;
use super::part::{Part, Progress, RestartPart};
use super::permits::PermitStatus;
use super::restore::RestoreStage;
use super::{data_checks, drain, failure, fallback, permits, reports, work};

/// The timeout for the peer query between stop and start. It is short because it adds to the
/// downtime. A peer that misses it provides no baseline.
const PEER_BASELINE_TIMEOUT: Millis = Millis(500);
/// The delay before a failed start is retried.
const START_RETRY_INTERVAL: Millis = Millis(1_000);

/// What the work records about its restart of the database. The fields stay set after the restart, because
/// the code that handles a failed update or rollback reads them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The process that the restart must replace.
    pub replaces: Option<Process>,
    /// The binary that was using the data when the work first reached its commit point.
    #[serde(default, rename = "ran")]
    pub previous_binary: Option<Digest>,
    /// In a rollback, the binary that ran before the rollback began. If the rollback's target does not
    /// start, the host reinstalls this binary, so that the node does not stay down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_binary: Option<Digest>,
    /// How the data is protected during the restart. `None` until `DataEffect::Protect` has run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
    /// The firewall rules that shut clients out during a restart may themselves keep the database from
    /// starting. A rollback whose start has failed therefore makes a last attempt without them. This is
    /// set from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<LastAttempt>,
}

/// Runs the `Restarting` step: stops the old process, asks the peers for their baselines, and starts
/// the new process.
pub(super) fn drive_restarting(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Flow {
    let Some(target_digest) = work.target_digest() else {
        return Flow::Wait;
    };
    if must_stop_again(context, work, probe, target_digest) {
        context.update_work(|work| {
            work.restart.protection = None;
            work.progress = Progress::at(Part::FIRST);
        });
        return Flow::Continue;
    }
    match RestartPart::from(work.progress.part) {
        RestartPart::Stop => stop(context, work, probe, target_digest),
        RestartPart::AskPeers => ask_for_baselines(context, work),
        RestartPart::Start => start(context, work, target_digest),
        RestartPart::Done => work::enter(context, Step::Verifying),
    }
}

/// Whether a rollback must repeat its stop, because the wrong binary is running.
///
/// If the daemon goes down between the stop and the start, the process manager may start another binary
/// than the target. For example, it may start the failed release from a file that other nodes share.
/// That process may have accepted writes, so the caller also repeats the data checks.
fn must_stop_again(
    context: &StepContext,
    work: &Work,
    probe: &HealthProbe,
    target: Digest,
) -> bool {
    // The host may not repeat a stop on its own in a hard fork, or if it restores a database backup.
    if !work.is_rollback() || !work.is_independent() {
        return false;
    }
    let part = RestartPart::from(work.progress.part);
    let is_after_stop = matches!(part, RestartPart::AskPeers | RestartPart::Start);
    let runs_other = probe.database.digest.is_some_and(|it| it != target);
    let is_wrong_process = runs_other && probe.database.installed == Some(target);
    // Repeat the stop only before this daemon has completed any effect. Otherwise a manager that always
    // starts another binary would cause endless stops. `changed_ms` is the daemon's start time until an
    // effect ends.
    let has_run_no_effect = Some(context.memory.changed_ms) == context.memory.started_ms;
    is_after_stop && is_wrong_process && has_run_no_effect
}

/// Stops the old process.
///
/// `DataEffect::Protect`, the data check before a stop, normally runs before the swap. If `must_stop_again` has
/// reset it, `protect_data` runs it here, and `retry_protection` handles a failed attempt.
fn stop(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
    target_digest: Digest,
) -> Flow {
    if work.restart.protection.is_none()
        && let Some(flow) = data_checks::retry_protection(context, work)
    {
        return flow;
    }
    if let Some(failure) = &work.progress.failure {
        return handle_stop_failure(context, work, failure);
    }
    if is_already_restarted(work, probe, target_digest) {
        // The restart happened before this daemon started. Do not stop the new process. `swapped` marks a
        // binary that is installed but has not been started, which no longer applies.
        context.ledger.binaries.swapped = false;
        return work::enter(context, Step::Verifying);
    }
    // Do not stop a healthy database until this daemon has caught up with the Raft log. The ledger may
    // have been restored from an old disk image, and describe work that ended long ago.
    if probe.database.healthy && !context.has_contact_since_start() {
        return Flow::Wait;
    }
    if let Some(flow) = drain::revert_if_recovered(context, work) {
        return flow;
    }
    if let Some(flow) = data_checks::protect_data(context, work) {
        return flow;
    }
    if let Some(process) = probe.process {
        context.update_work(|work| {
            work.restart.replaces.get_or_insert(process);
        });
    }
    // Stop even if no process is running. The supervisor may have started the old binary since
    // the probe, or may be about to.
    context.run_for_work(Effect::Stop {
        timeout: work.intent.deadlines.stop,
        stays_down: work.must_stay_down(),
    })
}

/// Whether the old process has been replaced by one that runs the target.
fn is_already_restarted(work: &Work, probe: &HealthProbe, target_digest: Digest) -> bool {
    let (Some(old), Some(current)) = (work.restart.replaces, probe.process) else {
        return false;
    };
    !old.is_same_process(&current) && probe.database.digest == Some(target_digest)
}

/// Handles the failure of the stop, or of the `Protect` that is repeated after `must_stop_again`.
///
/// The failure is ignored if the database is down anyway, unless `Protect` is still due. The target would
/// otherwise start unchecked on files that another binary has written.
fn handle_stop_failure(context: &mut StepContext, work: &Work, failure: &Failure) -> Flow {
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    let is_protect_due =
        work.intent.checked_policy().is_some() && work.restart.protection.is_none();
    if probe.is_down() && !is_protect_due {
        return context.next_part();
    }
    fail_restart(context, failure)
}

/// Asks the peers when they last saw the old process, or continues without baselines.
fn ask_for_baselines(context: &mut StepContext, work: &Work) -> Flow {
    // In a hard fork, all peers are down too. The leader waits until every node has stopped.
    if work.intent.hard_fork {
        reports::report(context, Report::Stopped);
        return skip_baselines(context);
    }
    // A rollback is verified by the node's own health, and a failed query must not delay the start.
    let is_rollback = matches!(work.intent.goal, Goal::Rollback { .. });
    if is_rollback || work.progress.failure.is_some() {
        return skip_baselines(context);
    }
    context.run_for_work(Effect::AskPeers {
        timeout: PEER_BASELINE_TIMEOUT,
    })
}

fn skip_baselines(context: &mut StepContext) -> Flow {
    context.update_work(|work| {
        work.peers.baselines.get_or_insert_default();
    });
    context.next_part()
}

/// Starts the new process, with retries. In a hard fork, it first waits for the start permit, which the
/// leader grants once all nodes have stopped. The two versions therefore never run together.
fn start(context: &mut StepContext, work: &Work, target_digest: Digest) -> Flow {
    let deadlines = &work.intent.deadlines;
    if let Some(failure) = &work.progress.failure {
        // The data checks forbid starting the target on these files, so no retry can succeed. After a
        // rollback, the host starts the stopped binary again.
        if failure.is_refusal {
            fallback::record_stopped_binary(context, work);
            return fail_restart(context, failure);
        }
        if work.progress.failed_attempts > deadlines.restart_retries {
            return fail_restart(context, failure);
        }
        return context.retry_after(START_RETRY_INTERVAL);
    }
    if work.intent.hard_fork {
        match permits::poll_permit(context, PermitKind::Start) {
            PermitStatus::Granted { .. } => {}
            PermitStatus::Waiting => return Flow::Wait,
            PermitStatus::Expired { reason } if !work.is_rollback() => {
                return failure::fail(context, Step::Restarting, Class::Unreachable, reason);
            }
            // A rollback starts without the permit, so that one unreachable host cannot keep the whole
            // cluster down.
            PermitStatus::Expired { .. } => {}
        }
    }
    context.run_for_work(planned_start(work, target_digest))
}

/// Builds the action that starts the work's target. An update uses the configured arguments and
/// environment, and a rollback uses those from before the plan. `steps_aside` removes the firewall
/// rules for a `last_attempt`.
pub(super) fn planned_start(work: &Work, target_digest: Digest) -> Effect {
    let deadlines = &work.intent.deadlines;
    Effect::Start {
        digest: target_digest,
        launch_config: if work.is_rollback() {
            LaunchConfig::Previous {
                plan: Some(work.intent.plan),
            }
        } else {
            LaunchConfig::Configured {
                plan: work.intent.plan,
            }
        },
        copy: work.data_copy(),
        restore: work.intent.backup_to_restore.clone().map(|backup| Restore {
            backup,
            timeout: deadlines.backup,
        }),
        steps_aside: work.restart.last_attempt.is_some(),
        timeout: deadlines.start,
    }
}

/// Builds the action that starts the binary `digest` outside the `Restarting` step. The host needs it to
/// clean up after work that has ended, and for a *recovery*, in which it restarts a failing database
/// without instructions from the leader.
///
/// This may be the first start of a binary that the work has installed. The action then also makes the
/// work's `data_copy`, without which the release could not be rolled back.
pub(super) fn unplanned_start(context: &StepContext, digest: Digest) -> Effect {
    let is_first_start = context.ledger.binaries.swapped;
    let copy = match context.work() {
        Some(work) if is_first_start && work.target_digest() == Some(digest) => work.data_copy(),
        _ => None,
    };
    Effect::Start {
        digest,
        launch_config: LaunchConfig::Previous { plan: None },
        copy,
        restore: None,
        // If a recovery is reinstalling an earlier binary, and a start of that binary has already failed,
        // the firewall rules may be the cause. `steps_aside` removes them for this start.
        steps_aside: context.ledger.is_restoring()
            && context.memory.recovery.stage == RestoreStage::FailedToStart,
        timeout: context.deadlines().start,
    }
}

fn fail_restart(context: &mut StepContext, failure: &Failure) -> Flow {
    let class = Class::LauncherActivationFailed;
    failure::fail_with_effect_error(context, Step::Restarting, class, failure)
}

impl Work {
    /// Whether the database must stay down between stop and start, for a hard fork or while data is
    /// copied or restored. The process manager would otherwise restart it immediately.
    pub(super) fn must_stay_down(&self) -> bool {
        let protection_needs_downtime = self
            .restart
            .protection
            .is_some_and(|protection| protection.stays_down);
        protection_needs_downtime
            || self.intent.hard_fork
            || self.data_copy().is_some()
            || self.intent.backup_to_restore.is_some()
    }
}
