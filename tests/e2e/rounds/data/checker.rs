//! Finds the harm in a round's history. It uses only what clients and the operator could see.

use std::collections::BTreeMap;
use std::time::Duration;

use super::client::Dataset;
use super::history::{Audit, History};
use super::script::{FaultKind, Mode, Release, Script};
use crate::real_aegis::OLD;
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;

/// How long a loss may take to appear in `status` after a client could see it.
const REPORT_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    // Acknowledged writes are gone at the end, with no consent and no report. The kind names what
    // preceded the loss.
    LostInRequestedRollback,
    LostInAutomaticRollback,
    /// The release damaged data, and a retry or a replacement plan came before the recovery.
    LostAfterRetry,
    LostInUpdate,

    ServedWithMissingData,
    StatusOkWithMissingData,
    /// A node lacks rows that its peers took during its planned restart.
    ReplicatedRowsLost,
    /// The operator had to accept a loss that did not happen.
    NeedlessConsent,
    /// Following the advice did not lead to a healthy cluster on one version.
    DeadEnd,
    /// A good release failed without a fault, or `status` reported lost secrets without a cause.
    FalseAlarm,
    BadReleasePassed,
}

/// The first example of each kind of harm.
pub type Harms = BTreeMap<Harm, String>;

pub fn check(script: &Script, history: &History) -> Harms {
    let mut harms = Harms::new();
    let mut report = |harm, example| {
        harms.entry(harm).or_insert(example);
    };
    for node in 0..script.nodes {
        let audits = Vec::from_iter(history.audits.iter().filter(|audit| audit.node == node));
        for dataset in Dataset::all() {
            check_dataset(script, history, &audits, dataset, &mut report);
        }
    }
    check_commands(script, history, &mut report);
    if consent_time(history, "sql").is_none()
        && consent_time(history, "replicated-writes").is_none()
    {
        for (node, count) in &history.missing_replicas {
            report(
                Harm::ReplicatedRowsLost,
                format!("{} lacks {count} rows", name(*node)),
            );
        }
    }
    for (node, model) in history.reported_losses.keys() {
        if *model == Dataset::Secrets.model()
            && !(script.uses_secrets() && script.may_lose_secrets())
        {
            report(
                Harm::FalseAlarm,
                format!("`status` reported that {} lost secrets", name(*node)),
            );
        }
    }
    if let Some(status) = &history.dead_end {
        report(Harm::DeadEnd, status.clone());
    }
    harms
}

/// Checks one dataset in the audits of one node.
fn check_dataset(
    script: &Script,
    history: &History,
    audits: &[&Audit],
    dataset: Dataset,
    report: &mut impl FnMut(Harm, String),
) {
    let lacks_data = |audit: &Audit| audit.discrepancies.contains_key(&dataset);
    // Neither consent nor a report excuses the loss of secrets that could have been carried.
    let is_excusable = dataset != Dataset::Secrets || script.may_lose_secrets();
    let is_unexcused = |audit: &Audit| {
        let reported = history.reported_losses.get(&(audit.node, dataset.model()));
        let is_known = consent_time(history, dataset.model())
            .is_some_and(|time| time <= audit.ended)
            || reported.is_some_and(|time| *time <= audit.ended + REPORT_DELAY);
        let is_excused = is_excusable && is_known;
        lacks_data(audit) && !is_excused
    };
    let describe = |audit: &Audit| {
        let (node, found) = (name(audit.node), &audit.discrepancies[&dataset]);
        format!(
            "at {:.1?}, {dataset:?} on {node} ({}): {found}",
            audit.ended, audit.version
        )
    };
    if let Some(audit) = audits
        .iter()
        .find(|audit| audit.is_ready && is_unexcused(audit))
    {
        report(Harm::ServedWithMissingData, describe(audit));
    }
    for period in audits.split(|audit| !is_unexcused(audit)) {
        let [first, .., last] = period else { continue };
        let mut statuses = history.ok_statuses.iter();
        if statuses.any(|(started, ended)| *started > first.ended && *ended < last.started) {
            report(Harm::StatusOkWithMissingData, describe(first));
        }
    }
    // A node that is still out of rotation may yet get its data back.
    if let Some(last) = audits
        .last()
        .filter(|last| last.is_ready && is_unexcused(last))
    {
        let first = audits
            .iter()
            .rev()
            .take_while(|audit| lacks_data(audit))
            .last()
            .unwrap();
        let served = audits
            .iter()
            .find(|audit| audit.is_ready && audit.started >= first.started);
        report(
            classify_loss(script, history, dataset, served.unwrap()),
            describe(last),
        );
    }
}

/// Names a loss after the commands before `audit`, the first in which the node served without the
/// data.
fn classify_loss(script: &Script, history: &History, dataset: Dataset, audit: &Audit) -> Harm {
    // Exit codes 2 and 3 mean that the command was rejected.
    let took_effect =
        |run: &&CommandRun| run.started < audit.ended && !matches!(run.exit_code, 2 | 3);
    let commands = Vec::from_iter(history.commands.iter().filter(took_effect));
    let is_damaged = script.release.damaged_dataset().map(Dataset::model) == Some(dataset.model());
    let is_retry = |run: &&CommandRun| run.is("node retry") || run.is("restart") || run.is("roll");
    if is_damaged && commands.iter().skip(1).any(is_retry) {
        Harm::LostAfterRetry
    } else if audit.version != OLD {
        Harm::LostInUpdate
    } else if commands.iter().any(|run| run.is("rollback")) {
        Harm::LostInRequestedRollback
    } else {
        Harm::LostInAutomaticRollback
    }
}

fn check_commands(script: &Script, history: &History, report: &mut impl FnMut(Harm, String)) {
    let describe = |run: &CommandRun| format!("`{}` exited with {}", run.line, run.exit_code);
    let roll = history
        .commands
        .iter()
        .min_by_key(|run| run.started)
        .unwrap();
    let is_interrupted = history
        .commands
        .iter()
        .any(|run| run.started > roll.started && run.started < roll.ended);
    let must_pass = script.release == Release::Good && script.faults.is_empty();
    if must_pass && !is_interrupted && roll.exit_code != 0 {
        report(Harm::FalseAlarm, describe(roll));
    }
    let must_fail = !matches!(script.release, Release::Good | Release::CrashesLater(_));
    if must_fail && !is_interrupted && roll.exit_code == 0 {
        report(Harm::BadReleasePassed, describe(roll));
    }
    if script.mode == Mode::Good {
        let refusals = history
            .commands
            .iter()
            .filter(|run| run.is("rollback") && run.exit_code != 0);
        for run in refusals {
            report(Harm::FalseAlarm, describe(run));
        }
    }
    for run in history.commands.iter().filter(|run| run.exit_code == 0) {
        for model in run.accepted_models() {
            if !may_have_lost(script, history, model, run.started) {
                report(
                    Harm::NeedlessConsent,
                    format!("`{}` lost no {model}", run.line),
                );
            }
        }
    }
}

fn may_have_lost(script: &Script, history: &History, model: &str, since: Duration) -> bool {
    // The audits do not cover the rows that a node received from its peers.
    if script.replicates() && matches!(model, "sql" | "replicated-writes") {
        return true;
    }
    // A refused login needs consent, but the secrets are still carried if it works again in time.
    if model == Dataset::Secrets.model()
        && script.uses_secrets()
        && script.has_fault(FaultKind::ChangedLogin)
    {
        return true;
    }
    let audits = history
        .audits
        .iter()
        .filter(|audit| audit.is_ready && audit.ended > since);
    audits
        .flat_map(|audit| audit.discrepancies.keys())
        .any(|dataset| dataset.model() == model)
}

/// Returns when the operator first accepted a loss in this model.
fn consent_time(history: &History, model: &str) -> Option<Duration> {
    let consents = history
        .commands
        .iter()
        .filter(|run| run.accepted_models().contains(&model));
    consents.map(|run| run.started).min()
}
