//! Checks invariant I22: no permit is accepted without a quorum. A leader change, a clock jump or
//! an outage within the grace period causes no rollback, failure or repeated step.
//!
//! The cluster measures time with two replicated clocks. Run time (`run_ms`) drives deadlines and
//! barely advances without a quorum. Wall time follows the clocks of a majority of the voters.
//! These checks compare the cluster's decisions with the true time of the simulation.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{Command, FailNode};
use aegis_updates_model::base::limits::{QUORUM_ACK_AGE_MAX, RECONNECT_GRACE, TICK_INTERVAL};

use crate::simulation::oracle::Step;

/// The tolerance for clock differences between the append and the commit of an entry.
const SLACK_MS: u64 = 100;

/// Checks that a leader that appends a permit was recently acknowledged by a majority. `age_ms` is
/// the age of that acknowledgement.
pub fn check_quorum_ack_age(age_ms: u64) -> Result<(), String> {
    if age_ms <= QUORUM_ACK_AGE_MAX.0 {
        return Ok(());
    }
    Err(format!(
        "a permit was appended {age_ms} ms after the last acknowledgement by a majority"
    ))
}

/// Checks that each quorum loss or missed deadline in the entry really happened, and that neither
/// replicated clock runs ahead.
pub fn check(step: &Step<'_>) -> Result<(), String> {
    for record in step.facts {
        match &record.fact {
            // A cause that mentions the voters is a loss of the Raft quorum, not of the databases.
            Fact::QuorumLost { cause, .. } if cause.contains("voters") => check_quorum_loss(step)?,
            // A plan may hit its progress deadline only after that much true time without progress.
            // If it is then cancelled, it keeps that reason.
            Fact::PlanStatus {
                plan,
                to,
                detail: Some(detail),
                ..
            } if detail.contains("progress_deadline") && to != "Cancelled" => {
                let (since_ms, _) = step
                    .times
                    .plan_progressed
                    .get(plan)
                    .copied()
                    .unwrap_or_default();
                let deadline_ms = step
                    .after
                    .plans
                    .get(plan)
                    .map_or(0, |plan| plan.strategy.progress_deadline.0);
                // If the progress time is the current time, this entry reset it by pausing the
                // plan.
                if since_ms != step.now_ms && step.now_ms - since_ms + SLACK_MS < deadline_ms {
                    return Err(format!(
                        "progress_deadline after {} ms",
                        step.now_ms - since_ms
                    ));
                }
            }
            _ => {}
        }
    }
    check_host_timeout(step)?;
    check_wall_time(step.after.head.clock.wall_ms, step.times.wall_bound_ms)?;
    check_run_time(step)
}

/// Checks a reported loss of the voters' quorum: the true time without a commit, or without a
/// quorum, must exceed the grace period.
fn check_quorum_loss(step: &Step<'_>) -> Result<(), String> {
    let grace = step
        .after
        .head
        .cluster
        .as_ref()
        .map_or(0, |cluster| cluster.settings.quorum_loss_grace_ms);
    let idle_ms = step.now_ms - step.times.appended_ms;
    let times = step.times;
    // The leader appends ticks, periodic entries that advance the clocks. It counts a tick that was
    // appended late and then committed slowly as one outage, even if another entry was committed in
    // between.
    let late_and_slow = times.commit_gap.0 + times.tick_ms() + TICK_INTERVAL.0;
    let outages_ms = [idle_ms, late_and_slow, times.gap_ms, times.commit_gap.0];
    if outages_ms
        .into_iter()
        .any(|outage_ms| outage_ms + SLACK_MS > grace)
    {
        return Ok(());
    }
    let [_, late_and_slow, gap, commit_gap_ms] = outages_ms;
    Err(format!(
        "quorum reported lost {idle_ms} ms after the newest entry, with a grace period of {grace} ms; \
         late and slow tick {late_and_slow} ms, no quorum for {gap} ms, no commit for {commit_gap_ms} ms"
    ))
}

/// Checks that a host that is failed for a timeout had at least `RECONNECT_GRACE` to respond.
fn check_host_timeout(step: &Step<'_>) -> Result<(), String> {
    let (
        Command::FailNode(FailNode {
            plan, node, detail, ..
        }),
        Ok(_),
    ) = (step.command, step.result)
    else {
        return Ok(());
    };
    let Some((since_ms, _)) = step.times.node_status_since.get(&(*plan, node.clone())) else {
        return Ok(());
    };
    let waited_ms = step.appended_ms.saturating_sub(*since_ms);
    // Skip failures that are not timeouts, and nodes whose status changed after the append.
    if !detail.contains(" took longer than ")
        || *since_ms >= step.appended_ms
        || waited_ms + SLACK_MS >= RECONNECT_GRACE.0
    {
        return Ok(());
    }
    Err(format!(
        "{node} was failed for a timeout after only {waited_ms} ms"
    ))
}

/// Checks that the replicated wall time is not ahead of `bound_ms`, the latest time that the clocks
/// of a majority have reached.
pub fn check_wall_time(wall_ms: u64, bound_ms: u64) -> Result<(), String> {
    if wall_ms <= bound_ms {
        return Ok(());
    }
    Err(format!(
        "the wall time is {} ms ahead of any majority's clocks",
        wall_ms - bound_ms
    ))
}

/// Checks that the replicated run time is not ahead of the true time, even after wall clocks have
/// jumped.
fn check_run_time(step: &Step<'_>) -> Result<(), String> {
    let run_ms = step.after.head.clock.run_ms;
    if run_ms <= step.now_ms + SLACK_MS {
        return Ok(());
    }
    Err(format!(
        "run time {run_ms} ms is ahead of real time {} ms",
        step.now_ms
    ))
}
