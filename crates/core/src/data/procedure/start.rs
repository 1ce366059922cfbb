//! The step while the database is down: save its files, then restore what was decided.

use std::collections::BTreeSet;

use super::carry::note_exit;
use super::copies::{delete_spare, retain_replaced, whole_copy_of};
use super::other_files::{check_after_stop, has_saved_unseen_models};
use super::prepare::observe;
use super::questions::answer_and_decide;
use crate::base::digest::Digest;
use crate::data::copy::{CopyId, CopyKind};
use crate::data::decision::{Restore, Start};
use crate::data::facts::Storage;
use crate::data::host::{DataHost, Process, Sampling};
use crate::data::reading::models_of;
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Origin, Pending, Records, Restart, is_unbroken};
use crate::data::task::DataTask;
use crate::data::unknown::Unknown;

/// Why a binary is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// An update with `--back-up-data`: the copy to make, and the binary that it belongs to.
    BackedUpUpdate(&'a CopyId, Digest),
    Rollback,
    Other,
}

/// Prepares the files for a start of `binary`. The start must not happen if this fails.
pub async fn before_start(
    host: &mut impl DataHost,
    binary: Digest,
    purpose: Purpose<'_>,
) -> Result<(), Hold> {
    let mut records = host.load().await?;
    // A plan of cluster version 1 does not call `protect`, and no `verify` ends its restart.
    if purpose == Purpose::Rollback
        && records.restart.is_none()
        && !records.is_checked()
        && let Some(copy) = whole_copy_of(host, binary).await?
    {
        records.plan_whole_restore(&DataTask::recovery(binary), &copy);
    }
    let whole_copy = match purpose {
        Purpose::BackedUpUpdate(id, writer) => Some((id, writer)),
        Purpose::Rollback | Purpose::Other => None,
    };
    if records.restart.is_some() || records.is_checked() && records.writer != Some(binary) {
        let process = host.process().await?;
        if matches!(process, Process::Running(_)) {
            return Ok(());
        }
        save_and_restore(host, &mut records, (binary, process), whole_copy).await?;
        if !records.is_checked() {
            records.restart = None;
            host.store(&records).await?;
        }
    }
    let Some((id, writer)) = whole_copy else {
        return Ok(());
    };
    // If an earlier plan's copy is still there, its binary has not run since. The files are then
    // another release's, and must not take the place of that copy.
    let kind = match whole_copy_of(host, writer).await? {
        Some(existing) if existing == *id => return Ok(()),
        Some(_) => {
            retain_replaced(host, &mut records, id.clone());
            host.store(&records).await?;
            CopyKind::Replaced
        }
        None => CopyKind::WholeDirectory,
    };
    Ok(host.save(id, kind, writer).await?)
}

async fn save_and_restore(
    host: &mut impl DataHost,
    records: &mut Records,
    (binary, process): (Digest, Process),
    whole_copy: Option<(&CopyId, Digest)>,
) -> Result<(), Hold> {
    // A restore replaces the files that show what the process held.
    note_exit(host, records).await?;
    finish_restores(host, records).await?;
    let mut restart = records.restart.clone().unwrap_or_else(|| {
        let origin = Origin::uncounted(records.writer.unwrap_or(binary));
        Restart::new(origin, DataTask::recovery(binary))
    });
    let pending = restart.pending.take();
    let pending = pending.filter(|_| restart.task.target == binary);
    let fence = host.fence();
    let is_informed = pending.is_some() && !has_saved_unseen_models(host, &restart).await?;
    let pending = match pending {
        // A restore is harmless only if no client has written since it was decided. An operator's rollback
        // of `--back-up-data` discards those writes anyway.
        Some(pending)
            if is_informed && pending.start.restores.is_empty()
                || pending.start.restores_whole_directory && !restart.task.policy.recovery
                || !records.is_checked()
                || is_informed && is_unbroken(pending.fence.as_ref(), fence.as_ref()) =>
        {
            let task = &restart.task;
            let checked = check_after_stop(host, records, (task, process), pending.start).await;
            let mut start = record_refusal(host, records, task, checked).await?;
            start.findings.retain(|it| !restart.findings.contains(it));
            restart.findings.append(&mut start.findings);
            Pending { start, ..pending }
        }
        None if !records.is_checked() => return Ok(()),
        // The binary that ran last starts again, as it would after a crash.
        None if restart.started.unwrap_or(restart.origin.binary) == binary => {
            restart.started = Some(binary);
            records.restart = Some(restart);
            return Ok(host.store(records).await?);
        }
        outdated => {
            if restart.task.target != binary {
                restart.task = DataTask::recovery(binary);
            }
            let task = &restart.task;
            let mut facts = observe(host, records, task, process, Sampling::Once).await?;
            let decided = answer_and_decide(host, &mut facts).await;
            let mut start = record_refusal(host, records, task, decided).await?;
            // What was accepted has been reported with the first decision.
            start.findings.clear();
            let save = outdated.and_then(|outdated| outdated.save);
            Pending { start, fence, save }
        }
    };
    // Once it is recorded, a restore blocks every start until it has completed.
    for Restore { copy, .. } in &pending.start.restores {
        if host.copies().await?.iter().all(|it| it.id != *copy) {
            return Err(Hold::NoSuchCopy(copy.clone()));
        }
    }
    let replaced = save(host, records, &mut restart, &pending, whole_copy).await?;
    let restores = pending.start.restores;
    for restore in &restores {
        report_restore(host, &mut restart, restore, replaced.as_ref()).await?;
    }
    // These files may be all that is left of what the operator agreed to lose.
    let in_memory = host.layout().in_memory;
    let accepted = &restart.task.policy.accept_loss;
    let replaces_data = restart.task.is_rollback || !restores.is_empty();
    let is_whole = pending.start.restores_whole_directory;
    if let Some(copy) =
        replaced.filter(|_| is_whole || replaces_data && !accepted.is_subset(&in_memory))
    {
        retain_replaced(host, records, copy);
    }
    restart.unfinished.clone_from(&restores);
    // A restore of everything returns to the origin, and undoes the earlier restores.
    if restores.iter().any(|restore| restore.models.is_none()) {
        restart.restores.clear();
    }
    restart.restores.extend(restores);
    restart.is_unchecked = is_whole;
    if is_whole {
        // A retry must not return to the data that was replaced on purpose.
        (restart.origin, records.last_reading) = (Origin::uncounted(binary), None);
    }
    let missing = std::mem::take(&mut restart.missing);
    restart.suspect.extend(models_of(&missing));
    (restart.pending, restart.started) = (None, Some(binary));
    restart.start_fence = host.fence();
    records.restart = Some(restart);
    host.store(records).await?;
    Ok(finish_restores(host, records).await?)
}

/// Stores why a rollback was refused, for `status`.
async fn record_refusal(
    host: &mut impl DataHost,
    records: &mut Records,
    task: &DataTask,
    decided: Result<Start, Hold>,
) -> Result<Start, Hold> {
    if let Err(hold) = &decided {
        records.refused_rollback = task.is_rollback.then(|| hold.clone());
        host.store(records).await?;
    }
    decided
}

/// Copies the live files, so that the next binary cannot destroy the only instance of anything.
/// Returns the copy, if one was made.
async fn save(
    host: &mut impl DataHost,
    records: &mut Records,
    restart: &mut Restart,
    pending: &Pending,
    whole_copy: Option<(&CopyId, Digest)>,
) -> Result<Option<CopyId>, Hold> {
    let task = restart.task.clone();
    if host.layout().storage != Storage::Directory || task.is_irreversible {
        return Ok(None);
    }
    let writer = restart.started.unwrap_or(restart.origin.binary);
    // The origin's binary may have started again before any copy was made.
    let is_first = restart.origin.copy.is_none() && writer == restart.origin.binary;
    let whole_copy = whole_copy.filter(|(_, binary)| is_first && *binary == writer);
    let whole_copy = whole_copy.map(|(id, _)| id);
    let is_whole = pending.start.restores_whole_directory;
    let restored = pending.start.restores.first().filter(|_| is_whole);
    let name = restored
        .map(|it| it.copy.replaced())
        .or(whole_copy.cloned());
    let id = match &pending.save {
        Some(id) => id.clone(),
        None => {
            let copies = host.copies().await?;
            let numbers = copies.iter().filter_map(|copy| copy.id.number());
            records.last_copy = numbers.fold(records.last_copy, u64::max) + 1;
            let unused = name.filter(|id| copies.iter().all(|copy| copy.id != *id));
            unused.unwrap_or_else(|| CopyId::numbered(records.last_copy))
        }
    };
    records.restart = Some(Restart {
        pending: Some(Pending {
            save: Some(id.clone()),
            ..pending.clone()
        }),
        ..restart.clone()
    });
    host.store(records).await?;
    let restores = &pending.start.restores;
    let kind = match whole_copy {
        Some(whole) if *whole == id => CopyKind::WholeDirectory,
        _ if is_first && !task.is_rollback && restores.is_empty() => CopyKind::BeforeUpdate,
        _ => CopyKind::Replaced,
    };
    // Read before the copy, so that a fence that is raised later does not vouch for it.
    let fence = host.fence();
    let mut saved = host.save(&id, kind, writer).await;
    if saved.as_ref().is_err_and(Unknown::is_disk_full) && delete_spare(host, records).await? {
        saved = host.save(&id, kind, writer).await;
    }
    // The files are only of interest for a diagnosis if a current copy replaces them.
    let is_superseded = !is_whole && restores.iter().any(|restore| restore.models.is_none());
    let returns_to_writer = task.is_rollback && task.target == writer && restores.is_empty();
    match saved {
        Err(_) if is_superseded || returns_to_writer => return Ok(None),
        saved => saved?,
    }
    if is_first {
        restart.origin.copy = Some((id.clone(), fence));
    }
    if !is_superseded {
        restart.saved.push(id.clone());
    }
    Ok(Some(id))
}

/// Adds the finding for a restore that changes a model's files.
async fn report_restore(
    host: &mut impl DataHost,
    restart: &mut Restart,
    restore: &Restore,
    replaced: Option<&CopyId>,
) -> Result<(), Unknown> {
    let models: BTreeSet<String> = match &restore.models {
        Some(models) => models.clone(),
        None => &host.changed_models(&restore.copy).await? & &host.layout().restorable,
    };
    if restore.copy.is_converted() {
        restart.findings.push(Finding::Converted { models });
    } else if !models.is_empty() {
        restart.findings.push(Finding::Restored {
            models,
            from: restore.copy.clone(),
            replaced: replaced.cloned(),
        });
    }
    Ok(())
}

/// Runs the restores that were recorded and have not completed.
pub(super) async fn finish_restores(
    host: &mut impl DataHost,
    records: &mut Records,
) -> Result<(), Unknown> {
    let is_due = |it: &Restart| !it.unfinished.is_empty() || it.is_unchecked;
    let Some(mut restart) = records.restart.clone().filter(is_due) else {
        return Ok(());
    };
    // An operator can lift the start lock. Files must not change under the process.
    if matches!(host.process().await?, Process::Running(_)) {
        restart.unfinished.clear();
    }
    for restore in &restart.unfinished {
        let (copy, models) = (&restore.copy, restore.models.as_ref());
        match host.restore(copy, models).await {
            Err(why) if why.is_disk_full() && delete_spare(host, records).await? => {
                host.restore(copy, models).await?;
            }
            result => result?,
        }
    }
    restart.unfinished.clear();
    records.restart = Some(restart.clone());
    host.store(records).await?;
    // Otherwise the next rollback to this binary would restore the `--back-up-data` copy again.
    for restore in restart.restores.iter().filter(|_| restart.is_unchecked) {
        host.delete(&restore.copy).await?;
    }
    Ok(())
}

/// Forgets the restart in progress, because a database backup replaces all data on purpose.
pub async fn abandon(host: &mut impl DataHost) -> Result<(), Unknown> {
    let mut records = host.load().await?;
    if records.restart.is_none() && records.writer.is_none() {
        return Ok(());
    }
    (records.restart, records.writer, records.last_reading) = (None, None, None);
    host.store(&records).await
}
