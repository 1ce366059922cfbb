//! Proposes the rollback of an update that was made with `roll --back-up-data`.
//!
//! That update copied the whole data directory, and its rollback restores every file. All changes
//! since the copy are therefore lost. The caller refuses the proposal unless the operator has accepted
//! the loss in each changed *model* (kind of data). An automatic rollback accepts no loss.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{CopyId, Start};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::proposal::{Proposal, uncounted_changes};
use crate::data::evidence::{Facts, Live, Stop};

/// Proposes to restore `copy`, with a loss for each model that may have changed since.
pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    let mut models = facts.ask_what_changed_since(copy)?;
    // An automatic rollback (`recovery`) is decided again once the database has stopped and saved, so
    // it need not assume the worst.
    if !facts.task.policy.recovery {
        models.extend(saved_at_stop(facts));
    }
    let losses = uncounted_changes(&models);
    let start = Start::on_whole_copy(copy);
    Ok(Proposal { losses, start })
}

/// Returns the models whose files the running process may still change when it stops. The operator's
/// consent must cover them before the drain. Otherwise the rollback could be refused later, when the
/// database is already down.
fn saved_at_stop(facts: &Facts) -> BTreeSet<String> {
    // `OTHER_FILES` stands for all files of unknown models, and for the models `in_other_files`.
    let mut models = &facts.layout.restorable - &facts.layout.in_other_files;
    match &facts.live {
        Live::Stopped => return BTreeSet::new(),
        Live::Counted(live) => models.retain(|model| live.has_records(model)),
        Live::Uncounted { .. } => {}
    }
    models.insert(OTHER_FILES.to_owned());
    models
}
