//! I23, as far as the log judges it: a command of somebody who may not give it is refused, what is refused changes
//! nothing, and no secret gets into state, facts or refusals. Which role a request needs is judged at the door, and logs
//! and metrics are no part of the pure floors: `tests/api` and the daemons' tests see to those.

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::state_machine::commands::Command;

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// What people of the simulation have in their URLs that nobody else may read.
pub const SECRET: &str = "hunter2";

/// Who alone may give a command.
pub enum Owner<'a> {
    Host(&'a NodeName),
    Leader,
}

/// Said here once more, so that a command that forgets it is caught.
pub const fn owner(command: &Command) -> Option<Owner<'_>> {
    Some(match command {
        Command::Observe(said) => Owner::Host(&said.node),
        Command::AcceptPermit(said) => Owner::Host(&said.node),
        Command::ApproveSnapshot(said) => Owner::Host(&said.node),
        Command::NoteBackup(said) => Owner::Host(&said.node),
        Command::Tick(_)
        | Command::Grant(_)
        | Command::RevertNode(_)
        | Command::FailHandoff(_)
        | Command::FailNode(_)
        | Command::GiveUpNode(_)
        | Command::NoteCutOff(_)
        | Command::LoseQuorum(_) => Owner::Leader,
        _ => return None,
    })
}

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    match step.result {
        Ok(_) => is_entitled(step, orders)?,
        Err(_) => changed_nothing(step)?,
    }
    keeps_secrets(step)
}

fn is_entitled(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let state = step.after;
    let may = match (step.actor, owner(step.command)) {
        (Principal::Member { member }, Some(Owner::Leader)) => {
            state.head.term.leader == Some(*member)
        }
        (Principal::Member { member }, Some(Owner::Host(name))) => {
            state.nodes.get(name).is_some_and(|of| of.member == *member)
        }
        (_, Some(_)) => false,
        (Principal::Token { id, .. }, None) => {
            orders.tokens.get(id).is_none_or(|of| !of.has_ended())
        }
        (_, None) => true,
    };
    match may {
        true => Ok(()),
        false => Err(format!("{} may not say that, and is obeyed", step.actor)),
    }
}

/// Time passes with any entry, and the silence before it may tell of a loss of quorum.
fn changed_nothing(step: &Step<'_>) -> Result<(), String> {
    let mut facts = step.facts.iter();
    let tells = facts.any(|one| matches!(one.fact, Fact::QuorumLost { .. } | Fact::Alarm { .. }));
    let Some(mut before) = step.before.filter(|_| !tells).cloned() else {
        return Ok(());
    };
    let head = &step.after.head;
    (before.head.clock, before.head.applied) = (head.clock, head.applied);
    match before == *step.after {
        true => Ok(()),
        false => Err("it is refused, and has changed the state".to_owned()),
    }
}

fn keeps_secrets(step: &Step<'_>) -> Result<(), String> {
    let told = || format!("{:?} {:?}", step.result, step.facts);
    let is_told = match step.command {
        // The state needs the hash. The journal is read by anybody.
        Command::CreateToken(token) => told().contains(&format!("{:?}", token.hash)),
        Command::CreatePlan(_) | Command::ChangeSettings(_) | Command::TrustRepository(_) => {
            format!("{:?}", step.command).contains(SECRET)
                && format!("{} {:?}", told(), step.after).contains(SECRET)
        }
        _ => false,
    };
    match is_told {
        true => Err(format!("its secret is kept or told: {}", told())),
        false => Ok(()),
    }
}
