//! The parts of I23 that the state machine enforces: a command from the wrong proposer is rejected,
//! a rejected command changes nothing, and no secret appears in the state, the journal or a
//! rejection.
//!
//! Route roles, logs and metrics are outside the layers that the simulation runs. The API and
//! daemon tests cover them.

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::state_machine::commands::Command;

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// The password that simulated operators put in their URLs. It must never be stored or reported.
pub const SECRET: &str = "hunter2";

/// The only party that may propose a command.
pub enum Owner<'a> {
    Host(&'a NodeName),
    Leader,
}

/// Returns who may propose `command`, or `None` if it is not restricted to a host or the leader.
///
/// This deliberately duplicates the product's rule, so that a command that omits its restriction is
/// caught.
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

/// Checks that the proposer of an accepted command was allowed to propose it.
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
    if may {
        Ok(())
    } else {
        Err(format!(
            "{} may not propose this command, but it was accepted",
            step.actor
        ))
    }
}

/// Checks that a rejected command changed only the clocks and the applied index.
///
/// Entries that record a quorum loss or an alarm are exempt, because the time that passed before
/// any entry can reveal a quorum loss.
fn changed_nothing(step: &Step<'_>) -> Result<(), String> {
    let mut facts = step.facts.iter();
    let tells = facts.any(|one| matches!(one.fact, Fact::QuorumLost { .. } | Fact::Alarm { .. }));
    let Some(mut before) = step.before.filter(|_| !tells).cloned() else {
        return Ok(());
    };
    let head = &step.after.head;
    (before.head.clock, before.head.applied) = (head.clock, head.applied);
    if before == *step.after {
        Ok(())
    } else {
        Err("the command was rejected, but changed the state".to_owned())
    }
}

fn keeps_secrets(step: &Step<'_>) -> Result<(), String> {
    let told = || format!("{:?} {:?}", step.result, step.facts);
    let is_told = match step.command {
        // The state must store the hash, but the journal is readable with any role.
        Command::CreateToken(token) => told().contains(&format!("{:?}", token.hash)),
        Command::CreatePlan(_) | Command::ChangeSettings(_) | Command::TrustRepository(_) => {
            format!("{:?}", step.command).contains(SECRET)
                && format!("{} {:?}", told(), step.after).contains(SECRET)
        }
        _ => false,
    };
    if is_told {
        Err(format!(
            "the command's secret was stored or reported: {}",
            told()
        ))
    } else {
        Ok(())
    }
}
