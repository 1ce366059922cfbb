//! Decides whether an upgrade or a rollback may proceed, given the data that it would lose, and
//! what a rollback must restore. This file does no I/O.
//!
//! An inventory holds the record counts of each model, a kind of data such as `sql` or `documents`.
//! An operator accepts the loss of a model with `--accept-loss`.

use std::collections::BTreeSet;

use aegis_updates_core::plans::data_policy::DataPolicy;

use crate::inventory::{Inventory, Loss};

/// The live database's inventories from just before and just after its files were copied.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct LiveCounts {
    pub before: Inventory,
    pub after: Inventory,
    /// Models whose files changed during every attempt to copy them.
    pub torn: BTreeSet<String>,
}

impl LiveCounts {
    /// Uses an earlier count for each model that a busy database failed to report. Otherwise that
    /// model would have no reference, and any loss in it would pass.
    pub fn fill_gaps(&mut self, earlier: &Inventory) {
        for inventory in [&mut self.before, &mut self.after] {
            for (model, count) in &earlier.0 {
                if inventory.items(model).is_none() {
                    inventory.0.insert(model.clone(), count.clone());
                }
            }
        }
    }

    /// Returns the live records that are missing from `on_copy`, the inventory that a binary
    /// produced on the copy. Writes during the copy can also cause such a difference.
    pub fn suspected_losses(&self, on_copy: &Inventory) -> Vec<Loss> {
        let mut losses = self.before.minimum(&self.after).losses(on_copy);
        losses.retain(|loss| !self.torn.contains(&loss.model));
        losses
    }

    /// Returns the records that any restart loses. `control` is the inventory that the currently
    /// installed binary produced on the copy, like the control in an experiment.
    pub fn restart_losses(&self, control: &Inventory) -> Vec<Loss> {
        let changed_models = self.before.differences(&self.after);
        let mut losses = self.suspected_losses(control);
        losses.retain(|loss| {
            // Concurrent writes explain a lower count, but not a model that is completely empty.
            let is_explained = changed_models.contains(&loss.model) && !loss.emptied;
            !is_explained && !self.before.is_approximate(&loss.model)
        });
        losses
    }
}

/// Joins two lists of losses, with one entry per model.
pub fn merge(mut first: Vec<Loss>, second: Vec<Loss>) -> Vec<Loss> {
    for loss in second {
        if !first.iter().any(|existing| existing.model == loss.model) {
            first.push(loss);
        }
    }
    first
}

pub fn format_losses(losses: &[Loss]) -> String {
    let descriptions: Vec<_> = losses.iter().map(Loss::to_string).collect();
    descriptions.join("; ")
}

/// Returns the flag that accepts these models in addition to those already accepted.
pub fn accept_flag<'a>(policy: &'a DataPolicy, models: impl Iterator<Item = &'a str>) -> String {
    let all: BTreeSet<&str> = models
        .chain(policy.accept_loss.iter().map(String::as_str))
        .collect();
    format!("--accept-loss {}", Vec::from_iter(all).join(","))
}

/// Returns a note on the accepted losses, or the reason to refuse the restart.
pub fn judge_upgrade(losses: Vec<Loss>, policy: &DataPolicy) -> Result<Vec<String>, String> {
    let (accepted, refused): (Vec<_>, Vec<_>) = losses
        .into_iter()
        .partition(|loss| policy.accepts(&loss.model));
    if !refused.is_empty() {
        let flag = accept_flag(policy, refused.iter().map(|loss| loss.model.as_str()));
        return Err(format!(
            "the restart would lose data ({}). To proceed anyway, add {flag}",
            format_losses(&refused)
        ));
    }
    let note = |loss| format!("accepted loss of {loss}");
    Ok(accepted.iter().map(note).collect())
}

/// What is known about a rollback before it starts.
#[derive(Debug, Default)]
pub struct RollbackFacts {
    /// The records that the old binary cannot read.
    pub unreadable: Vec<Loss>,
    /// The records that any restart loses, even with the same binary.
    pub volatile: Vec<Loss>,
    /// Models that can be restored from the copy that was made before the update.
    pub restorable: BTreeSet<String>,
    /// Models whose content has not changed since that copy, so restoring them loses nothing.
    pub unchanged: BTreeSet<String>,
}

/// How an allowed rollback proceeds: the models to restore, and notes on the data that it loses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RollbackDecision {
    pub restore: BTreeSet<String>,
    pub notes: Vec<String>,
}

/// Chooses the models to restore, or returns the reason to refuse the rollback.
pub fn judge_rollback(
    facts: &RollbackFacts,
    policy: &DataPolicy,
) -> Result<RollbackDecision, String> {
    let mut decision = RollbackDecision::default();
    let mut lost: Vec<(&str, String)> = Vec::new();
    // An unreadable model is restored from the copy if possible, which loses any later changes.
    for loss in &facts.unreadable {
        let model = loss.model.as_str();
        if !facts.restorable.contains(model) {
            lost.push((model, loss.to_string()));
            continue;
        }
        decision.restore.insert(model.to_owned());
        if !facts.unchanged.contains(model) {
            let description = format!(
                "changes to {model} since the roll, because the old binary cannot read the new files"
            );
            lost.push((model, description));
        }
    }
    // Add what the restart itself loses.
    let is_not_yet_listed = |loss: &&Loss| {
        facts
            .unreadable
            .iter()
            .all(|unreadable_loss| unreadable_loss.model != loss.model)
    };
    let volatile = facts.volatile.iter().filter(is_not_yet_listed);
    lost.extend(volatile.map(|loss| (loss.model.as_str(), loss.to_string())));
    // The operator must accept each loss. An automatic rollback (`recovery`) only reports them.
    let (allowed, refused): (Vec<_>, Vec<_>) = lost
        .into_iter()
        .partition(|(model, _)| policy.recovery || policy.accepts(model));
    if !refused.is_empty() {
        let flag = accept_flag(policy, refused.iter().map(|(model, _)| *model));
        let description: Vec<_> = refused
            .into_iter()
            .map(|(_, description)| description)
            .collect();
        return Err(format!(
            "the rollback would lose data ({}). To proceed anyway, add {flag}",
            description.join("; ")
        ));
    }
    let label = if policy.recovery {
        "this rollback loses"
    } else {
        "accepted loss of"
    };
    decision.notes = allowed
        .iter()
        .map(|(_, description)| format!("{label} {description}"))
        .collect();
    Ok(decision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::inventory;

    fn accepting(model: &str) -> DataPolicy {
        DataPolicy::new(&[model.to_owned()], false).unwrap()
    }

    fn live(before: &str, after: &str) -> LiveCounts {
        LiveCounts {
            before: inventory(before),
            after: inventory(after),
            torn: BTreeSet::new(),
        }
    }

    #[test]
    fn concurrent_writes_and_torn_files_are_not_restart_losses() {
        // `keys` changed during the copy, `timeseries` has only approximate counts and `graph` is
        // torn. `vault` changed too, but was emptied.
        let control = inventory("keys=7 vault=0 timeseries=0 graph=0");
        let mut live = live(
            "keys=10 vault=1 timeseries=4 graph=3",
            "keys=9 vault=2 timeseries=4 graph=3",
        );
        live.torn.insert("graph".to_owned());
        assert_eq!(
            format_losses(&live.restart_losses(&control)),
            "vault: 1 of 1"
        );
    }

    #[test]
    fn loss_is_found_if_the_live_database_was_too_busy_to_count() {
        let mut live = live("", "keys=2");
        assert!(live.suspected_losses(&inventory("vault=0")).is_empty());
        live.fill_gaps(&inventory("vault=1"));
        assert_eq!(
            format_losses(&live.suspected_losses(&inventory("vault=0"))),
            "vault: 1 of 1"
        );
    }

    #[test]
    fn refusal_names_every_model_that_the_next_attempt_needs() {
        let losses = inventory("vault=1 keys=4").losses(&inventory("vault=0 keys=1"));
        let refusal = judge_upgrade(losses, &accepting("vault")).unwrap_err();
        assert!(refusal.contains("(keys: 3 of 4)"), "{refusal}");
        assert!(refusal.ends_with("--accept-loss keys,vault"), "{refusal}");
    }

    #[test]
    fn rollback_needs_acceptance_only_if_a_restored_model_changed() {
        let documents = BTreeSet::from(["documents".to_owned()]);
        let mut facts = RollbackFacts {
            unreadable: inventory("documents/c=20").losses(&inventory("documents/c=0")),
            restorable: documents.clone(),
            ..RollbackFacts::default()
        };
        // `documents` changed after the copy was made, so restoring it loses data.
        assert!(judge_rollback(&facts, &DataPolicy::default()).is_err());
        assert!(judge_rollback(&facts, &accepting("vault")).is_err());
        for policy in [accepting("documents"), DataPolicy::recovery()] {
            let decision = judge_rollback(&facts, &policy).unwrap();
            assert_eq!((&decision.restore, decision.notes.len()), (&documents, 1));
        }
        // Restoring an unchanged model loses nothing.
        facts.unchanged = documents.clone();
        let decision = judge_rollback(&facts, &DataPolicy::default()).unwrap();
        assert_eq!((decision.restore, decision.notes.len()), (documents, 0));
        // Without a copy to restore, the unreadable records are lost.
        facts.restorable.clear();
        assert!(judge_rollback(&facts, &DataPolicy::default()).is_err());
    }
}
