//! Defines `Proposal`, which `forward`, `rollback`, `named_models` and `whole_copy` each build for
//! their kind of restart, and the helpers that they share. The parent module then permits the
//! proposed start only if the operator has accepted all of its losses.
//!
//! The *target* is the binary to start. A *model* is a kind of data, such as `sql` or `vault`, and its
//! *items* are its tables or collections. A `Reading` holds the record counts that one binary reported.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading, Start};

use crate::data::evidence::Facts;

/// A way to start the target, before the operator's consent is checked.
pub(crate) struct Proposal {
    /// The data that this start would lose.
    pub losses: Vec<Loss>,
    /// The restores that must run first, and the notes for the operator.
    pub start: Start,
}

/// Proposes a start on the files as they are.
pub(crate) fn keep_files(losses: Vec<Loss>) -> Proposal {
    let start = Start::default();
    Proposal { losses, start }
}

/// Returns a loss for each model that a restore would revert, without figures for what has changed.
pub(crate) fn uncounted_changes(models: &BTreeSet<String>) -> Vec<Loss> {
    let changes = Amount::Changes {
        now: None,
        copy: None,
        unread: Vec::new(),
    };
    Loss::of_each(models, &changes)
}

/// Returns the models in memory that a restart keeps after all.
///
/// The models in `Layout::in_memory` are presumed to end with the process. `target` is what the target
/// read when it ran on a scratch copy of the files. If it found a model there, that model survives.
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
