//! Defines `Proposal`, a way to restart the database together with the data that it would lose. The
//! sibling modules `forward`, `rollback`, `named_models` and `whole_copy` each build one for their kind
//! of restart, with the helpers in this file. `consent` then permits the proposed start only if the
//! operator has accepted all of its losses.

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

/// Returns the losses from restoring `models` from a saved copy of the data, which discards their changes
/// since that copy. Each loss states only that the model has changed, and has no record counts.
pub(crate) fn uncounted_changes(models: &BTreeSet<String>) -> Vec<Loss> {
    let changes = Amount::Changes {
        now: None,
        copy: None,
        unread: Vec::new(),
    };
    Loss::of_each(models, &changes)
}

/// Returns the *survivors*: the models that were expected to be lost at a restart, but that the target
/// keeps.
///
/// The host assumes that the models in `Layout::in_memory` exist only in the memory of the live process. A
/// test run of the target on a scratch copy of the files can disprove that, and the parameter `target`
/// holds the counts from that run. A model survives if the target loaded its records from the files, or if
/// the model is locked in both processes (`stays_sealed`).
pub(crate) fn survivors(facts: &Facts, target: &Reading) -> BTreeSet<String> {
    let live = facts.counted();
    let mut models = facts.layout.in_memory.clone();
    models.retain(|it| stays_sealed(it, live, target) || keeps_every_item(it, live, target));
    models
}

/// Whether both the live process and the target find the model *sealed*: locked, and counted as empty
/// until an operator unlocks it. The restart then loses no record that the live process can read.
fn stays_sealed(model: &str, live: Option<&Reading>, target: &Reading) -> bool {
    let is_sealed = |it: &Reading| it.sealed.contains(model) && !it.has_records(model);
    is_sealed(target) && live.is_some_and(is_sealed)
}

/// Whether the target has records of the model, and at least one in every item that is not empty in the
/// live process.
fn keeps_every_item(model: &str, live: Option<&Reading>, target: &Reading) -> bool {
    let is_found = |item: &str| target.count(model, item).is_some_and(|count| count > 0);
    let mut live_items = live.and_then(|it| it.items(model)).into_iter().flatten();
    target.has_records(model) && live_items.all(|(item, count)| *count == 0 || is_found(item))
}
