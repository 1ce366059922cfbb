//! Decides what happens to a node's data before a binary starts: nothing, a restore, a conversion or a
//! refusal. Every update, restart, retry and rollback (the *task*) is decided here.
//!
//! `decide` has three steps:
//!
//! 1. The module for the task's `RestoreChoice` proposes a start and lists its losses.
//! 2. `add_common_losses` adds what any restart can lose, such as the secrets in memory.
//! 3. `require_consent` refuses the proposal unless the operator has accepted each loss with
//!    `--accept-loss`.
//!
//! The functions are pure. Their error type, `Stop`, either refuses the task (`Stop::Objection`) or names a
//! missing fact (`Stop::Ask`), which the caller gathers before it calls the function again.

pub(super) mod after_crash;
pub(super) mod archive;
pub mod carry_step;
mod consent;
mod conversion;
mod exit_losses;
pub(super) mod expiry;
pub mod fence;
pub mod follow_up;
mod forward;
mod named_models;
mod other_files;
mod proposal;
mod rollback;
mod verification;
mod whole_copy;

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Action, CopyId, CopyInfo, CopyKind, DataTask, Objection, Restore, Start, Storage, merge, newest,
};

use self::consent::require_consent;
use self::exit_losses::{add_exit_losses, without_directory};
pub(super) use self::expiry::Reachable;
pub(super) use self::other_files::finished_trial;
use self::proposal::{Proposal, keep_files};
pub(super) use self::verification::{Basis, Expected, Tolerance, Verdict, is_explained, judge};
use crate::data::evidence::{Facts, Situation, Stop, lost_at_next_start, lost_with_process};

/// What a task restores.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RestoreChoice {
    /// `--restore-copy` restores the models that `--accept-loss` names from this copy. Their changes
    /// since the copy are lost. From an unpacked archive, it restores every model.
    NamedModels(CopyId),
    /// An update or a restart restores nothing, and loses only what the target cannot read.
    Nothing,
    /// The rollback of a plan with `--back-up-data` restores every file from this copy. All changes
    /// since the copy are lost.
    WholeCopy(CopyId),
    /// Any other rollback restores only the models that the target cannot read, and that cannot be
    /// converted to its format.
    UnreadableModels,
}

/// Chooses what a task restores. It uses no record counts, so it also works for a database that cannot
/// be counted.
pub(super) fn choose_restore(task: &DataTask, copies: &[CopyInfo]) -> RestoreChoice {
    if let Some(copy) = &task.policy.restore_copy {
        return RestoreChoice::NamedModels(copy.clone());
    }
    if !task.is_rollback {
        return RestoreChoice::Nothing;
    }
    match newest(copies, CopyKind::WholeDirectory, task.target) {
        Some(copy) => RestoreChoice::WholeCopy(copy.clone()),
        None => RestoreChoice::UnreadableModels,
    }
}

/// Decides whether the target may start, and returns what must be restored or converted first.
pub(crate) fn decide(facts: &Facts) -> Result<Start, Stop> {
    match propose(facts).and_then(|proposal| add_common_losses(facts, proposal)) {
        // `NotRehearsed` means that a needed trial cannot run, and its message advises `--skip-rehearsal`.
        // If an earlier trial has already shown a loss of records, following that advice would hide the
        // loss. Report a failure without the advice in that case.
        Err(Stop::Objection(Objection::NotRehearsed(why))) if facts.has_seen_shortfall() => {
            Err(Objection::Failed(why).into())
        }
        proposal => require_consent(facts, proposal?),
    }
}

/// Checks an earlier decision (`start`) again after the database has exited. Its last save may have
/// changed the files that belong to no known model, so their losses are computed again and need
/// consent.
pub(super) fn decide_after_stop(facts: &Facts, start: &Start) -> Result<Start, Stop> {
    let mut start = start.clone();
    let losses = other_files::losses(facts, &mut start)?;
    require_consent(facts, Proposal { losses, start })
}

/// Decides whether an operator may stop the database, and start the same binary on the same files.
pub(super) fn decide_manual_stop(facts: &Facts) -> Result<Start, Stop> {
    let erased = match facts.layout.storage {
        Storage::Memory => without_directory(facts)?,
        Storage::Directory => lost_at_next_start(facts)?,
        Storage::Unknown => Vec::new(),
    };
    let losses = add_exit_losses(facts, erased, None);
    let mut decided = require_consent(facts, keep_files(losses));
    // `require_consent` words its refusal for a restart, so reword it for a stop.
    if let Err(Stop::Objection(Objection::WouldLose { action, .. })) = &mut decided {
        *action = match facts.layout.storage {
            Storage::Memory => Action::StopInMemory,
            Storage::Directory | Storage::Unknown => Action::Stop,
        };
    }
    decided
}

/// Decides whether a database backup may replace the data. By requesting the restore, the operator has
/// given up the writes since the backup. Data that exists only in memory is in no backup, so its loss
/// still needs consent.
pub(super) fn decide_backup_restore(facts: &Facts) -> Result<Start, Stop> {
    let in_memory = lost_with_process(facts, &BTreeSet::new());
    require_consent(facts, keep_files(in_memory))
}

/// Proposes how to prepare the files for the target, according to `choose_restore`. The proposal lists the
/// records that this start would lose from the models that are stored in files.
fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    let mut proposed = match choose_restore(&facts.task, &facts.copies) {
        // Without a known data directory there is no copy, so nothing can be restored.
        _ if facts.layout.storage != Storage::Directory => keep_files(without_directory(facts)?),
        RestoreChoice::NamedModels(copy) if copy.is_archive() => archive::propose(facts, &copy)?,
        RestoreChoice::NamedModels(copy) => named_models::propose(facts, &copy)?,
        RestoreChoice::Nothing => forward::propose(facts)?,
        // A whole copy replaces every file, so it needs none of the extra restore below.
        RestoreChoice::WholeCopy(copy) => return whole_copy::propose(facts, &copy),
        RestoreChoice::UnreadableModels => rollback::propose(facts)?,
    };
    // If an unverified binary has run, first undo its changes by restoring the copy from before its
    // start. Clients have been shut out (fenced) since that copy, so this loses no write.
    if let Situation::Fenced { copy, .. } = &facts.situation {
        proposed.start.restores.insert(0, Restore::everything(copy));
    }
    Ok(proposed)
}

/// Adds the losses that any start can cause: files that belong to no known model, unsaved records, and
/// the data in memory.
fn add_common_losses(facts: &Facts, proposal: Proposal) -> Result<Proposal, Stop> {
    let mut start = proposal.start;
    let losses = merge(proposal.losses, other_files::losses(facts, &mut start)?);
    // `survivors` are the in-memory models that the target kept in a trial, so the restart does not lose
    // them. Prefer this decision's trial to the earlier rehearsal.
    let survivors = start.survivors.as_ref().or(facts.survivors());
    let mut losses = add_exit_losses(facts, losses, survivors);
    if facts.task.policy.archive().is_some() {
        losses = merge(losses, archive::replaced_secrets(facts));
    }
    Ok(Proposal { losses, start })
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;

    use super::*;

    #[test]
    fn restore_follows_the_task_and_the_targets_copies() {
        use CopyKind::{BeforeUpdate, WholeDirectory};
        use RestoreChoice::{NamedModels, Nothing, UnreadableModels, WholeCopy};
        let [target, other] = ["target", "other"].map(|name| Digest::of(name.as_bytes()));
        let id = CopyId::numbered;
        for (named, is_rollback, kind, writer, expected) in [
            (Some(2), false, BeforeUpdate, target, NamedModels(id(2))),
            (Some(2), true, WholeDirectory, target, NamedModels(id(2))),
            (None, false, WholeDirectory, target, Nothing),
            (None, true, WholeDirectory, target, WholeCopy(id(1))),
            (None, true, WholeDirectory, other, UnreadableModels),
            (None, true, BeforeUpdate, target, UnreadableModels),
        ] {
            let mut task = DataTask::recovery(target);
            task.is_rollback = is_rollback;
            task.policy.restore_copy = named.map(id);
            let copy = CopyInfo {
                id: id(1),
                kind,
                binary: Some(writer),
                created_unix_ms: 0,
                bytes: 0,
            };
            assert_eq!(choose_restore(&task, &[copy]), expected);
        }
    }
}
