//! Simulation checks on commands that modify existing objects: plan edits, token rotations and node
//! labels.
//!
//! - A plan that has started keeps its release file.
//! - Only the newest secret of a token is valid.
//! - An unexpired token with an approval key can be rotated only by its own holder.
//! - A token whose secret a replaced administrator has seen is invalid.
//! - Labels match the accepted commands.

use aegis_updates_cluster::state_machine::commands::Command;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// Checks an accepted plan edit or token rotation. `history` must not include this entry yet.
pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let (state, actor) = (step.after, || step.actor_id());
    match (step.command, step.result) {
        (Command::EditPlan(edit), Ok(_)) => {
            let plan = &state.plans[&edit.plan];
            let digest = plan.release.as_ref().map(|release| release.sha256);
            let original_digest = history.release_digests.get(&plan.id);
            if plan.executed_wall_ms.is_some()
                && original_digest.is_some_and(|original_digest| Some(*original_digest) != digest)
            {
                Err(format!(
                    "the release file of {} was changed after the plan started",
                    plan.id
                ))
            } else {
                Ok(())
            }
        }
        (Command::RotateToken(rotate), Ok(_)) if rotate.id != actor() => {
            let now_ms = state.head.clock.wall_ms;
            let holder = history.tokens.get(&rotate.id);
            if holder.is_some_and(|token| token.key.is_some() && now_ms < token.until_wall_ms) {
                Err(format!(
                    "{} rotated the token of the approver {}",
                    actor(),
                    rotate.id
                ))
            } else {
                Ok(())
            }
        }
        _ => Ok(()),
    }
}

/// Checks that the tokens and labels in the state match the accepted commands. `history` must
/// include this entry.
pub fn check_matches_history(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    // An entry that wrote no journal event changed no token or label.
    if step.facts.is_empty() {
        return Ok(());
    }
    let now_ms = step.after.head.clock.wall_ms;
    for (id, holder) in &history.tokens {
        let token = step.after.tokens.get(id);
        let Some(token) = token.filter(|token| token.is_valid_at(now_ms)) else {
            continue;
        };
        if holder.hash.is_some_and(|hash| hash != token.hash) {
            return Err(format!("{id} still accepts an old secret"));
        }
        if holder.is_ousted {
            return Err(format!(
                "{id} is still valid, but {} knows its secret",
                holder.issued_by
            ));
        }
    }
    for node in step.after.nodes.values() {
        let expected = history.labels.get(&node.member).into_iter().flatten();
        if !expected.eq(&node.labels) {
            return Err(format!("{} has the labels {:?}", node.name, node.labels));
        }
    }
    Ok(())
}
