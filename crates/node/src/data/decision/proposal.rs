//! A start that still needs consent, and what the modules that propose one share.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading, Start};

use crate::data::evidence::Facts;

pub(crate) struct Proposal {
    pub losses: Vec<Loss>,
    pub start: Start,
}

/// Proposes a start on the files as they are.
pub(crate) fn keep_files(losses: Vec<Loss>) -> Proposal {
    let start = Start::default();
    Proposal { losses, start }
}

/// Returns the loss of an unknown number of changes in each model.
pub(crate) fn uncounted_changes(models: &BTreeSet<String>) -> Vec<Loss> {
    let (now, copy, unread) = (None, None, Vec::new());
    Loss::of_each(models, &Amount::Changes { now, copy, unread })
}

/// Returns the models in memory that a restart keeps. `target` is what the target read in its trial.
pub(crate) fn survivors(facts: &Facts, target: &Reading) -> BTreeSet<String> {
    let live = facts.counted();
    let mut models = facts.layout.in_memory.clone();
    models.retain(|it| stays_sealed(it, live, target) || keeps_every_item(it, live, target));
    models
}

/// Whether both processes find the model sealed: locked, and counted as empty until an operator
/// unlocks it. The live process then shows no record that the target lacks.
fn stays_sealed(model: &str, live: Option<&Reading>, target: &Reading) -> bool {
    let is_sealed = |it: &Reading| it.sealed.contains(model) && !it.has_records(model);
    is_sealed(target) && live.is_some_and(is_sealed)
}

/// Whether the target has records of the model, with some in each item where the live process has any.
fn keeps_every_item(model: &str, live: Option<&Reading>, target: &Reading) -> bool {
    let is_found = |item: &str| target.count(model, item).is_some_and(|count| count > 0);
    let mut live_items = live.and_then(|it| it.items(model)).into_iter().flatten();
    target.has_records(model) && live_items.all(|(item, count)| *count == 0 || is_found(item))
}
