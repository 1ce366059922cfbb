//! Checks, on each log entry of the simulation, the parts of invariant I23 (authorization and
//! secrecy) that the state machine enforces. A command from the wrong proposer is rejected, and a
//! rejected command changes nothing. No secret appears in the state, the journal or a rejection.
//!
//! Route roles, logs and metrics are outside the layers that the simulation runs. The API and
//! daemon tests cover them.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::NodeName;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// The password that simulated operators put in their URLs. It must never be stored or reported.
pub const SECRET: &str = "hunter2";

/// The only party that may propose a command.
pub enum AllowedProposer<'a> {
    Host(&'a NodeName),
    Leader,
}

/// Returns who may propose `command`, or `None` if it is not restricted to a host or the leader.
///
/// This deliberately duplicates the product's rule, so that a command that omits its restriction is
/// caught.
pub const fn allowed_proposer(command: &Command) -> Option<AllowedProposer<'_>> {
    Some(match command {
        Command::Observe(payload) => AllowedProposer::Host(&payload.node),
        Command::AcceptPermit(payload) => AllowedProposer::Host(&payload.node),
        Command::ApproveSnapshot(payload) => AllowedProposer::Host(&payload.node),
        Command::RecordBackup(payload) => AllowedProposer::Host(&payload.node),
        Command::Tick(_)
        | Command::Grant(_)
        | Command::RevertNode(_)
        | Command::RecordHandoffFailure(_)
        | Command::FailNode(_)
        | Command::HandleUnreachable(_)
        | Command::RecordUnreachable(_)
        | Command::RecordNoReturn(_)
        | Command::RecordQuorumLoss(_) => AllowedProposer::Leader,
        _ => return None,
    })
}

pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    match step.result {
        Ok(_) => check_proposer(step, history)?,
        Err(_) => check_unchanged(step)?,
    }
    check_no_leak(step)
}

/// Checks that the proposer of an accepted command was allowed to propose it.
fn check_proposer(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let state = step.after;
    let allowed = match (step.actor, allowed_proposer(step.command)) {
        (Principal::Member { member }, Some(AllowedProposer::Leader)) => {
            state.head.term.leader == Some(*member)
        }
        (Principal::Member { member }, Some(AllowedProposer::Host(name))) => state
            .nodes
            .get(name)
            .is_some_and(|entry| entry.member == *member),
        (_, Some(_)) => false,
        (Principal::Token { id, .. }, None) => history
            .tokens
            .get(id)
            .is_none_or(|entry| !entry.is_revoked()),
        (_, None) => true,
    };
    if allowed {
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
/// Entries that record a quorum loss, an alarm or a corrected clock are exempt, because any entry
/// can reveal those.
fn check_unchanged(step: &Step<'_>) -> Result<(), String> {
    let mut facts = step.facts.iter();
    let has_side_effects = facts.any(|record| {
        matches!(
            record.fact,
            Fact::QuorumLost { .. } | Fact::Alarm { .. } | Fact::ClockCorrected { .. }
        )
    });
    let Some(mut before) = step.before.filter(|_| !has_side_effects).cloned() else {
        return Ok(());
    };
    let head = &step.after.head;
    (before.head.clock, before.head.applied) = (head.clock, head.applied);
    before.head.clock_history.clone_from(&head.clock_history);
    if before == *step.after {
        Ok(())
    } else {
        Err("the command was rejected, but changed the state".to_owned())
    }
}

/// Checks that a token hash or a password in the command does not appear where it must not.
fn check_no_leak(step: &Step<'_>) -> Result<(), String> {
    let output = || format!("{:?} {:?}", step.result, step.facts);
    let is_leaked = match step.command {
        // The state must store the hash, but the journal is readable with any role.
        Command::CreateToken(token) => output().contains(&format!("{:?}", token.hash)),
        Command::CreatePlan(_) | Command::ChangeSettings(_) | Command::TrustRepository(_) => {
            format!("{:?}", step.command).contains(SECRET)
                && format!("{} {:?}", output(), step.after).contains(SECRET)
        }
        _ => false,
    };
    if is_leaked {
        Err(format!(
            "the command's secret was stored or reported: {}",
            output()
        ))
    } else {
        Ok(())
    }
}
