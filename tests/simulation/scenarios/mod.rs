//! Scripted simulation scenarios, each with fixed faults and a known outcome. The seed affects only
//! details such as latencies and election results.
//!
//! A scenario runs a simulated cluster (a `World`) until it reaches the situation of interest. It
//! then either injects a fault and lets the simulation continue, or clones the cluster state and
//! applies commands to the clone directly. This file has the helpers for both styles.
//!
//! `world.oracle.state` is the committed cluster state, and `world.truth` records what really
//! happened on each host.

mod bad_release;
mod clocks;
mod crash_loop;
mod dead_host;
mod downgrades;
mod dropped_reports;
mod failed_rollback;
mod failing_statements;
mod half_installed;
mod isolated_rollback;
mod leader_change;
mod long_history;
mod notice_overflow;
mod outages;
mod plain_roll;
mod reboot_after_swap;
mod recovered_nodes;
mod release_slot;
mod retried_nodes;
mod rollback_progress;
mod rollback_while_down;
pub mod screens;
mod skipped_nodes;
mod stale_evidence;
mod unhealthy_after_completion;

use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{Command, Grant, Purpose};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::fleet::intent::Evidence;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::invariants::convergence;
use aegis_updates_testbed::simulation::world::World;

/// Enough simulated time for any plan in these scenarios to end, even if it runs into its
/// deadlines.
const PLAN_TIMEOUT_MS: u64 = 400_000;

/// Creates a simulated cluster and forms it. Its simulated operator starts the first plan when it
/// runs.
fn form_cluster(seed: u64, config: WorldConfig) -> World {
    // `true` stores the trace, for `diagnostics`.
    let mut world = World::new(seed, config, true);
    world.form();
    world
}

fn three_nodes(seed: u64) -> World {
    form_cluster(seed, fixed_config(3))
}

fn first_plan_status(world: &World) -> Option<&Status> {
    world
        .oracle
        .state
        .plans
        .values()
        .next()
        .map(|plan| &plan.status)
}

/// Runs the simulation until some node of the first plan is in `step`.
fn run_until_step(world: &mut World, step: Step) {
    let wanted = progress::Status::Updating { step: Some(step) };
    let reached = world.run_until(PLAN_TIMEOUT_MS, |world| {
        let plan = world.oracle.state.plans.values().next();
        plan.is_some_and(|plan| plan.nodes.values().any(|node| node.status == wanted))
    });
    assert!(reached, "no node reached {step}\n{}", diagnostics(world));
}

/// Runs the simulation until the first plan ends, and asserts its final status.
fn assert_plan_ends(world: &mut World, wanted: &Status) {
    let done = world.run_until(PLAN_TIMEOUT_MS, |world| {
        first_plan_status(world).is_some_and(Status::is_final)
    });
    assert!(done, "the plan did not end\n{}", diagnostics(world));
    assert_eq!(
        first_plan_status(world),
        Some(wanted),
        "{}",
        diagnostics(world)
    );
}

/// Returns how often each database has started, including its initial start before the plan.
fn start_counts(world: &World) -> Vec<usize> {
    let count = |number| {
        world
            .truth
            .hosts
            .get(&MemberId(number))
            .map_or(0, |history| history.starts.len())
    };
    (1..=world.members.len() as u64).map(count).collect()
}

/// Applies `command` to `state` as a proposal of the current leader.
fn apply_as_leader(state: &mut State, command: Command) -> Result<(), Refusal> {
    let member = state.head.term.leader.expect("there is a leader");
    apply_as(state, member, command)
}

/// Applies `command` to `state` as a proposal of `member`.
fn apply_as(state: &mut State, member: MemberId, command: Command) -> Result<(), Refusal> {
    apply_after_gap(state, 0, member, command)
}

/// Applies `command` as a proposal of `member`, appended `elapsed_ms` after the leader applied the
/// previous entry.
fn apply_after_gap(
    state: &mut State,
    elapsed_ms: u64,
    member: MemberId,
    command: Command,
) -> Result<(), Refusal> {
    let position = Position {
        // Beyond any index that a scenario's log reaches.
        index: 100_000,
        term: state.head.term.number,
        leader: state.head.term.leader.expect("there is a leader"),
    };
    let submission = Submission {
        elapsed_ms,
        run_ms: None,
        wall_ms: 0,
        actor: Principal::Member { member },
        reason: Some("a reason".to_owned()),
        request: None,
        command,
    };
    apply(state, position, &submission).result.map(|_| ())
}

/// Applies a rollback grant for `node`. `is_unhealthy` means that it is granted because the node is
/// unhealthy. `healthy` supplies the health sample of each node.
fn grant_rollback(
    state: &mut State,
    node: &NodeName,
    is_unhealthy: bool,
    healthy: impl Fn(&NodeName) -> bool,
) -> Result<(), Refusal> {
    let plan = state.active_plan().expect("a plan is active").clone();
    let evidence = state.nodes.keys().map(|name| Evidence {
        node: name.clone(),
        healthy: healthy(name),
        age_ms: 0,
    });
    let grant = Grant {
        plan: plan.id,
        revision: plan.revision,
        node: node.clone(),
        expected_generation: state.nodes[node].generation,
        purpose: Purpose::Rollback { is_unhealthy },
        evidence: evidence.collect(),
        others: None,
    };
    apply_as_leader(state, Command::Grant(grant))
}

/// Formats the end of the trace, the leader's waits and any violation, for failure messages.
fn diagnostics(world: &World) -> String {
    format!(
        "{}\n{}\n{:?}",
        world.trace.tail().join("\n"),
        convergence::waits(world),
        world.oracle.violation()
    )
}
