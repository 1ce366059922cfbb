//! The step after the start: compare the data, and end the restart if nothing is missing.

use std::collections::BTreeSet;

use super::carry::{catch_up, import, lost_in_crash};
use super::copies::{delete_conversions, expire_unusable};
use crate::base::digest::Digest;
use crate::data::OTHER_FILES;
use crate::data::expiry::{REPLACED_KEPT_MS, Reachable};
use crate::data::facts::{Files, Storage, Trial};
use crate::data::host::{DataHost, Fence, Process, Sampling};
use crate::data::reading::{Amount, Loss, Reading};
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Records, Restart, is_unbroken};
use crate::data::unknown::Unknown;
use crate::data::verification::{Basis, Expected, Tolerance, Verdict, judge};

/// Returns the findings if the node may serve.
pub async fn verify(host: &mut impl DataHost) -> Result<Vec<Finding>, Hold> {
    let mut records = host.load().await.map_err(Hold::NotVerified)?;
    let Some(restart) = records.restart.clone() else {
        if !records.carry.export.is_empty() {
            // The daemon repeats an import that fails.
            let _ = catch_up(host, true).await;
        }
        return Ok(records.unreported);
    };
    let Process::Running(binary) = host.process().await.map_err(Hold::NotVerified)? else {
        let detail = "it is not running".to_owned();
        return Err(Hold::NotVerified(Unknown::NoResponse { detail }));
    };
    // The restart was abandoned before the stop.
    if restart.started.is_none() && binary == restart.origin.binary {
        records.restart = None;
        // The process may have crashed meanwhile. `catch_up` repeats an import that fails.
        let _ = import(host, &mut records, binary).await;
        host.store(&records).await.map_err(Hold::NotVerified)?;
        if restart.task.is_rollback {
            delete_conversions(host, &records).await;
        }
        return Ok(records.unreported);
    }
    // Lost records do not return, and new ones must not hide them. A route may start to work.
    let mut missing = restart.missing.iter();
    if missing.any(|loss| !matches!(loss.amount, Amount::NotServed { .. })) {
        return Err(Hold::Missing(restart.missing));
    }
    let imported = import(host, &mut records, binary).await;
    let mut restart = records.restart.clone().unwrap_or(restart);
    let refused = match imported {
        Ok(()) => Vec::new(),
        Err(why) => not_imported(host, &records, &mut restart, why)?,
    };
    let (mut verdict, reading) = compare(host, &records, &mut restart, binary)
        .await
        .map_err(Hold::NotVerified)?;
    verdict.missing.extend(refused);
    if !verdict.missing.is_empty() {
        restart.missing.clone_from(&verdict.missing);
        restart.started = Some(binary);
        records.restart = Some(restart);
        host.store(&records).await.map_err(Hold::NotVerified)?;
        return Err(Hold::Missing(verdict.missing));
    }
    for lost in lost_in_crash(&records) {
        let is_same = |it: &Finding| matches!(it, Finding::Lost(it) if it.model == lost.model);
        if !verdict.findings.iter().any(is_same) {
            verdict.findings.push(Finding::Lost(lost));
        }
    }
    (records.carry.lost, records.readable) = (BTreeSet::new(), None);
    retain_lost_data(host, &mut records, &restart, &verdict.findings);
    let findings = [records.unreported, restart.findings, verdict.findings].concat();
    records.unreported = findings.iter().filter(|it| is_lost(it)).cloned().collect();
    (records.restart, records.refused_rollback) = (None, None);
    (records.writer, records.last_reading) = (Some(binary), reading);
    // Stored before any copy is deleted, because the restart refers to them.
    host.store(&records).await.map_err(Hold::NotVerified)?;
    let reachable = Reachable {
        running: binary,
        rollback_target: restart.task.rollback_target,
        is_irreversible: restart.task.is_irreversible && binary == restart.task.target,
    };
    let source = restart.task.policy.restore_copy.as_ref();
    // A copy that cannot be deleted now does not keep the node out. The next restart tries again.
    if host.layout().storage == Storage::Directory
        && expire_unusable(host, &mut records, reachable, source)
            .await
            .is_ok()
    {
        let _ = host.store(&records).await;
    }
    Ok(findings)
}

/// Returns what keeps the node out of rotation after a failed import.
fn not_imported(
    host: &impl DataHost,
    records: &Records,
    restart: &mut Restart,
    why: Unknown,
) -> Result<Vec<Loss>, Hold> {
    let (total, mut models) = (records.carry.export.secrets, host.layout().in_memory);
    models.retain(|model| total > 0 && !restart.accepted.contains(model));
    if why.is_interruption() || why.is_login() && !models.is_empty() {
        return Err(Hold::NotVerified(why));
    }
    if models.is_empty() {
        restart.findings.push(Finding::NotImported(why.clone()));
    }
    let amount = Amount::NotServed { total, why };
    Ok(models
        .iter()
        .map(|it| Loss::new(it, amount.clone()))
        .collect())
}

/// Forgets the losses that `verify` returned, once the ledger has them.
pub async fn confirm_reported(host: &mut impl DataHost) -> Result<(), Unknown> {
    let mut records = host.load().await?;
    if std::mem::take(&mut records.unreported).is_empty() {
        return Ok(());
    }
    host.store(&records).await
}

const fn is_lost(finding: &Finding) -> bool {
    matches!(finding, Finding::Lost(_))
}

/// Returns the verdict, and what the database holds if that could be counted.
async fn compare(
    host: &mut impl DataHost,
    records: &Records,
    restart: &mut Restart,
    binary: Digest,
) -> Result<(Verdict, Option<Reading>), Unknown> {
    if restart.is_unchecked {
        return Ok((Verdict::default(), None));
    }
    let counted = host.count(Sampling::Once).await;
    let is_live = counted.is_ok();
    let mut actual = match counted {
        Ok(reading) => reading,
        // A trial brings its own login.
        Err(why) if why.is_login() => match read(host, restart, Files::Live, binary).await? {
            Some(reading) => reading,
            None if restart.origin.reading.is_none() || binary == restart.origin.binary => {
                let findings = vec![Finding::NotCompared(why)];
                let missing = Vec::new();
                return Ok((Verdict { missing, findings }, None));
            }
            None => return Err(why),
        },
        Err(Unknown::NotCountable) if restart.origin.reading.is_none() => {
            return Ok((Verdict::default(), None));
        }
        // The binary has none of the models.
        Err(Unknown::NotCountable) => Reading::default(),
        Err(why) => return Err(why),
    };
    read_origin(host, restart, binary).await?;
    // The process that was counted may be a successor of the one that got the import.
    if let Some(holder) = records
        .carry
        .holder
        .as_ref()
        .filter(|_| !records.carry.export.is_empty())
    {
        host.process().await?;
        if host
            .memory()
            .await?
            .run
            .is_none_or(|run| run.id != holder.run.id)
        {
            return Err(Unknown::failed("the database has restarted again"));
        }
    }
    // Read after the count, so that the fence covers it.
    let fence = host.fence();
    let layout = host.layout();
    let mut expected = expected(records, restart, fence.as_ref(), &layout.restorable);
    // A trial does not see what was imported into the live process.
    if !is_live && records.carry.export.secrets > 0 {
        for part in &mut expected {
            part.reading = part.reading.only(|model| !layout.in_memory.contains(model));
        }
    }
    let tolerance = tolerance(host, records, restart, binary);
    let mut verdict = judge(&expected, &actual, &tolerance);
    // Find out whether clients are still changing a model that has shrunk.
    let is_doubtful = !tolerance.reports_possible_loss && !verdict.missing.is_empty();
    if is_live && (is_doubtful || verdict.findings.iter().any(is_lost)) {
        actual = host.count(Sampling::Settled).await?;
        verdict = judge(&expected, &actual, &tolerance);
    }
    Ok((verdict, Some(actual)))
}

/// Counts the origin's copy, if the origin itself could not be counted.
async fn read_origin(
    host: &mut impl DataHost,
    restart: &mut Restart,
    binary: Digest,
) -> Result<(), Unknown> {
    let (None, Some((copy, fence))) = (&restart.origin.reading, restart.origin.copy.clone()) else {
        return Ok(());
    };
    // Only a binary that starts can be asked, and the origin may be one that no longer does.
    for reader in [restart.origin.binary, binary] {
        if let Some(reading) = read(host, restart, Files::Copy(copy.clone()), reader).await? {
            restart.origin.reading = Some((reading, fence));
            break;
        }
        // The new binary would only confirm its own losses.
        let origin = &restart.origin;
        if origin.refused_login && origin.binary != binary && !restart.task.policy.skip_rehearsal {
            let detail = "the previous binary did not become healthy on its copy".to_owned();
            return Err(Unknown::Failed { detail });
        }
    }
    Ok(())
}

/// Returns what a binary reads from the files in a trial, or `None` if no such trial is possible.
async fn read(
    host: &mut impl DataHost,
    restart: &Restart,
    files: Files,
    binary: Digest,
) -> Result<Option<Reading>, Unknown> {
    if host.layout().storage != Storage::Directory {
        return Ok(None);
    }
    let trial = Trial::new(&files, &[binary]);
    match host.trial(&restart.task, &trial).await {
        Ok(mut outcome) => match outcome.torn.pop_first() {
            Some(model) => Err(Unknown::Torn { model }),
            None => Ok(outcome.step(0).ok().cloned()),
        },
        Err(why) if why.may_pass() && !is_waived(restart, &why) => Err(why),
        Err(_) => Ok(None),
    }
}

/// Whether `--skip-rehearsal` waives a trial that failed for this reason. The flag exists for hosts
/// that are too small for one. It does not excuse a trial that was interrupted, or one whose space
/// the update has checked.
fn is_waived(restart: &Restart, why: &Unknown) -> bool {
    let task = &restart.task;
    let is_update = !task.is_rollback && task.target != restart.origin.binary;
    task.policy.skip_rehearsal
        && match why {
            Unknown::NoMemory { .. } => true,
            Unknown::NoRoom { .. } => !is_update || task.is_irreversible,
            _ => false,
        }
}

/// Returns what the database should hold: the restored models as their copies had them, and the
/// others as the origin had them.
fn expected(
    records: &Records,
    restart: &Restart,
    fence: Option<&Fence>,
    restorable: &BTreeSet<String>,
) -> Vec<Expected> {
    let basis_since = |then: &Option<Fence>| match is_unbroken(then.as_ref(), fence) {
        true => Basis::Exact,
        false => Basis::Drained,
    };
    let (mut parts, mut restored) = (Vec::new(), BTreeSet::new());
    for restore in restart.restores.iter().rev() {
        let Some(models) = &restore.models else {
            continue;
        };
        parts.extend(restore.expected.iter().map(|reading| Expected {
            reading: reading.only(|model| models.contains(model) && !restored.contains(model)),
            basis: basis_since(&restart.start_fence),
        }));
        restored.extend(models.iter().cloned());
    }
    // These files hold the models that name none.
    let is_restored = |model: &str| {
        restored.contains(model) || restored.contains(OTHER_FILES) && !restorable.contains(model)
    };
    let (reading, basis) = match (&restart.origin.reading, &records.last_reading) {
        (Some((reading, then)), _) => (reading, basis_since(then)),
        (None, Some(reading)) => (reading, Basis::Old),
        (None, None) => return parts,
    };
    for is_suspect in [false, true] {
        let is_selected =
            |model: &str| !is_restored(model) && restart.suspect.contains(model) == is_suspect;
        parts.push(Expected {
            reading: reading.only(is_selected),
            basis: match basis {
                Basis::Drained if is_suspect => Basis::Exact,
                basis => basis,
            },
        });
    }
    parts
}

fn tolerance(
    host: &impl DataHost,
    records: &Records,
    restart: &Restart,
    binary: Digest,
) -> Tolerance {
    let layout = host.layout();
    let mut unrecoverable = layout.in_memory;
    if layout.storage == Storage::Memory {
        unrecoverable.extend(layout.restorable);
    }
    if let Some((_, survivors)) = records.rehearsed.as_ref().filter(|it| it.0 == binary) {
        unrecoverable.retain(|model| !survivors.contains(model));
    }
    if let Some((reading, _)) = &restart.origin.reading {
        unrecoverable.extend(reading.unsaved.iter().cloned());
    }
    // A restored model must be complete. The consent covered only the changes since its copy.
    let restores = restart.restores.iter();
    let restored: BTreeSet<&String> = restores.flat_map(|it| it.models.iter().flatten()).collect();
    let accepted = restart.task.policy.accept_loss.iter();
    let is_restore = restart.task.is_rollback || restart.task.policy.restore_copy.is_some();
    let accepted = accepted.filter(|model| !is_restore || !restored.contains(model));
    // A loss that was accepted for an update is not accepted for its rollback, unless it is final.
    let accepted = accepted.chain(restart.accepted.intersection(&unrecoverable));
    Tolerance {
        accepted: accepted.cloned().collect(),
        unrecoverable,
        reports_possible_loss: !restart.task.cannot_record_loss,
    }
}

/// Keeps the origin's copy if it holds records that the node now serves without.
fn retain_lost_data(
    host: &impl DataHost,
    records: &mut Records,
    restart: &Restart,
    findings: &[Finding],
) {
    let in_memory = host.layout().in_memory;
    let Some((copy, _)) = &restart.origin.copy else {
        return;
    };
    for finding in findings {
        match finding {
            Finding::Lost(lost) if !in_memory.contains(&lost.model) => {
                records.retained.insert(copy.clone(), None);
            }
            // The copy from before an update stays for its rollback.
            Finding::Accepted(loss) | Finding::FewerRecords(loss)
                if !in_memory.contains(&loss.model)
                    && (restart.task.is_rollback
                        || restart.task.target == restart.origin.binary) =>
            {
                let until_ms = host.unix_ms().saturating_add(REPLACED_KEPT_MS);
                records
                    .retained
                    .entry(copy.clone())
                    .or_insert(Some(until_ms));
            }
            _ => {}
        }
    }
}
