//! Applies the journal rules in `crate::rules`, which all test suites share, to each log entry of
//! the simulation. Also checks that grants, permits and freed slots are journaled.
//!
//! A rule evaluates one fact against the `JournalState` before it. Other suites reconstruct that
//! from the journal. Here it is built from the state machine's own state, so a missing fact cannot
//! hide a violation.
//!
//! A grant is the leader's decision to disrupt a node, a slot is the node's right to be down, and a
//! permit is a short lease for one disruptive step.

use std::collections::BTreeMap;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{Command, Grant, Purpose};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress;

use crate::rules;
use crate::rules::journal_state::JournalState;
use crate::rules::{journal_state, min_available};
use crate::simulation::oracle::Step;

/// Returns the name and the description of the first rule that the entry violates. Entries whose
/// previous state was not captured are not checked.
pub fn check(step: &Step<'_>) -> Option<(&'static str, String)> {
    let before = to_journal_state(step.before?, step.command);
    let mut facts = step.facts.iter();
    facts
        .find_map(|record| rules::first_violation(&before, record.term, &record.fact))
        .or_else(|| Some(("I1", check_ordinary_rollback(step, &before).err()?)))
        .or_else(|| Some(("facts", check_fact_written(step).err()?)))
        .or_else(|| Some(("facts", check_freed_slots(step).err()?)))
}

/// Checks that a slot is only freed with a `SlotFreed` fact. A slot that is dropped silently lets a
/// second node go down while the first is unaccounted for.
fn check_freed_slots(step: &Step<'_>) -> Result<(), String> {
    let nodes_before = step
        .before
        .into_iter()
        .flat_map(|state| state.nodes.values());
    for node in nodes_before.filter(|node| node.slot.is_some()) {
        let holds_slot = |node_after: &Node| node_after.slot.is_some();
        let is_slot_freed = |fact: &Fact| matches!(fact, Fact::SlotFreed { node: freed_node, .. } if *freed_node == node.name);
        let keeps_slot = step.after.nodes.get(&node.name).is_none_or(holds_slot);
        if !keeps_slot && !step.facts.iter().any(|record| is_slot_freed(&record.fact)) {
            return Err(format!(
                "{} lost its slot without a SlotFreed fact",
                node.name
            ));
        }
    }
    Ok(())
}

/// Checks invariant I1 (enough databases stay available) for an ordinary rollback grant, one that
/// is not granted because the node is unhealthy. Unless the node already holds a slot, such a grant
/// needs enough other healthy databases, whatever the health of its own node.
///
/// The shared rule cannot check this, because the journal does not record why a rollback was
/// granted.
fn check_ordinary_rollback(step: &Step<'_>, before: &JournalState) -> Result<(), String> {
    let (Command::Grant(grant), Ok(_)) = (step.command, step.result) else {
        return Ok(());
    };
    let Grant {
        node,
        purpose,
        evidence,
        ..
    } = grant;
    let node_state = before.nodes.get(node);
    let holds_slot = node_state.is_some_and(|node| node.slot.is_some());
    if holds_slot
        || *purpose
            != (Purpose::Rollback {
                is_unhealthy: false,
            })
    {
        return Ok(());
    }
    min_available::check_min_available(before, node, evidence)
}

/// Checks that each accepted grant or permit writes its fact. Otherwise the shared rules would
/// never see it.
fn check_fact_written(step: &Step<'_>) -> Result<(), String> {
    let is_expected = |fact: &Fact| match step.command {
        Command::Grant(_) => matches!(fact, Fact::Granted { .. }),
        Command::AcceptPermit(_) => matches!(fact, Fact::Permitted { .. }),
        _ => true,
    };
    let needs_fact = matches!(step.command, Command::Grant(_) | Command::AcceptPermit(_));
    if needs_fact
        && step.result.is_ok()
        && !step.facts.iter().any(|record| is_expected(&record.fact))
    {
        return Err(format!(
            "{} was accepted, but is not in the journal",
            step.command.name()
        ));
    }
    Ok(())
}

/// Converts the state into the `JournalState` that the shared rules take.
///
/// Active plans share the strictest plan's `max_unavailable`. A node that already holds a slot may
/// have received it before that plan started, so its grant is checked against the most permissive
/// plan.
fn to_journal_state(state: &State, command: &Command) -> JournalState {
    let holds_slot = |grant: &Grant| {
        state
            .nodes
            .get(&grant.node)
            .is_some_and(|node| node.slot.is_some())
    };
    let budget = |plan: &&Plan| plan.strategy.max_unavailable;
    let plan = match command {
        Command::Grant(grant) if holds_slot(grant) => state.active_plans().max_by_key(budget),
        _ => state.active_plans().min_by_key(budget),
    };
    let overrides_outsiders = |plan: &&Plan| plan.overridden.contains(&Gate::Outsiders);
    let term = &state.head.term;
    let plan_membership_of = |node: &Node| {
        let plan = state.active_plan_of(&node.name)?;
        let progress = plan.nodes.get(&node.name)?;
        let is_skipped = matches!(progress.status, progress::Status::Skipped { .. });
        Some((plan.id, is_skipped))
    };
    let nodes = state.nodes.iter().map(|(name, node)| {
        let journal_node = journal_state::Node {
            plan_membership: plan_membership_of(node),
            ..to_journal_node(node)
        };
        (name.clone(), journal_node)
    });
    JournalState {
        strategy: plan.map(|plan| plan.strategy.clone()).unwrap_or_default(),
        nodes: nodes.collect(),
        handoff_failed_in: term.handoff_failed.then_some(term.number),
        voters: Some(state.head.membership.voters.len()),
        outsiders_overridden: state
            .active_plans()
            .filter(overrides_outsiders)
            .map(|plan| plan.id)
            .collect(),
        // Quarantined releases are left out, because `permits` checks them by digest.
        ..JournalState::default()
    }
}

/// Converts one node for the shared rules. The caller fills in its plan.
fn to_journal_node(node: &Node) -> journal_state::Node {
    // Find the newest attempt of each kind of permit for the node's current instruction
    // (generation).
    let mut attempts = BTreeMap::new();
    for open in node
        .open_permits
        .iter()
        .filter(|open| open.generation == node.generation)
    {
        let newest = attempts.entry(open.kind).or_insert(open.attempt);
        *newest = open.attempt.max(*newest);
    }
    let granted = node.intent.as_ref().and_then(|intent| {
        let granted = intent.grant.as_ref()?;
        Some((intent.generation, granted.term))
    });
    journal_state::Node {
        member: Some(node.member),
        slot: node.slot.as_ref().map(|slot| slot.was_healthy),
        plan_membership: None,
        newest_generation: node.generation,
        has_result: node.result.is_some(),
        granted,
        attempts,
    }
}
