//! Checks that each node keeps the writes that it acknowledged.

use std::time::Duration;

use super::{Harm, Harms, consent};
use crate::real_aegis::OLD;
use crate::rounds::data::dataset::{Dataset, VAULT};
use crate::rounds::data::history::{Audit, History, InjectedFault};
use crate::rounds::data::ledger::Mismatch;
use crate::rounds::data::script::{FaultKind, Release, Script};
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;

/// How long a loss may take to appear in `status` after a client could see it.
const REPORT_DELAY: Duration = Duration::from_secs(10);
/// The faults that can let clients in while a node restarts.
const KILLS: [FaultKind; 3] = [
    FaultKind::KilledDaemon,
    FaultKind::KilledHelper,
    FaultKind::KilledListener,
];

pub fn check(script: &Script, history: &History, harms: &mut Harms) {
    for node in 0..script.nodes {
        let audits = Vec::from_iter(history.audits.iter().filter(|audit| audit.node == node));
        for dataset in script.datasets() {
            check_dataset(script, history, &audits, dataset, harms);
        }
    }
    let is_undisturbed = script.release == Release::Good && history.faults.is_empty();
    for &(node, model) in history.reported_losses.keys() {
        if is_undisturbed || (model == VAULT && !may_lose_secrets(history, node)) {
            harms.report(
                Harm::FalseAlarm,
                format!("`status` reported that {} lost {model}", name(node)),
            );
        }
    }
    for dataset in &history.unsaved_after_roll {
        if dataset.model() != VAULT {
            harms.report(
                Harm::DiskFilled,
                format!("the next restart loses {dataset:?}"),
            );
        }
    }
}

/// Checks one dataset in the audits of one node.
fn check_dataset(
    script: &Script,
    history: &History,
    audits: &[&Audit],
    dataset: Dataset,
    harms: &mut Harms,
) {
    let is_harmed = |audit: &Audit| {
        audit.mismatches.contains_key(&dataset)
            && !is_accepted(script, history, audit, dataset)
            && !(has_outside_cause(script, history, audit.node, dataset)
                && is_reported(history, audit, dataset))
    };
    let describe = |audit: &Audit| {
        let (node, records) = (name(audit.node), &audit.mismatches[&dataset]);
        format!(
            "at {:.1?}, {dataset:?} on {node} ({}): {} records differ, such as {}",
            audit.ended,
            audit.version,
            records.len(),
            records[0]
        )
    };
    for period in audits.split(|audit| !is_harmed(audit)) {
        let [first, .., last] = period else { continue };
        let mut statuses = history.ok_statuses.iter();
        if statuses.any(|(started, ended)| *started > first.ended && *ended < last.started) {
            harms.report(Harm::StatusOkWithMissingData, describe(first));
        }
    }
    // A node that is out of rotation may yet get its data back.
    let mut served = audits.iter().filter(|audit| audit.is_ready);
    if let Some(first) = served.clone().find(|audit| is_harmed(audit)) {
        harms.report(Harm::ServedWithMissingData, describe(first));
        if let Some(last) = served.next_back().filter(|last| is_harmed(last)) {
            harms.report(classify(script, history, dataset, first), describe(last));
        }
    }
}

fn is_accepted(script: &Script, history: &History, audit: &Audit, dataset: Dataset) -> bool {
    let mut consents = consent::given(history, audit.node, dataset.model());
    consents.retain(|run| run.started <= audit.ended);
    consents.iter().any(|run| {
        if dataset.model() == VAULT {
            may_lose_secrets(history, audit.node)
        } else if script.is_unsaved(dataset) {
            // These records end with the first process, so a later consent comes too late.
            !history.has_restarted(audit.node, Duration::ZERO..run.started)
        } else {
            // A rollback may discard only the changes since the roll.
            !(run.is("rollback") && audit.mismatches[&dataset].iter().any(Mismatch::is_original))
        }
    })
}

/// Whether a fault or the database itself can have caused a loss that no updater could prevent.
fn has_outside_cause(script: &Script, history: &History, node: usize, dataset: Dataset) -> bool {
    if dataset.model() == VAULT {
        may_lose_secrets(history, node)
    } else if script.is_unsaved(dataset) {
        // Only the live process can show these records.
        history.has_fault_on(node, &[FaultKind::Stall])
    } else {
        script.release.damages(dataset.model()) && history.has_fault_on(node, &KILLS)
    }
}

/// Whether a secret may have been impossible to export.
fn may_lose_secrets(history: &History, node: usize) -> bool {
    history.crash.is_some_and(|(crashed, _)| crashed == node)
        || history.has_fault_on(node, &KILLS)
        || history.has_fault_on(node, &[FaultKind::ChangedLogin, FaultKind::Stall])
}

fn is_reported(history: &History, audit: &Audit, dataset: Dataset) -> bool {
    let mut deadline = audit.ended + REPORT_DELAY;
    for InjectedFault { kind, period, .. } in &history.faults {
        if matches!(kind, FaultKind::KilledDaemon | FaultKind::Partition) && period.start < deadline
        {
            deadline = deadline.max(period.end + REPORT_DELAY);
        }
    }
    let reported = history.reported_losses.get(&(audit.node, dataset.model()));
    reported.is_some_and(|at| *at <= deadline)
}

/// Names a loss after the commands before `audit`, the first in which the node served without the
/// data.
fn classify(script: &Script, history: &History, dataset: Dataset, audit: &Audit) -> Harm {
    let took_effect = |run: &&CommandRun| run.started < audit.ended && !run.is_rejected();
    let commands = Vec::from_iter(history.commands.iter().filter(took_effect));
    let is_retry = |run: &&CommandRun| run.is("node retry") || run.is("restart") || run.is("roll");
    if script.is_unsaved(dataset) {
        Harm::UnsavedRecordsLost
    } else if script.release.damages(dataset.model()) && commands.iter().skip(1).any(is_retry) {
        Harm::LostAfterRetry
    } else if audit.version != OLD {
        Harm::LostInUpdate
    } else if commands.iter().any(|run| run.is("rollback")) {
        Harm::LostInRequestedRollback
    } else {
        Harm::LostInAutomaticRollback
    }
}
