//! The `Swapping` and `Restarting` steps: obtain the restart permit, rename the new binary into
//! place, stop the old process and start the new one.
//!
//! - The *work* is the host's current update or rollback, and its *target* is the binary that it
//!   installs. Each step consists of *parts*, and the ledger records the current part.
//! - A *permit* is a short lease from the leader, which grants it only if its safety checks pass.
//! - The rename under the restart permit is the *commit point*. Before it, the work can *revert*: the
//!   node returns to rotation unchanged. After it, the work runs to its reported result or is rolled
//!   back.
//! - The *prepared file* is the copy of the target that waits beside the install path for the rename.
//! - A peer's *baseline* is the time at which it last saw the old process. The later `Rejoining` step
//!   waits until the peers have seen the node after that time.
//! - In a *hard fork*, all nodes stop before any starts.
//! - The *data checks* run `DataEffect::Protect` before the stop. It shuts clients out with firewall rules,
//!   counts the records, and decides whether the target may start on the data.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::action::{DataCopy, Effect, LaunchConfig, Restore};
use super::context::{Flow, StepContext};
use super::data_checks::Protection;
use super::fence::LastAttempt;
use super::input::{Failure, HealthProbe, Process};
use super::ledger::Work;
use super::part::{Part, Progress, RestartPart, SwapPart};
use super::permits::PermitStatus;
use super::restore::RestoreStage;
use super::{data_checks, drain, failure, fallback, permits, reports, revert, work};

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
    // Verify the prepared file, unless that is done or the binary is already installed.
    if part == SwapPart::VerifyFile {
        let installed = probe.database.installed == Some(target_digest);
        if installed || context.memory.verified_binary == Some(target_digest) {
            return context.next_part();
        }
        // Drop any permit request, because its lease could expire while the file is read.
        context.update_work(|work| work.permit_attempt = None);
        return drain::prepare(context, work, target_digest);
    }
    // Wait until the load balancers have noticed the drain, or the stop could fail client requests. The
    // drain normally waits for that, but not if the daemon crashed meanwhile, or if the database was
    // down then and has come back.
    let grace = BalancerWait::DrainGrace;
    if !probe.is_down()
        && !context.balancers_follow(work, context.ledger.rotation.unready_since_ms, grace)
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
            commit_swap(context, work, target_digest, not_after_ms)
        }
    }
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

/// Passes the commit point: records the swap in the ledger, and then renames the file before the permit
/// expires at `not_after_ms`.
///
/// Three last checks come first:
///
/// - If the work rolls back an unhealthy node that has since recovered, it reverts.
/// - If the database's peers do not accept a version as old as the target's, the work fails.
/// - If the database has become the primary of its peers since the drain, the work reverts.
fn commit_swap(
    context: &mut StepContext,
    work: &Work,
    target_digest: Digest,
    not_after_ms: u64,
) -> Flow {
    if let Some(flow) = drain::revert_if_recovered(context, work) {
        return flow;
    }
    if let Some(target) = work.intent.goal.target_binary()
        && let Some(flow) = fallback::refuse_old_version(context, work, Step::Swapping, target)
    {
        return flow;
    }
    if let Some(flow) = drain::revert_if_leading(context, work) {
        return flow;
    }
    let observed = context.memory.probe.as_ref().map(|probe| &probe.database);
    let installed = observed.and_then(|observed| observed.installed);
    let previous_digest = work
        .restart
        .previous_binary
        .or(observed.and_then(|observed| observed.digest))
        .or(installed);
    context.update_work(|work| {
        work.past_commit_point = true;
        work.restart.previous_binary = previous_digest;
    });
    if work.intent.backup_to_restore.is_some() {
        context.ledger.binaries.awaiting_restore = Some(target_digest);
    }
    // The binary is already in place, so there is nothing to rename.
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

/// Runs the `Restarting` step: stops the old process, asks the peers for their baselines, and starts
/// the new process.
pub(super) fn drive_restarting(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Flow {
    let goal = &work.intent.goal;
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
        // All peers are down too, so there is no baseline. Tell the leader that this node has
        // stopped.
        RestartPart::AskPeers if work.intent.hard_fork => {
            reports::report(context, Report::Stopped);
            context.update_work(|work| {
                work.peers.baselines.get_or_insert_default();
            });
            context.next_part()
        }
        // A rollback is verified by the node's own health and needs no baseline. A failed query
        // does not delay the start either.
        RestartPart::AskPeers
            if matches!(goal, Goal::Rollback { .. }) || work.progress.failure.is_some() =>
        {
            context.update_work(|work| {
                work.peers.baselines.get_or_insert_default();
            });
            context.next_part()
        }
        RestartPart::AskPeers => context.run_for_work(Effect::AskPeers {
            timeout: PEER_BASELINE_TIMEOUT,
        }),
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
    let part = RestartPart::from(work.progress.part);
    let is_after_stop = matches!(part, RestartPart::AskPeers | RestartPart::Start);
    // Repeat the stop only right after the daemon has started, before it has completed any action
    // (`changed_ms` is when the last one ended). Otherwise a manager that always starts another binary
    // would cause endless stops.
    let has_run_no_effect = Some(context.memory.changed_ms) == context.memory.started_ms;
    let runs_other = probe.database.digest.is_some_and(|it| it != target);
    let is_installed = probe.database.installed == Some(target);
    // `is_independent` is false in a hard fork, and if a database backup is restored. In those cases the
    // host may not repeat a restart on its own.
    let is_own_rollback = work.is_rollback() && work.is_independent();
    is_own_rollback && is_after_stop && has_run_no_effect && is_installed && runs_other
}

/// Stops the old process, after running `DataEffect::Protect` if that is still due. A failed stop is
/// ignored if the database is down anyway.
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
        // The failed action is either the stop or, after `must_stop_again`, the repeated `Protect`.
        // Continue only if `Protect` has succeeded or the data checks are disabled. Otherwise the target
        // would start unchecked on files that another binary has written.
        let is_decided =
            work.restart.protection.is_some() || work.intent.checked_policy().is_none();
        return match context.fresh_probe() {
            None => Flow::Wait,
            Some(probe) if probe.is_down() && is_decided => context.next_part(),
            Some(_) => fail_restart(context, failure),
        };
    }
    let is_replacement = |process| {
        work.restart
            .replaces
            .is_some_and(|old| !old.is_same_process(&process))
    };
    if probe.process.is_some_and(is_replacement) && probe.database.digest == Some(target_digest) {
        // The restart happened before this daemon started. Do not stop the new process.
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
    // The data checks normally run before the swap. They are due here only after `must_stop_again` has
    // reset them.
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

/// Builds the action that starts the binary `digest` outside the `Restarting` step. The host needs it to
/// clean up after work that has ended, and for a *recovery*, in which it restarts a failing database
/// without instructions from the leader.
///
/// This may be the first start of a binary that the work has installed. The action then also makes the
/// work's `data_copy`, without which the release could not be rolled back.
pub(super) fn unplanned_start(context: &StepContext, digest: Digest) -> Effect {
    let is_first_start =
        |work: &&Work| context.ledger.binaries.swapped && work.target_digest() == Some(digest);
    let unstarted_work = context.work().filter(is_first_start);
    Effect::Start {
        digest,
        launch_config: LaunchConfig::Previous { plan: None },
        copy: unstarted_work.and_then(Work::data_copy),
        restore: None,
        // If a recovery is reinstalling an earlier binary, and a start of that binary has already failed,
        // the firewall rules may be the cause. `steps_aside` removes them for this start.
        steps_aside: context.ledger.is_restoring()
            && context.memory.recovery.stage == RestoreStage::FailedToStart,
        timeout: revert::deadlines(context).start,
    }
}

/// Starts the new process, with retries. In a hard fork, it first waits for the start permit, which the
/// leader grants once all nodes have stopped. The two versions therefore never run together.
fn start(context: &mut StepContext, work: &Work, target_digest: Digest) -> Flow {
    let deadlines = &work.intent.deadlines;
    if let Some(failure) = &work.progress.failure {
        // A refusal means that the data checks forbid starting the target on these files, so no retry can
        // succeed. In a rollback, record the stopped binary as `working_binary`, so that the host starts it
        // again.
        if failure.is_refusal {
            fallback::record_stopped_binary(context, work);
        }
        if failure.is_refusal || work.progress.failed_attempts > deadlines.restart_retries {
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

fn fail_restart(context: &mut StepContext, failure: &Failure) -> Flow {
    let class = Class::LauncherActivationFailed;
    failure::fail_with_effect_error(context, Step::Restarting, class, failure)
}

impl Work {
    /// Whether the work is a rollback, either within its plan or of a plan that has ended.
    pub const fn is_rollback(&self) -> bool {
        matches!(
            self.intent.goal,
            Goal::Rollback { .. }
                | Goal::Update {
                    is_rollback_plan: true,
                    ..
                }
        )
    }

    /// Returns the hooks to run. A rollback runs none, so that a broken hook cannot block it.
    pub fn hooks(&self) -> Vec<HookName> {
        if self.is_rollback() {
            Vec::new()
        } else {
            self.intent.hooks.clone()
        }
    }

    /// Whether the database must stay down between stop and start, for a hard fork or while data is
    /// copied or restored. The process manager would otherwise restart it immediately.
    fn must_stay_down(&self) -> bool {
        let protection_needs_downtime = self
            .restart
            .protection
            .is_some_and(|protection| protection.stays_down);
        protection_needs_downtime
            || self.intent.hard_fork
            || self.data_copy().is_some()
            || self.intent.backup_to_restore.is_some()
    }

    /// Returns the copy of the data directory that `roll --back-up-data` makes before the start, or
    /// `None` if the plan does not ask for one.
    ///
    /// The copy is labeled with the binary whose data it holds, and a rollback to that binary restores it.
    /// The label must not be the update's target, or a later return to the target would restore the old
    /// data and discard all writes since.
    pub fn data_copy(&self) -> Option<DataCopy> {
        let Goal::Update {
            target,
            rollback_target,
            back_up_data: true,
            ..
        } = &self.intent.goal
        else {
            return None;
        };
        // Use the rollback target. If that is the same binary as the update's target, use the
        // binary that ran before.
        let mut owners = [rollback_target.digest]
            .into_iter()
            .chain(self.restart.previous_binary);
        Some(DataCopy {
            binary: owners.find(|owner| *owner != target.digest)?,
            plan: self.intent.plan,
            timeout: self.intent.deadlines.backup,
        })
    }
}
