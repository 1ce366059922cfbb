//! The steps before the stop: the rehearsal while the node serves, and the decision after its drain.

use std::collections::BTreeSet;

use super::copies::{check_room, delete_conversions, whole_copy_of};
use super::questions::answer_and_decide;
use super::start::finish_restores;
use super::{carry, other_files};
use crate::data::OTHER_FILES;
use crate::data::copy::{CopyId, CopyKind};
use crate::data::decision::consent;
use crate::data::facts::{Answers, Facts, Files, Live, Stage, Storage};
use crate::data::host::{DataHost, Process, Sampling};
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Origin, Pending, Records, Restart};
use crate::data::situation::Situation;
use crate::data::status::{LossCause, LostData};
use crate::data::task::DataTask;
use crate::data::unknown::Unknown;
use crate::plans::data_policy::REPLICATED_WRITES;

/// The result of a step that allows the restart.
#[derive(Debug, Default)]
pub struct Prepared {
    /// `verify` must follow.
    pub is_checked: bool,
    pub findings: Vec<Finding>,
}

/// Finds out, while the node serves, whether the task would be refused.
pub async fn rehearse(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Hold> {
    let mut records = host.load().await?;
    let stored = records.clone();
    (records.rehearsed, records.readable) = (None, None);
    records.file_history.cleared = None;
    let result = try_rehearse(host, &mut records, task).await;
    conclude(host, &stored, records, task, result).await
}

/// Shuts clients out, decides what happens to the data, and records that for `before_start`.
pub async fn protect(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Hold> {
    let mut records = host.load().await?;
    let stored = records.clone();
    let result = try_protect(host, &mut records, task).await;
    conclude(host, &stored, records, task, result).await
}

/// Stores the records, with the reason why a rollback was refused.
async fn conclude(
    host: &mut impl DataHost,
    stored: &Records,
    mut records: Records,
    task: &DataTask,
    result: Result<Prepared, Hold>,
) -> Result<Prepared, Hold> {
    if let Some(hold) = result.as_ref().err().filter(|_| task.is_rollback) {
        records.refused_rollback = Some(hold.clone());
    }
    if records != *stored
        && let Err(why) = host.store(&records).await
    {
        return result.and(Err(why.into()));
    }
    if (task.is_rollback || records.has_converted()) && !records.is_uncountable {
        delete_conversions(host, &records).await;
    }
    result
}

async fn try_rehearse(
    host: &mut impl DataHost,
    records: &mut Records,
    task: &DataTask,
) -> Result<Prepared, Hold> {
    let Some(process) = begin(host, records).await? else {
        return without_counts(host, records, task)
            .await
            .map(|_| Prepared::default());
    };
    let mut facts = observe(host, records, task, process, Sampling::Once).await?;
    facts.stage = Stage::Rehearsal;
    let carried = carry::export(host, records, &mut facts).await?;
    let mut findings = remarks(&facts);
    findings.extend(carried);
    if !matches!(
        facts.live,
        Live::Uncounted {
            why: Unknown::NoResponse { .. },
            ..
        }
    ) {
        findings.extend(host.unprotected().await);
    }
    if !task.policy.rehearse_only {
        check_room_for(host, records, &facts).await?;
    }
    let write_store = host.check_write_store().await;
    let write_store =
        write_store.or_else(|why| without_write_store(records, &facts, why).map(drop));
    let start = match (answer_and_decide(host, &mut facts).await, write_store) {
        (Err(Hold::NotRehearsed(Unknown::NotCountable)), _) if facts.earlier.is_none() => {
            records.is_uncountable = true;
            return without_counts(host, records, task)
                .await
                .map(|_| Prepared::default());
        }
        // One flag must allow the next attempt.
        (
            Err(Hold::WouldLose {
                action,
                losses,
                mut consent,
                login,
            }),
            Err(_),
        ) => {
            consent.models.insert(REPLICATED_WRITES.to_owned());
            return Err(Hold::WouldLose {
                action,
                losses,
                consent,
                login,
            });
        }
        (start, write_store) => start.and_then(|start| write_store.map(|()| start))?,
    };
    // The refusal concerned an earlier plan, and must not add its flags to the advice for this one.
    if !task.is_rollback && !task.policy.rehearse_only && task.target != facts.writer {
        records.refused_rollback = None;
    }
    other_files::remember(records, &facts, &start);
    records.rehearsed = start.survivors.map(|survivors| (task.target, survivors));
    records.readable = start.readable.map(|it| ([task.target, facts.writer], it));
    findings.extend(start.findings);
    Ok(Prepared {
        is_checked: true,
        findings,
    })
}

async fn try_protect(
    host: &mut impl DataHost,
    records: &mut Records,
    task: &DataTask,
) -> Result<Prepared, Hold> {
    let Some(process) = begin(host, records).await? else {
        let copy = without_counts(host, records, task).await?;
        records.restart = None;
        if let Some(copy) = &copy {
            let restart = records.plan_whole_restore(task, copy);
            if let Process::Running(binary) = host.process().await? {
                restart.origin.binary = binary;
            }
        }
        return Ok(Prepared {
            is_checked: copy.is_some(),
            findings: Vec::new(),
        });
    };
    let shut_out = host.shut_out_clients().await;
    // Read before the count, so that a fence that is raised later does not vouch for it.
    let fence = host.fence();
    let mut facts = observe(host, records, task, process, Sampling::Settled).await?;
    let mut findings = match shut_out {
        // Otherwise the fence of an earlier attempt stands, and so does its write store.
        Err(why) if facts.files() == Files::Live => without_write_store(records, &facts, why)?,
        _ => Vec::new(),
    };
    findings.extend(carry::export(host, records, &mut facts).await?);
    check_room_for(host, records, &facts).await?;
    let mut start = answer_and_decide(host, &mut facts).await?;
    other_files::remember(records, &facts, &start);
    let mut restart = match records.restart.take() {
        Some(restart) if restart.started.is_some() => restart,
        earlier => {
            // An earlier attempt may have stopped the database after counting it.
            let counted = facts.counted().map(|live| (live.clone(), fence.clone()));
            let earlier = earlier.filter(|_| facts.live == Live::Stopped);
            let origin = Origin {
                binary: facts.writer,
                refused_login: matches!(&facts.live, Live::Uncounted { why, .. } if why.is_login()),
                reading: counted.or(earlier.as_ref().and_then(|it| it.origin.reading.clone())),
                copy: None,
            };
            Restart {
                accepted: earlier.map_or_else(BTreeSet::new, |earlier| earlier.accepted),
                ..Restart::new(origin, task.clone())
            }
        }
    };
    let accepted = task.policy.accepted(&facts.layout.in_other_files);
    restart.accepted.extend(accepted);
    if let Some(survivors) = start.survivors.clone() {
        records.rehearsed = Some((task.target, survivors));
    }
    findings.append(&mut start.findings);
    restart.task = task.clone();
    records.clear_refusal(task, restart.started.unwrap_or(facts.writer));
    restart.pending = Some(Pending {
        start,
        fence,
        save: None,
    });
    records.restart = Some(restart);
    if !task.policy.recovery {
        records.may_miss_writes = task.policy.accepts(REPLICATED_WRITES);
    }
    Ok(Prepared {
        is_checked: true,
        findings,
    })
}

/// Handles a database that cannot count its data. Returns the `--back-up-data` copy that the task
/// restores. `host_machine` keeps an automatic rollback from discarding writes with it.
async fn without_counts(
    host: &mut impl DataHost,
    records: &Records,
    task: &DataTask,
) -> Result<Option<CopyId>, Hold> {
    if task.policy.restore_copy.is_some() {
        let restorable = BTreeSet::new();
        return Err(Hold::NothingToRestore { restorable });
    }
    if !task.is_rollback {
        return Ok(None);
    }
    let copy = whole_copy_of(host, task.target).await?;
    if copy.is_some() {
        check_room(host, records, 1).await?;
    }
    Ok(copy)
}

/// Completes an interrupted restore, and returns the process. Returns `None` if the database cannot
/// count its data.
async fn begin(host: &mut impl DataHost, records: &mut Records) -> Result<Option<Process>, Hold> {
    let process = host.process().await?;
    finish_restores(host, records).await?;
    if records.restart.is_none()
        && let Some(is_countable) = host.is_countable().await
    {
        records.is_uncountable = !is_countable;
    }
    Ok((!records.is_uncountable).then_some(process))
}

/// Gathers the facts that every decision needs.
pub(super) async fn observe(
    host: &mut impl DataHost,
    records: &mut Records,
    task: &DataTask,
    process: Process,
    sampling: Sampling,
) -> Result<Facts, Hold> {
    let restart = records.restart.clone();
    let restart = restart.as_ref();
    let started = restart.and_then(|restart| restart.started);
    let origin = restart.map(|restart| &restart.origin);
    let copies = match host.layout().storage {
        Storage::Directory => host.copies().await?,
        Storage::Memory | Storage::Unknown => Vec::new(),
    };
    // The fence vouches only for a copy that still exists.
    let saved = origin.and_then(|origin| origin.copy.as_ref());
    let is_saved = saved.is_some_and(|(id, _)| copies.iter().any(|copy| copy.id == *id));
    let fence = host.fence().filter(|_| is_saved);
    let situation = Situation::of(
        records,
        fence.as_ref(),
        task.target,
        &host.layout().in_memory,
    );
    let (writer, live) = match (origin.filter(|_| situation.files() != Files::Live), process) {
        (Some(origin), _) => (origin.binary, Live::Stopped),
        (None, Process::Running(binary)) => match host.count(sampling).await {
            Ok(reading) => (binary, Live::Counted(reading)),
            Err(why) => {
                let (layout, memory) = (host.layout(), host.memory().await?);
                let mut in_use = layout.in_memory;
                in_use.retain(|_| layout.storage != Storage::Directory || memory.is_in_use());
                (binary, Live::Uncounted { why, in_use })
            }
        },
        (None, Process::Stopped { installed }) => {
            let known = started.or(origin.map(|origin| origin.binary));
            let writer = known.or(records.writer).or(installed);
            (writer.unwrap_or(task.target), Live::Stopped)
        }
    };
    if started.is_none() {
        records.writer = Some(writer);
        if let Live::Counted(reading) = &live {
            records.last_reading = Some(reading.clone());
        }
    }
    let counted = origin.and_then(|origin| origin.reading.as_ref());
    let rehearsed = records.rehearsed.as_ref();
    let rehearsed = rehearsed.filter(|(binary, _)| *binary == task.target);
    let readable = records.readable.clone();
    let readable = readable.filter(|(binaries, _)| *binaries == [task.target, writer]);
    Ok(Facts {
        task: task.clone(),
        layout: host.layout(),
        situation,
        stage: Stage::Drained {
            survivors: rehearsed.map(|(_, survivors)| survivors.clone()),
            readable: readable.map(|(_, reading)| Box::new(reading)),
        },
        writer,
        live,
        earlier: counted
            .map(|(reading, _)| reading.clone())
            .or(records.last_reading.clone()),
        unexportable: None,
        copies,
        file_history: records.file_history.clone(),
        answers: Answers::default(),
    })
}

/// Checks that the restart's copy fits. An update also needs room for the files that its rollback
/// replaces, so that it can always be undone.
async fn check_room_for(
    host: &mut impl DataHost,
    records: &Records,
    facts: &Facts,
) -> Result<(), Hold> {
    let task = &facts.task;
    let is_same_binary = task.target == facts.writer;
    let copies = match facts.layout.storage {
        Storage::Memory | Storage::Unknown => return Ok(()),
        _ if task.is_rollback && facts.targets_copy(CopyKind::WholeDirectory).is_some() => 1,
        _ if facts.files() != Files::Live || task.is_irreversible => return Ok(()),
        _ if task.is_rollback && is_same_binary => return Ok(()),
        _ if task.is_rollback || is_same_binary => 1,
        Storage::Directory => 2,
    };
    // The source of a restore is not spare, although no restart refers to it yet.
    let mut records = records.clone();
    if let Some(source) = &task.policy.restore_copy {
        records.retained.insert(source.clone(), None);
    }
    Ok(check_room(host, &records, copies).await?)
}

/// Returns the findings if the restart may proceed although replicated writes are not stored.
fn without_write_store(
    records: &Records,
    facts: &Facts,
    why: Unknown,
) -> Result<Vec<Finding>, Hold> {
    let policy = &facts.task.policy;
    if policy.accepts(REPLICATED_WRITES) || policy.recovery && records.may_miss_writes {
        return Ok(vec![Finding::WritesNotStored(why)]);
    }
    // A database that is down misses them whatever happens next.
    if facts.live == Live::Stopped && facts.task.is_rollback {
        return Ok(vec![Finding::Lost(LostData {
            model: REPLICATED_WRITES.to_owned(),
            records: None,
            cause: LossCause::Interrupted,
        })]);
    }
    let consent = consent(policy, [REPLICATED_WRITES.to_owned()].into());
    Err(Hold::WouldMissWrites { why, consent })
}

/// Returns what an operator should know about the scope of the checks.
fn remarks(facts: &Facts) -> Vec<Finding> {
    let policy = &facts.task.policy;
    let mut findings = Vec::from_iter(policy.skip_rehearsal.then_some(Finding::RehearsalSkipped));
    match &facts.live {
        Live::Counted(live) => {
            let with_cause = |model: String| match live.refused().find(|it| *it.0 == model) {
                Some((_, why)) => format!("{model} ({why})"),
                None => format!("{model} (its route returns 404)"),
            };
            let models = Vec::from_iter(live.uncounted().into_iter().map(with_cause));
            findings.extend((!models.is_empty()).then_some(Finding::NotCounted { models }));
            let is_misspelt = |model: &&String| {
                !live.models.contains_key(*model)
                    && ![REPLICATED_WRITES, OTHER_FILES].contains(&model.as_str())
            };
            let misspelt = policy.accept_loss.iter().filter(is_misspelt).cloned();
            findings.extend(misspelt.map(|model| Finding::NoSuchModel { model }));
        }
        Live::Uncounted { why, .. } if !policy.skip_rehearsal => {
            findings.push(Finding::CountedInTrials(why.clone()));
        }
        Live::Uncounted { .. } | Live::Stopped => {}
    }
    findings
}
