//! Lists what is lost when the running database exits, whichever binary starts next: unsaved records, the
//! models that exist only in memory, and everything if the database has no data directory.
//!
//! An automatic rollback (`DataPolicy::recovery`) cannot accept a loss, so any loss listed here blocks it.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, DataError, Loss, Objection, Reading, Storage, merge};
use aegis_updates_model::forecast::POINTS_MODEL;
use aegis_updates_model::plans::data_policy::MOVED_WRITES;

use crate::data::evidence::{Facts, Live, Situation, Stop, lost_with_process};

/// Adds what any stop of the running process loses: unsaved records, the models that exist only in memory,
/// and the writes of clients that move to another node. `survivors` are exempt: they are models that
/// normally exist only in memory, but that a trial has shown to outlast a restart.
pub(super) fn add_exit_losses(
    facts: &Facts,
    mut losses: Vec<Loss>,
    survivors: Option<&BTreeSet<String>>,
) -> Vec<Loss> {
    // If the host exports the models in memory, such as the secrets, the target need not read them from the
    // files. Only what the export leaves out is lost, and `lost_with_process` adds that.
    let has_export = facts.left_by_export.is_some();
    if has_export {
        losses.retain(|loss| !facts.layout.in_memory.contains(&loss.model));
    }
    let unsaved = match facts.counted() {
        Some(live) => Loss::of_each(&live.unsaved, &Amount::Unsaved),
        None => Vec::new(),
    };
    let in_memory = lost_with_process(facts, survivors.unwrap_or(&BTreeSet::new()));
    losses = merge(losses, unsaved);
    losses = merge(losses, in_memory);
    losses = add_uncounted_points(facts, losses);
    merge(losses, Vec::from_iter(moved_writes(facts)))
}

/// Returns the loss that a load balancer causes by moving the node's clients to another node during the
/// drain. Writes that Aegis does not replicate stay on that other node when the clients return.
///
/// A repair (a rollback, a restore, or a restart after an unverified binary) needs no consent for this
/// loss. Either the clients have already moved, or the node is serving them the wrong data.
fn moved_writes(facts: &Facts) -> Option<Loss> {
    let task = &facts.task;
    let is_repair = task.is_rollback
        || task.policy.restore_copy.is_some()
        || facts.situation != Situation::Verified;
    (facts.moves_clients && !is_repair).then(|| Loss::new(MOVED_WRITES, Amount::Moved))
}

/// Adds a possible loss of time series points, for a running database without a data directory. The host
/// can count only the points of registered metrics, so it never assumes that such a database is empty.
///
/// An automatic rollback has no consent, so this guess alone would block every one of them. It gets the
/// points only if other losses block it anyway, so that the refusal names all the consent that is needed.
fn add_uncounted_points(facts: &Facts, losses: Vec<Loss>) -> Vec<Loss> {
    let may_have_points = facts.layout.storage == Storage::Memory
        && facts.situation == Situation::Verified
        && facts.live != Live::Stopped;
    let would_be_only_obstacle = facts.task.policy.recovery && losses.is_empty();
    if !may_have_points || would_be_only_obstacle {
        return losses;
    }
    merge(losses, vec![Loss::new(POINTS_MODEL, Amount::Uncounted)])
}

/// Returns the losses of a database whose files cannot be copied, because it has no data directory
/// or the host does not know where that is. `--restore-copy` is refused, because no copy can exist.
pub(super) fn without_directory(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    if let Some(copy) = &policy.restore_copy {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    // An unverified binary has run, as in the rollback of a failed update. Without a copy, the host cannot
    // tell whether clients have written anything since that binary started. Assuming that they have would
    // block the automatic rollback of every failed release, so no loss is counted. A database without a
    // data directory therefore loses any such writes without further consent.
    if facts.situation != Situation::Verified {
        return Ok(Vec::new());
    }
    match (&facts.live, facts.layout.storage) {
        // No process runs, so the start erases nothing.
        (Live::Stopped, _) => Ok(Vec::new()),
        // The next process starts empty, so every record is lost.
        (Live::Counted(live), Storage::Memory) => Ok(live.losses(&Reading::default())),
        // The count has failed, so any model may have records. `restorable` are the models that normally
        // have files, and `in_other_files` are those of them that only later database versions have.
        (Live::Uncounted { .. }, Storage::Memory) => {
            let stored = &facts.layout.restorable - &facts.layout.in_other_files;
            let models = &stored | &facts.layout.in_memory;
            Ok(Loss::of_each(&models, &Amount::Uncounted))
        }
        // The data may be in files, but a trial cannot run without their location. The start is
        // therefore refused, unless the operator has passed `--skip-rehearsal`.
        (_, Storage::Unknown | Storage::Directory) if policy.skip_rehearsal => Ok(Vec::new()),
        (_, Storage::Unknown | Storage::Directory) => {
            let why = "it needs `database.data_dir` in this host's configuration";
            Err(Objection::NotRehearsed(DataError::unavailable(why)).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;

    use super::*;
    use crate::data::decision::decide_manual_stop;
    use crate::data::evidence::facts::tests::stopped_node;

    #[test]
    fn moved_clients_need_consent_except_in_a_rollback() {
        let mut facts = stopped_node(Digest::of(b"binary"));
        facts.layout.storage = Storage::Directory;
        facts.task.is_rollback = false;
        facts.task.policy.recovery = false;
        assert!(decide_manual_stop(&facts).is_ok());
        facts.moves_clients = true;
        let Err(Stop::Objection(Objection::WouldLose { consent, .. })) = decide_manual_stop(&facts)
        else {
            panic!("the stop is not refused");
        };
        assert_eq!(Vec::from_iter(&consent.models), [MOVED_WRITES]);
        let mut rollback = facts.clone();
        rollback.task.is_rollback = true;
        assert_eq!(moved_writes(&rollback), None);
        facts.task.policy.accept_loss = consent.models;
        assert!(decide_manual_stop(&facts).is_ok());
    }
}
