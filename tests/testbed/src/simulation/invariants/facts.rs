//! The invariants that every net asks of its journal, here with how the cluster stood by the state itself: a fact that
//! the machine forgot to write cannot hide anything.

use std::collections::BTreeMap;

use aegis_updates_core::fleet::node::Node;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::plans::progress;
use aegis_updates_core::state_machine::commands::{Command, Grant, Purpose};
use aegis_updates_core::state_machine::state::State;

use crate::rules;
use crate::rules::standing::Standing;
use crate::rules::{i01, standing};
use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>) -> Option<(&'static str, String)> {
    let before = standing(step.before?, step.command);
    let mut facts = step.facts.iter();
    facts
        .find_map(|record| rules::broken(&before, record.term, &record.fact))
        .or_else(|| Some(("I1", unmarked(step, &before).err()?)))
        .or_else(|| Some(("facts", is_written(step).err()?)))
        .or_else(|| Some(("facts", slots_are_freed(step).err()?)))
}

/// The right to be down ends by a fact that says how, or another node goes down beside one that nobody heard.
fn slots_are_freed(step: &Step<'_>) -> Result<(), String> {
    let held = step
        .before
        .into_iter()
        .flat_map(|state| state.nodes.values());
    for node in held.filter(|node| node.slot.is_some()) {
        let holds = |now: &Node| now.slot.is_some();
        let told =
            |fact: &Fact| matches!(fact, Fact::SlotFreed { node: of, .. } if *of == node.name);
        let stays = step.after.nodes.get(&node.name).is_none_or(holds);
        if !stays && !step.facts.iter().any(|record| told(&record.fact)) {
            return Err(format!("{} lost its slot, and no fact says how", node.name));
        }
    }
    Ok(())
}

/// No fact says whether a rollback was marked. One that was not asks for enough healthy others, however its own node is.
fn unmarked(step: &Step<'_>, before: &Standing) -> Result<(), String> {
    let (Command::Grant(grant), Ok(_)) = (step.command, step.result) else {
        return Ok(());
    };
    let Grant {
        node,
        purpose,
        evidence,
        ..
    } = grant;
    let stood = before.nodes.get(node);
    let holds = stood.is_some_and(|node| node.slot.is_some());
    if holds || *purpose != (Purpose::Rollback { marked: false }) {
        return Ok(());
    }
    i01::enough_stay(before, node, evidence)
}

/// What is accepted and never written is judged by nobody.
fn is_written(step: &Step<'_>) -> Result<(), String> {
    let says = |fact: &Fact| match step.command {
        Command::Grant(_) => matches!(fact, Fact::Granted { .. }),
        Command::AcceptPermit(_) => matches!(fact, Fact::Permitted { .. }),
        _ => true,
    };
    let must = matches!(step.command, Command::Grant(_) | Command::AcceptPermit(_));
    if must && step.result.is_ok() && !step.facts.iter().any(|record| says(&record.fact)) {
        return Err(format!(
            "{} was accepted, and no fact says so",
            step.command.name()
        ));
    }
    Ok(())
}

/// Live plans have one budget, the strictest one's. A node that holds a slot may have got it before that plan began.
fn standing(state: &State, command: &Command) -> Standing {
    let holds = |grant: &Grant| {
        state
            .nodes
            .get(&grant.node)
            .is_some_and(|node| node.slot.is_some())
    };
    let budget = |plan: &&Plan| plan.strategy.max_unavailable;
    let plan = match command {
        Command::Grant(grant) if holds(grant) => state.live_plans().max_by_key(budget),
        _ => state.live_plans().min_by_key(budget),
    };
    let passes = |plan: &&Plan| plan.overridden.contains(&Gate::Outsiders);
    let term = &state.head.term;
    let part = |node: &Node| {
        let plan = state.live_plan_of(&node.name)?;
        let progress = plan.nodes.get(&node.name)?;
        let is_skipped = matches!(progress.status, progress::Status::Skipped { .. });
        Some((plan.id, is_skipped))
    };
    let nodes = state.nodes.iter().map(|(name, node)| {
        let stood = standing::Node {
            part: part(node),
            ..stood(node)
        };
        (name.clone(), stood)
    });
    Standing {
        strategy: plan.map(|plan| plan.strategy.clone()).unwrap_or_default(),
        nodes: nodes.collect(),
        handoff_failed_in: term.handoff_failed.then_some(term.number),
        voters: Some(state.head.membership.voters.len()),
        past_outsiders: state
            .live_plans()
            .filter(passes)
            .map(|plan| plan.id)
            .collect(),
        // By the digest, another rule judges that.
        ..Standing::default()
    }
}

fn stood(node: &Node) -> standing::Node {
    let mut attempts = BTreeMap::new();
    for open in node
        .open
        .iter()
        .filter(|open| open.generation == node.generation)
    {
        let newest = attempts.entry(open.kind).or_insert(open.attempt);
        *newest = open.attempt.max(*newest);
    }
    let granted = node.intent.as_ref().and_then(|intent| {
        let granted = intent.granted.as_ref()?;
        Some((intent.generation, granted.term))
    });
    standing::Node {
        member: Some(node.member),
        slot: node.slot.as_ref().map(|slot| slot.was_healthy),
        part: None,
        newest: node.generation,
        answered: node.answered.is_some(),
        granted,
        attempts,
    }
}
