//! The step after the start: compare the data, and end the restart if nothing is missing.

use std::collections::BTreeSet;

use super::carry::{catch_up, excuse_sealed, import, lost_in_crash};
use super::comparison::compare;
use super::copies::{delete_conversions, expire_unusable, retain_replaced};
use super::other_files::check_after_start;
use crate::data::OTHER_FILES;
use crate::data::expiry::Reachable;
use crate::data::facts::Storage;
use crate::data::host::{DataHost, Process};
use crate::data::reading::{Amount, Loss};
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Phase, Records, Restart};
use crate::data::unknown::Unknown;
use crate::data::verification::Verdict;

/// Returns the findings if the node may serve.
pub async fn verify(host: &mut impl DataHost) -> Result<Vec<Finding>, Hold> {
    let mut result = try_verify(host).await;
    let has_failed = matches!(result, Err(Unknown::Failed { .. }));
    if has_failed && forget_missing_copy(host).await == Ok(true) {
        result = try_verify(host).await;
    }
    match result {
        Ok(verdict) if verdict.missing.is_empty() => Ok(verdict.findings),
        Ok(verdict) => Err(Hold::Missing(verdict.missing)),
        Err(why) => Err(Hold::NotVerified(why)),
    }
}

/// Continues the restart without the origin's copy if that is gone, and returns whether it is.
/// Waiting for it would keep a healthy node out of rotation for good.
async fn forget_missing_copy(host: &mut impl DataHost) -> Result<bool, Unknown> {
    let mut records = host.load().await?;
    let Some(restart) = &mut records.restart else {
        return Ok(false);
    };
    let Some((copy, _)) = restart.origin.copy.take() else {
        return Ok(false);
    };
    if host.copies().await?.iter().any(|it| it.id == copy) {
        return Ok(false);
    }
    let why = Unknown::missing_copy(&copy);
    restart.findings.push(match restart.origin.reading {
        Some(_) => Finding::NotSurveyed(why),
        None => Finding::NotCompared(why),
    });
    host.store(&records).await.map(|()| true)
}

async fn try_verify(host: &mut impl DataHost) -> Result<Verdict, Unknown> {
    let mut records = host.load().await?;
    let Some(restart) = records.restart.clone() else {
        if !records.carry.export.is_empty() {
            // The daemon repeats an import that fails.
            let _ = catch_up(host, true).await;
        }
        return Ok(Verdict::passed(records.unreported));
    };
    let Process::Running(binary) = host.process().await? else {
        let detail = "it is not running".to_owned();
        return Err(Unknown::NoResponse { detail });
    };
    // Passing would put a mix of files into rotation, and expire the copy that repairs it.
    if restart.phase() == Phase::HalfRestored {
        let why = "it was started during the restore of its data directory; repeat the rollback";
        return Err(Unknown::unavailable(why));
    }
    // The restart was abandoned before the stop.
    if restart.phase() == Phase::NotStarted && binary == restart.origin.binary {
        records.restart = None;
        // The process may have crashed meanwhile. `catch_up` repeats an import that fails.
        let _ = import(host, &mut records, binary).await;
        host.store(&records).await?;
        if restart.task.is_rollback {
            delete_conversions(host, &records).await;
        }
        return Ok(Verdict::passed(records.unreported));
    }
    // Lost records do not return, and new ones must not hide them. A route may start to work.
    let mut missing = restart.missing.iter();
    if missing.any(|loss| !matches!(loss.amount, Amount::NotServed { .. })) {
        return Ok(Verdict {
            missing: restart.missing,
            findings: Vec::new(),
        });
    }
    let imported = import(host, &mut records, binary).await;
    let mut restart = records.restart.clone().unwrap_or(restart);
    let mut refused = Vec::new();
    if let Err(why) = imported {
        refused = not_imported(host, &records, &restart, why.clone())?;
        if refused.is_empty() {
            restart.findings.push(Finding::NotImported(why));
        }
    }
    let (mut verdict, reading) = compare(host, &records, &mut restart, binary).await?;
    verdict.missing.extend(refused);
    verdict = excuse_sealed(host, &restart, binary, verdict).await?;
    if let Some(loss) = check_after_start(host, &mut records, &restart, binary).await? {
        match restart.policy_for(binary).accepts(OTHER_FILES) {
            true => verdict.findings.push(Finding::Accepted(loss)),
            false => verdict.missing.push(loss),
        }
    }
    if !verdict.missing.is_empty() {
        restart.missing.clone_from(&verdict.missing);
        restart.started = Some(binary);
        records.restart = Some(restart);
        host.store(&records).await?;
        return Ok(verdict);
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
    records.unreported = findings.iter().filter(|it| it.is_lost()).cloned().collect();
    (records.restart, records.file_history.cleared) = (None, None);
    records.clear_refusal(&restart.task, binary);
    (records.writer, records.last_reading) = (Some(binary), reading);
    // Stored before any copy is deleted, because the restart refers to them.
    host.store(&records).await?;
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
    Ok(Verdict::passed(findings))
}

/// Returns what keeps the node out of rotation after a failed import.
fn not_imported(
    host: &impl DataHost,
    records: &Records,
    restart: &Restart,
    why: Unknown,
) -> Result<Vec<Loss>, Unknown> {
    let (total, mut models) = (records.carry.export.secrets, host.layout().in_memory);
    models.retain(|model| total > 0 && !restart.accepted.contains(model));
    if why.is_interruption() || why.is_login() && !models.is_empty() {
        return Err(why);
    }
    let amount = Amount::NotServed { total, why };
    let loss = |model: &String| Loss::new(model, amount.clone());
    Ok(models.iter().map(loss).collect())
}

/// Forgets the losses that `verify` returned, once the ledger has them.
pub async fn confirm_reported(host: &mut impl DataHost) -> Result<(), Unknown> {
    let mut records = host.load().await?;
    if std::mem::take(&mut records.unreported).is_empty() {
        return Ok(());
    }
    host.store(&records).await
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
                    && !loss.is_unsaved()
                    && (restart.task.is_rollback
                        || restart.task.target == restart.origin.binary) =>
            {
                retain_replaced(host, records, copy.clone());
            }
            _ => {}
        }
    }
}
