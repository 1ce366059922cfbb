//! Checks invariant I10 in the simulation: a plan's final status is accurate. `Completed` requires
//! that every node last reported the plan's version, and `RolledBack` that no node remains on the
//! new binary. A node must also roll back to its rollback target, the binary that it ran before the
//! plan.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::observation::{Notice, Observation, Report};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_node::host_machine::Ledger;

use crate::rules::plan_outcome::check_plan_outcome;
use crate::simulation::oracle::Step;
use crate::simulation::world::World;

/// Checks the entry's plan status changes and rollbacks against the cluster state.
pub fn check_state(step: &Step<'_>) -> Result<(), String> {
    for record in step.facts {
        check_rollback_target(step, &record.fact)?;
        if let Fact::PlanStatus { plan, .. } = &record.fact
            && let Some(plan) = step.after.plans.get(plan)
        {
            check_plan_outcome(step.after, plan)?;
        }
    }
    Ok(())
}

/// Checks that a node rolls back to the target that it had reported when this plan first allowed it
/// to drain, however often it was retried since.
fn check_rollback_target(step: &Step<'_>, fact: &Fact) -> Result<(), String> {
    // Check both when the leader orders the rollback (`Granted`) and when the rollback ends.
    let (plan, name, action, actual_target) = match fact {
        Fact::Granted {
            plan, node, goal, ..
        } if goal == "rollback" => {
            let intent = step
                .after
                .nodes
                .get(node)
                .and_then(|node| node.intent.as_ref());
            let granted_binary = intent.and_then(|intent| intent.goal.target_binary());
            (
                plan,
                node,
                "is granted to roll",
                granted_binary.map(|binary| binary.digest),
            )
        }
        Fact::NodeStatus { plan, node, to, .. } if to == "RolledBack" => {
            let running_digest = step.after.nodes.get(node).map(|node| node.database.digest);
            (plan, node, "rolled", running_digest.flatten())
        }
        _ => return Ok(()),
    };
    // A separate rollback plan restores the previous binary of another plan.
    let is_rollback = |plan: &Plan| plan.kind == Kind::Rollback;
    if step.after.plans.get(plan).is_some_and(is_rollback) {
        return Ok(());
    }
    let expected_target = step.times.rollback_targets.get(&(*plan, name.clone()));
    if expected_target.is_none() || expected_target == actual_target.as_ref() {
        return Ok(());
    }
    let short = |digest: Option<&Digest>| digest.map(Digest::short);
    Err(format!(
        "{name} {action} back to {:?}, but previously ran {:?}",
        short(actual_target.as_ref()),
        short(expected_target)
    ))
}

/// Checks a plan that has just ended against what the simulated hosts really run. Reports a
/// violation to the oracle, which collects the simulation's failures.
pub fn check_hosts(world: &mut World, ended: PlanId) {
    let violation = world.oracle.state.plans.get(&ended).and_then(|plan| {
        plan.nodes.keys().find_map(|name| {
            let member = world
                .members
                .iter()
                .find(|member| member.name == *name && !member.removed)?;
            if has_unreported_recovery(&member.agent.disk) {
                return None;
            }
            let process = member.host.model.running.as_ref();
            let target = plan.target_of(name)?;
            let host_binary = HostBinary {
                installed: Some(member.host.model.installed),
                reported_version: process.map(super::super::world::host::Process::reported_version),
            };
            check_node(
                plan,
                name.as_str(),
                &host_binary,
                target.digest,
                &target.version,
            )
            .err()
        })
    });
    if let Some(detail) = violation {
        world.oracle.record_violation("I10", detail);
    }
}

/// Returns whether the host's ledger shows an action that it took without a quorum and has not
/// reported yet. The plan's status cannot reflect such an action.
fn has_unreported_recovery(ledger: &Ledger) -> bool {
    let is_recovery_report = |observation: &Observation| {
        matches!(
            observation.report,
            Report::Noticed(Notice::ActedIsolated { .. })
        )
    };
    ledger.recovery.is_some() || ledger.outbox.iter().any(is_recovery_report)
}

/// The true state of a model host: the installed binary and the version that its running database
/// reports.
pub struct HostBinary {
    pub installed: Option<Digest>,
    pub reported_version: Option<String>,
}

/// Checks that a node of a `Completed` plan has the target binary installed, and reports the target
/// version if it is running.
pub fn check_node(
    plan: &Plan,
    name: &str,
    host_binary: &HostBinary,
    digest: Digest,
    version: &str,
) -> Result<(), String> {
    if plan.status != Status::Completed {
        return Ok(());
    }
    if host_binary.installed != Some(digest) {
        return Err(format!(
            "{} is Completed, {name} has {:?} installed",
            plan.id, host_binary.installed
        ));
    }
    if host_binary
        .reported_version
        .as_ref()
        .is_some_and(|reported| reported != version)
    {
        return Err(format!(
            "{} is Completed at {version}, but {name} reports {:?}",
            plan.id, host_binary.reported_version
        ));
    }
    Ok(())
}
