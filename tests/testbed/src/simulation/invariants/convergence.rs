//! Checks invariant I11 in the simulation: once faults stop, every plan ends or waits for an
//! operator within its deadlines, and no healthy node stays drained. A rollback must not reach its
//! deadline while all hosts are available.
//!
//! The rollback of an unhealthy node must also never wait for a slot. `Gate::Slot` is the safety
//! check that makes other nodes wait for one.

use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::state_machine::commands::{Command, Purpose};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;

use crate::simulation::oracle::Step;
use crate::simulation::world::World;
use crate::simulation::world::host::Process;
use crate::simulation::world::member::Member;

/// Describes a plan that is still running or a node that is still out of rotation. Returns `None`
/// if the cluster has converged.
pub fn describe_unconverged(world: &World) -> Option<String> {
    let running_plan = world
        .oracle
        .state
        .plans
        .values()
        .find_map(describe_running_plan);
    if running_plan.is_some() {
        return running_plan.map(|description| format!("{description}; {}", waits(world)));
    }
    world
        .members
        .iter()
        .filter(|member| !member.removed && member.has_power())
        .find_map(|member| describe_out_of_rotation(member, world.now))
}

/// Describes the plan if it has neither ended nor stopped to wait for an operator.
pub fn describe_running_plan(plan: &Plan) -> Option<String> {
    match plan.status {
        Status::InProgress | Status::RollingBack => Some(format!("{} is {}", plan.id, plan.status)),
        Status::Paused { .. } if plan.cancelling => Some(format!("{} is being cancelled", plan.id)),
        _ => None,
    }
}

/// Describes the host if its database is healthy but out of rotation without a valid reason.
pub fn describe_out_of_rotation(member: &Member, now_ms: u64) -> Option<String> {
    let host = &member.host;
    // In a hard fork, the old and the new release must not serve together. A node that failed after
    // it was allowed to restart (its commit point) may be the only one on its release, so it stays
    // out of rotation until an operator decides.
    let work = member.agent.disk.work.as_ref();
    let failed_in_hard_fork =
        work.is_some_and(|work| work.intent.hard_fork && work.past_commit_point);
    // The data rules check that the data is really missing, and R18 that the fence is needed.
    let lacks_data = !host.data.records.status().missing.is_empty()
        || host.data.listener.obstacle.is_some() && host.data.listener.cause.is_some();
    let out_of_rotation =
        (host.model.drained || !host.ready) && !failed_in_hard_fork && !lacks_data;
    // A flapping database gets no traffic until it has been healthy for a while.
    let flaps =
        host.model.running.as_ref().is_some_and(Process::flaps) || member.crash_restarts > 1;
    (out_of_rotation && host.is_healthy(now_ms) && !flaps).then(|| {
        format!(
            "{} is left drained={} ready={}",
            member.name, host.model.drained, host.ready
        )
    })
}

/// Returns whether a node that the plan skipped still holds a slot or is unhealthy.
pub fn has_unavailable_skipped_node(state: &State, plan: &Plan) -> bool {
    let is_skipped = |name| {
        let node = plan.nodes.get(name);
        node.is_some_and(|node| matches!(node.status, progress::Status::Skipped { .. }))
    };
    let unavailable = |node: &&Node| node.slot.is_some() || !node.database.healthy;
    let mut unavailable = state.nodes.values().filter(unavailable);
    unavailable.any(|node| is_skipped(&node.name))
}

/// Checks that a plan did not end at `rollback_deadline` while there were no faults and every host
/// was available.
pub fn check_rollback_deadline(detail: &str, all_hosts_available: bool) -> Result<(), String> {
    if all_hosts_available && detail.contains("rollback_deadline passed") {
        return Err(format!(
            "a rollback did not converge without faults: {detail}"
        ));
    }
    Ok(())
}

/// Checks that the state machine does not reject the rollback of an unhealthy node for lack of a
/// slot. Waiting for a slot could keep the node down indefinitely.
pub fn check_slot_rejection(step: &Step<'_>) -> Result<(), String> {
    let (Command::Grant(grant), Err(Refusal::GateShut { blocked })) = (step.command, step.result)
    else {
        return Ok(());
    };
    let is_unhealthy = grant.purpose == Purpose::Rollback { is_unhealthy: true };
    fail_if_slot_required(
        grant.node.as_str(),
        is_unhealthy && blocked.gate == Gate::Slot,
    )
}

/// Checks that the leader does not wait for a slot to roll back a node that it sees as unhealthy.
pub fn check_slot_waits(state: &State, view: &ClusterView, waits: &[Wait]) -> Result<(), String> {
    let code = format!("gate_{}", Gate::Slot);
    let rolling_back = state
        .active_plans()
        .filter(|plan| plan.status == Status::RollingBack);
    let rolling_back: Vec<_> = rolling_back.flat_map(|plan| plan.nodes.keys()).collect();
    for (name, host) in &view.hosts {
        let unhealthy = rolling_back.contains(&name) && host.fresh_health() == Some(false);
        let waits = waits
            .iter()
            .any(|wait| wait.code == code && wait.subject.as_deref() == Some(name.as_str()));
        fail_if_slot_required(name.as_str(), unhealthy && waits)?;
    }
    Ok(())
}

fn fail_if_slot_required(name: &str, is_required: bool) -> Result<(), String> {
    if is_required {
        return Err(format!(
            "{name} is unhealthy, but its rollback waits for a slot"
        ));
    }
    Ok(())
}

/// Formats what the leader was waiting for at its last decision, for failure messages.
pub fn waits(world: &World) -> String {
    let waits: Vec<String> = world
        .waits
        .iter()
        .map(|wait| format!("{} {:?}: {}", wait.code, wait.subject, wait.detail))
        .collect();
    format!("waits: {}", waits.join("; "))
}
