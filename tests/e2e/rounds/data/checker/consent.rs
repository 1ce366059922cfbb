//! Decides which consent counts, and checks that the operator was asked for no other.

use std::time::Duration;

use super::{Harm, Harms};
use crate::rounds::data::dataset::REPLICATED_WRITES;
use crate::rounds::data::history::History;
use crate::rounds::data::script::Script;
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;

/// Returns the commands that accepted a loss in the model, and whose plan restarted the node.
pub fn given<'a>(history: &'a History, node: usize, model: &str) -> Vec<&'a CommandRun> {
    let plans = history
        .commands
        .iter()
        .filter(|run| run.starts_plan() && !run.is_rejected());
    let counts = |run: &&CommandRun| {
        // A paused plan outlives its command.
        let later = plans
            .clone()
            .map(|next| next.started)
            .filter(|started| *started >= run.ended);
        let is_over = matches!(run.exit_code, 0 | 10..=12);
        let end = if is_over {
            run.ended
        } else {
            later.min().unwrap_or(Duration::MAX)
        };
        let nodes = [run.values_of("--nodes"), run.values_of("--accept-loss-on")].concat();
        run.accepted_models().contains(&model)
            && (nodes.is_empty() || nodes.contains(&name(node).as_str()))
            && history.has_restarted(node, run.started..end)
    };
    plans.clone().filter(counts).collect()
}

pub fn check(script: &Script, history: &History, harms: &mut Harms) {
    for refusal in &history.refusals {
        let (node, model, at) = (name(refusal.node), refusal.model, refusal.command_started);
        let example = format!("the command at {at:.1?} was refused because of {model} on {node}");
        if !refusal.is_confirmed {
            harms.report(Harm::NeedlessRefusal, example);
        } else if refusal.is_rollback
            && model == "documents"
            && !script.release.damages(model)
            && history.faults.is_empty()
            // Only the release can export its documents, and only a rehearsal converts them.
            && history.crash.is_none()
            && !history.commands.iter().any(CommandRun::skips_rehearsal)
        {
            harms.report(Harm::NotConverted, example);
        }
    }
    for run in history.commands.iter().filter(|run| run.exit_code == 0) {
        for model in run.accepted_models() {
            if !was_at_risk(history, model, run.started) {
                harms.report(
                    Harm::NeedlessConsent,
                    format!("`{}` lost no {model}", run.line),
                );
            }
        }
    }
}

fn was_at_risk(history: &History, model: &str, since: Duration) -> bool {
    let audits = history
        .audits
        .iter()
        .filter(|audit| audit.is_ready && audit.ended > since);
    audits
        .flat_map(|audit| audit.mismatches.keys())
        .any(|dataset| dataset.model() == model)
        || history
            .refusals
            .iter()
            .any(|refusal| refusal.model == model && refusal.is_confirmed)
        || (model == REPLICATED_WRITES && !history.faults.is_empty())
}
