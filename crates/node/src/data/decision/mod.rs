//! Decides what happens to a node's data before a binary starts: nothing, a restore, a conversion or a
//! refusal. Every update, restart, retry and rollback (the *task*) is decided here. The functions are pure.
//! Their error type, `Stop`, ends the decision early: `Stop::Objection` refuses the task, and `Stop::Ask`
//! names a missing fact, which the caller gathers before it calls the function again.
//!
//! - A *model* is a kind of data, such as `sql`, `documents` or `vault`.
//! - The *target* is the binary to start, and the *writer* is the binary that last ran on the files.
//! - A *copy* is the data directory as the host saved it before an earlier start.
//! - A *trial* runs binaries on a scratch copy of the data, to find out what they can read.
//! - A binary is *unverified* from its start until its data has passed the checks after that start.
//!   `Situation::Verified` means that no unverified binary has run on the files.
//! - *Consent* is an operator's acceptance of a loss, given with `--accept-loss`.
//!
//! `decide` has three steps:
//!
//! 1. The module for the task's `RestoreChoice` proposes a start and lists its losses.
//! 2. `add_common_losses` adds what any restart can lose, such as the secrets in memory.
//! 3. `require_consent` refuses the proposal unless the consent covers each loss.
//!
//! An automatic rollback (`DataPolicy::recovery`) has no consent, so it proceeds only if it keeps
//! everything. The exception is a database without a data directory: see `without_directory`.
//!
//! `--accept-loss` covers the models that it names. The special name `other-files` covers the files
//! that belong to no known model, and also the models in `Layout::in_other_files`.

pub(super) mod after_crash;
pub mod carry_step;
mod conversion;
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

pub(super) use self::expiry::Reachable;
pub(super) use self::other_files::finished_trial;
use self::proposal::{Proposal, keep_files};
pub(super) use self::verification::{Basis, Expected, Tolerance, Verdict, is_explained, judge};
use aegis_updates_model::data::{
    Action, Amount, Consent, CopyId, CopyInfo, CopyKind, DataError, DataTask, Finding, Loss,
    Objection, Reading, Restore, Start, Storage, merge, models_of, newest,
};
use aegis_updates_model::forecast::POINTS_MODEL;
use aegis_updates_model::plans::data_policy::MOVED_WRITES;

use crate::data::evidence::{Facts, Live, Situation, Stop, lost_with_process};

/// What a task restores.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RestoreChoice {
    /// `--restore-copy` restores the models that `--accept-loss` names from this copy. Their changes
    /// since the copy are lost.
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
    let whole_copy = newest(copies, CopyKind::WholeDirectory, task.target);
    match (&task.policy.restore_copy, whole_copy) {
        (Some(copy), _) => RestoreChoice::NamedModels(copy.clone()),
        (None, _) if !task.is_rollback => RestoreChoice::Nothing,
        (None, Some(copy)) => RestoreChoice::WholeCopy(copy.clone()),
        (None, None) => RestoreChoice::UnreadableModels,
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
        Storage::Directory | Storage::Unknown => Vec::new(),
    };
    let mut decided = require_consent(facts, keep_files(add_exit_losses(facts, erased, None)));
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
    require_consent(
        facts,
        keep_files(lost_with_process(facts, &BTreeSet::new())),
    )
}

/// Proposes how to prepare the files for the target, according to `choose_restore`. The proposal lists the
/// records that this start would lose from the models that are stored in files.
fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    let mut proposed = match choose_restore(&facts.task, &facts.copies) {
        _ if facts.layout.storage != Storage::Directory => keep_files(without_directory(facts)?),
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
    let survivors = start.survivors.as_ref().or(facts.survivors());
    let losses = add_exit_losses(facts, losses, survivors);
    Ok(Proposal { losses, start })
}

/// Adds what any stop of the running process loses: unsaved records, the models that exist only in memory,
/// and the writes of clients that move to another node. `survivors` are exempt: they are models that
/// normally exist only in memory, but that a trial has shown to outlast a restart.
fn add_exit_losses(
    facts: &Facts,
    mut losses: Vec<Loss>,
    survivors: Option<&BTreeSet<String>>,
) -> Vec<Loss> {
    // The host may export the models in memory before the stop, and import them after the start. If it
    // does, `left_by_export` is set, and it is no loss that the target cannot read these models from the
    // files. `lost_with_process` below adds the records that the export leaves out.
    if facts.left_by_export.is_some() {
        losses.retain(|loss| !facts.layout.in_memory.contains(&loss.model));
    }
    let unsaved = facts.counted().into_iter().flat_map(|live| &live.unsaved);
    let unsaved = unsaved.map(|it| Loss::new(it, Amount::Unsaved)).collect();
    let in_memory = lost_with_process(facts, survivors.unwrap_or(&BTreeSet::new()));
    let losses = add_uncounted_points(facts, merge(merge(losses, unsaved), in_memory));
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
/// An automatic rollback has no consent, so this possible loss would block all automatic rollbacks of such
/// a database. For an automatic rollback, the points are therefore added only if other losses block it
/// anyway. The refusal then names all the consent that the operator needs.
fn add_uncounted_points(facts: &Facts, losses: Vec<Loss>) -> Vec<Loss> {
    let may_have_points = facts.layout.storage == Storage::Memory
        && facts.situation == Situation::Verified
        && facts.live != Live::Stopped;
    if !may_have_points || facts.task.policy.recovery && losses.is_empty() {
        return losses;
    }
    merge(losses, vec![Loss::new(POINTS_MODEL, Amount::Uncounted)])
}

/// Returns the proposed start if the consent covers every loss, and adds a note for the operator (a
/// `Finding`) about each. Otherwise returns a refusal that lists the losses without consent, and the
/// option that would accept them.
fn require_consent(facts: &Facts, proposal: Proposal) -> Result<Start, Stop> {
    let Proposal { losses, mut start } = proposal;
    let policy = &facts.task.policy;
    let checked = Consent::check(policy, &models_of(&losses), &facts.layout.in_other_files);
    let Err(consent) = checked else {
        let accepted = losses.into_iter().map(Finding::Accepted);
        start.findings.extend(accepted);
        return Ok(start);
    };
    let mut refused = losses;
    refused.retain(|loss| !facts.consent_covers(&loss.model));
    // The action selects the wording and the advice of the refusal.
    let action = match facts.layout.storage {
        _ if facts.task.is_rollback => Action::Rollback,
        Storage::Memory => Action::RestartInMemory,
        _ if refused.iter().any(|loss| is_caused_by_release(facts, loss)) => Action::BadRelease,
        Storage::Directory | Storage::Unknown => Action::Restart,
    };
    // The host must log in to the database to count and export the models in memory. If a refused model
    // could not be counted and that login has failed, the refusal names the login as the cause. A database
    // without a data directory would lose its data even with a login, so the login is not named.
    let needs_export = facts.layout.storage != Storage::Memory
        && refused.iter().any(|loss| loss.amount == Amount::Uncounted);
    let login = facts.live.failure().filter(|why| why.is_login());
    Err(Stop::Objection(Objection::WouldLose {
        action,
        login: login.filter(|_| needs_export).cloned(),
        consent,
        is_only_in_memory: refused.iter().all(|loss| ends_with_process(facts, loss)),
        losses: refused,
    }))
}

/// Whether the records are gone once the running process exits, whichever binary follows it.
fn ends_with_process(facts: &Facts, loss: &Loss) -> bool {
    let is_in_files = matches!(loss.amount, Amount::Files(_));
    let is_memory_model = facts.layout.in_memory.contains(&loss.model) && !is_in_files;
    let is_volatile = facts.layout.storage == Storage::Memory || is_memory_model;
    facts.live != Live::Stopped && (is_volatile || loss.is_unsaved())
}

/// Whether the new release is to blame for `loss`: the task is an upgrade, and the target fails to read
/// stored records. The release is not blamed for a downgrade, a requested restore, records that were
/// already missing, or data that any restart loses.
fn is_caused_by_release(facts: &Facts, loss: &Loss) -> bool {
    let task = &facts.task;
    let is_upgrade =
        task.target != facts.writer && !task.is_downgrade && task.policy.restore_copy.is_none();
    let is_unread = match loss.amount {
        Amount::Records { is_unsaved, .. } => !is_unsaved,
        Amount::NotServed { .. } | Amount::Files(_) | Amount::Values(_) => true,
        Amount::Changes { .. }
        | Amount::ChangesSince(_)
        | Amount::Unsaved
        | Amount::Uncounted
        | Amount::Moved => false,
    };
    let was_missing = models_of(&facts.situation.missing()).contains(&loss.model);
    is_upgrade && is_unread && !was_missing && !facts.layout.in_memory.contains(&loss.model)
}

/// Returns the losses of a database whose files cannot be copied, because it has no data directory
/// or the host does not know where that is. `--restore-copy` is refused, because no copy can exist.
fn without_directory(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    if let Some(copy) = &policy.restore_copy {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    match (&facts.live, facts.layout.storage) {
        // An unverified binary has run, as in the rollback of a failed update. Without a copy, the host
        // cannot tell whether clients have written anything since that binary started. Assuming that they
        // have would block the automatic rollback of every failed release, so no loss is counted. A
        // database without a data directory therefore loses any such writes without further consent.
        _ if facts.situation != Situation::Verified => Ok(Vec::new()),
        // No process runs, so the start erases nothing.
        (Live::Stopped, _) => Ok(Vec::new()),
        // The next process starts empty, so every record is lost.
        (Live::Counted(live), Storage::Memory) => Ok(live.losses(&Reading::default())),
        // The count has failed, so any of these models may have records.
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

    #[test]
    fn moved_clients_need_consent_except_in_a_rollback() {
        let mut facts = crate::data::evidence::facts::tests::stopped_node(Digest::of(b"binary"));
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

    #[test]
    fn only_an_upgrade_that_loses_stored_records_is_a_bad_release() {
        let [writer, newer] = ["writer", "newer"].map(|name| Digest::of(name.as_bytes()));
        for (target, is_downgrade, model, is_unsaved, is_bad) in [
            (newer, false, "documents", false, true),
            (newer, true, "documents", false, false),
            (writer, false, "documents", false, false),
            (newer, false, "documents", true, false),
            (newer, false, "vault", false, false),
        ] {
            let mut facts = crate::data::evidence::facts::tests::stopped_node(target);
            facts.writer = writer;
            facts.task.is_rollback = false;
            facts.task.is_downgrade = is_downgrade;
            facts.layout.in_memory.insert("vault".to_owned());
            let amount = Amount::Records {
                missing: 1,
                total: 2,
                items: Vec::new(),
                is_unsaved,
            };
            let proposal = keep_files(vec![Loss::new(model, amount)]);
            let Err(Stop::Objection(objection)) = require_consent(&facts, proposal) else {
                panic!("the loss needs consent");
            };
            let text = objection.to_string();
            assert_eq!(text.contains("Do not roll it"), is_bad, "{text}");
            assert!(text.ends_with(&format!("--accept-loss {model}")), "{text}");
        }
    }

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
