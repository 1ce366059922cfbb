//! The step while the database is down: save its files, then restore what was decided.

use std::collections::BTreeSet;

use super::carry::note_exit;
use super::copies::delete_spare;
use super::prepare::observe;
use super::questions::answer_and_decide;
use crate::base::digest::Digest;
use crate::data::copy::{CopyId, CopyKind};
use crate::data::decision::Restore;
use crate::data::expiry::REPLACED_KEPT_MS;
use crate::data::facts::Storage;
use crate::data::host::{DataHost, Process, Sampling};
use crate::data::reading::models_of;
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Origin, Pending, Records, Restart, is_unbroken};
use crate::data::task::DataTask;
use crate::data::unknown::Unknown;

/// Prepares the files for a start of `binary`. The start must not happen if this fails.
///
/// `whole_copy` names the copy that `roll --back-up-data` makes, and the binary that it belongs to.
pub async fn before_start(
    host: &mut impl DataHost,
    binary: Digest,
    whole_copy: Option<(&CopyId, Digest)>,
) -> Result<(), Hold> {
    let mut records = host.load().await?;
    let is_routine = records.restart.is_none()
        && (records.is_uncountable || records.writer.is_none_or(|writer| writer == binary));
    if is_routine {
        return Ok(());
    }
    let process = host.process().await?;
    if matches!(process, Process::Running(_)) {
        return Ok(());
    }
    // A restore replaces the files that show what the process held.
    note_exit(host, &mut records).await?;
    finish_restores(host, &mut records).await?;
    let mut restart = records.restart.clone().unwrap_or_else(|| {
        let origin = Origin {
            binary: records.writer.unwrap_or(binary),
            refused_login: false,
            reading: None,
            copy: None,
        };
        Restart::new(origin, DataTask::recovery(binary))
    });
    let pending = restart.pending.take();
    let pending = pending.filter(|_| restart.task.target == binary);
    let fence = host.fence();
    let pending = match pending {
        // A restore is harmless only if no client has written since it was decided.
        Some(pending)
            if pending.start.restores.is_empty() && !pending.start.restores_whole_directory
                || is_unbroken(pending.fence.as_ref(), fence.as_ref()) =>
        {
            pending
        }
        // The binary that ran last starts again, as it would after a crash.
        None if restart.started.unwrap_or(restart.origin.binary) == binary => {
            restart.started = Some(binary);
            records.restart = Some(restart);
            return Ok(host.store(&records).await?);
        }
        outdated => {
            if restart.task.target != binary {
                restart.task = DataTask::recovery(binary);
            }
            let task = &restart.task;
            let mut facts = observe(host, &mut records, task, process, Sampling::Once).await?;
            let mut start = match answer_and_decide(host, &mut facts).await {
                Ok(start) => start,
                Err(hold) => {
                    records.refused_rollback = task.is_rollback.then(|| hold.clone());
                    host.store(&records).await?;
                    return Err(hold);
                }
            };
            // What was accepted has been reported with the first decision.
            start.findings.clear();
            let save = outdated.and_then(|outdated| outdated.save);
            Pending { start, fence, save }
        }
    };
    let replaced = save(host, &mut records, &mut restart, &pending, whole_copy).await?;
    let restores = pending.start.restores;
    for restore in &restores {
        report_restore(host, &mut restart, restore, replaced.as_ref()).await?;
    }
    // These files may be all that is left of what the operator agreed to lose.
    let in_memory = host.layout().in_memory;
    let accepted = &restart.task.policy.accept_loss;
    let replaces_data = restart.task.is_rollback || !restores.is_empty();
    if let Some(copy) = replaced.filter(|_| replaces_data && !accepted.is_subset(&in_memory)) {
        let until_ms = host.unix_ms().saturating_add(REPLACED_KEPT_MS);
        records.retained.insert(copy, Some(until_ms));
    }
    restart.unfinished.clone_from(&restores);
    // A restore of everything returns to the origin, and undoes the earlier restores.
    if restores.iter().any(|restore| restore.models.is_none()) {
        restart.restores.clear();
    }
    restart.restores.extend(restores);
    restart.is_unchecked = pending.start.restores_whole_directory;
    let missing = std::mem::take(&mut restart.missing);
    restart.suspect.extend(models_of(&missing));
    (restart.pending, restart.started) = (None, Some(binary));
    restart.start_fence = host.fence();
    records.restart = Some(restart);
    host.store(&records).await?;
    Ok(finish_restores(host, &mut records).await?)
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
    if host.layout().storage != Storage::Directory
        || task.is_irreversible
        || pending.start.restores_whole_directory
    {
        return Ok(None);
    }
    let is_first = restart.started.is_none();
    let writer = restart.started.unwrap_or(restart.origin.binary);
    let whole_copy = whole_copy.filter(|(_, binary)| is_first && *binary == writer);
    let whole_copy = whole_copy.map(|(id, _)| id);
    let id = match &pending.save {
        Some(id) => id.clone(),
        None => {
            let copies = host.copies().await?;
            let numbers = copies.iter().filter_map(|copy| copy.id.number());
            records.last_copy = numbers.fold(records.last_copy, u64::max) + 1;
            let unused = whole_copy.filter(|id| copies.iter().all(|copy| copy.id != **id));
            unused.map_or_else(|| CopyId::numbered(records.last_copy), Clone::clone)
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
    let is_superseded = restores.iter().any(|restore| restore.models.is_none());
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
    let restart = records.restart.clone();
    let Some(mut restart) = restart.filter(|restart| !restart.unfinished.is_empty()) else {
        return Ok(());
    };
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
    records.restart = Some(restart);
    host.store(records).await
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
