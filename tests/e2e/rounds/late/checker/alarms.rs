//! Checks that each reported loss has happened, or is a possible loss that R31 allows.

use std::collections::BTreeSet;

use super::{Harm, Harms};
use crate::rounds::data::dataset::{REPLICATED_WRITES, VAULT};
use crate::rounds::harness::hosts::name;
use crate::rounds::late::history::History;
use crate::rounds::late::script::{Afterwards, Remainder, Script};

/// The cause of a possible loss whose evidence the next process has replaced.
const OVERWRITTEN: &str = "overwritten";

pub fn check(script: &Script, history: &History) -> Harms {
    let mut harms = Harms::new();
    for ((node, model), causes) in &history.reported_losses {
        let is_justified = is_lost(history, *node, model)
            || is_explained_by_damage(script, *node, model, causes)
            || cannot_be_refuted(script, history, *node, model);
        if !is_justified {
            let example = format!("{model} on {}: {causes:?}", name(*node));
            harms.push((Harm::FalseAlarm, example));
        }
    }
    harms
}

fn is_lost(history: &History, node: usize, model: &str) -> bool {
    let mut holdings = history.audit.holdings.iter();
    holdings.any(|it| it.node == node && it.dataset.model() == model && !it.missing.is_empty())
}

/// A torn file is a loss, even if a rollback has repaired it before the clients read it back.
fn is_explained_by_damage(
    script: &Script,
    node: usize,
    model: &str,
    causes: &BTreeSet<String>,
) -> bool {
    let Some(damage) = script.damage else {
        return false;
    };
    if node != script.failing_node() || model != damage.dataset.model() {
        return false;
    }
    match damage.remainder {
        Remainder::Nothing | Remainder::Half => true,
        Remainder::NoRecords => {
            damage.afterwards == Afterwards::RewrittenEmpty
                && causes.iter().all(|cause| cause == OVERWRITTEN)
        }
    }
}

/// Whether a fault on this node may have lost records that the clients cannot read back.
fn cannot_be_refuted(script: &Script, history: &History, node: usize, model: &str) -> bool {
    let has_failed = history.incidents_on(node).next().is_some();
    let was_stopped = history.stop.is_some() && node == script.failing_node();
    let is_read_back = script.datasets().iter().any(|it| it.model() == model);
    match model {
        // A round reads no row back from a peer.
        REPLICATED_WRITES => script.nodes > 1 && (has_failed || was_stopped),
        _ if !script.has_data_dir(node) => has_failed,
        // A later write to a secret hides the loss of the last one before the failure.
        VAULT => script.uses_secrets && has_failed,
        // A full disk tears every file that Aegis rewrites.
        _ => history.full_disk.is_some() && !is_read_back,
    }
}
