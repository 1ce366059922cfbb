//! Proposes the rollback of an update that was made with `roll --back-up-data`.
//!
//! That update copied the whole data directory, and its rollback restores every file. All changes since
//! the copy are therefore lost, and the operator must accept the loss in each changed model.

use std::collections::BTreeSet;

use aegis_updates_model::data::{CopyId, Start};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::proposal::{Proposal, uncounted_changes};
use crate::data::evidence::{Facts, Live, Stop};

/// Proposes to restore `copy`, with a loss for each model that may have changed since.
pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    let mut models = facts.ask_what_changed_since(copy)?;
    // The database may save more changes as it stops, so treat the models that it may save as changed too.
    // An automatic rollback (`recovery`) cannot accept a loss, so that guess would block it. It relies on
    // the second decision, which is made after the stop, when the real changes are known.
    if !facts.task.policy.recovery {
        models.extend(saved_at_stop(facts));
    }
    // The changes were found by comparing files, so the losses have no record counts.
    let losses = uncounted_changes(&models);
    let start = Start::on_whole_copy(copy);
    Ok(Proposal { losses, start })
}

/// Returns the models whose files the running process may still change when it stops. The operator must
/// accept their loss before the drain. Otherwise the rollback could be refused later, when the database is
/// already down.
fn saved_at_stop(facts: &Facts) -> BTreeSet<String> {
    // `restorable` holds the models whose files the host can identify. All other files are accepted under
    // one name, `OTHER_FILES`, which is added below. That name also covers the models in `in_other_files`,
    // so they need not be listed.
    let mut models = &facts.layout.restorable - &facts.layout.in_other_files;
    match &facts.live {
        // A stopped database saves nothing more, and an empty model has nothing to save. Without a count,
        // any model may have records.
        Live::Stopped => return BTreeSet::new(),
        Live::Counted(live) => models.retain(|model| live.has_records(model)),
        Live::Uncounted { .. } => {}
    }
    models.insert(OTHER_FILES.to_owned());
    models
}
