//! Proposes the rollback of `roll --back-up-data`. It restores every file, so it loses all changes
//! since the copy. A requested rollback needs consent for them, and an automatic one is refused.

use std::collections::BTreeSet;

use aegis_updates_model::data::{CopyId, Start};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::proposal::{Proposal, uncounted_changes};
use crate::data::evidence::{Facts, Live, Stop};

pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    let mut models = facts.changed_since(copy)?;
    // An automatic rollback is decided again on the saved files, so it need not assume the worst.
    if !facts.task.policy.recovery {
        models.extend(saved_at_stop(facts));
    }
    let losses = uncounted_changes(&models);
    let start = Start::on_whole_copy(copy);
    Ok(Proposal { losses, start })
}

/// Returns the models whose files the running process may still change. Asking for these before the
/// drain keeps the same rollback from being refused once the database has stopped.
fn saved_at_stop(facts: &Facts) -> BTreeSet<String> {
    let mut models = &facts.layout.restorable - &facts.layout.in_other_files;
    match &facts.live {
        Live::Stopped => return BTreeSet::new(),
        Live::Counted(live) => models.retain(|model| live.has_records(model)),
        Live::Uncounted { .. } => {}
    }
    models.insert(OTHER_FILES.to_owned());
    models
}
