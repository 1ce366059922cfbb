//! Checks that each node holds the rows that its peers acknowledged, by value. An excuse covers
//! only the rows that were written while it applied.

use std::time::Duration;

use super::{Harm, Harms, consent};
use crate::rounds::data::dataset::REPLICATED_WRITES;
use crate::rounds::data::history::{History, Replica};
use crate::rounds::data::ledger::BEFORE_ROLL;
use crate::rounds::data::script::{FaultKind, Script};
use crate::rounds::harness::cli::CommandRun;
use crate::rounds::harness::hosts::name;

/// How long a write may be on its way to a peer.
const IN_FLIGHT: Duration = Duration::from_secs(2);
/// Aegis gives up on a peer after three timeouts of 5 seconds.
const RESEND_TIME: Duration = Duration::from_secs(15);

pub fn check(script: &Script, history: &History, harms: &mut Harms) {
    for replica in &history.replicas {
        let is_excused = |at: &Duration| {
            is_accepted(script, history, replica, *at)
                || is_missed_in_fault(history, *at)
                || is_missed_outside_plan(history, replica.node, *at)
        };
        let rows = Vec::from_iter(
            replica
                .mismatches
                .iter()
                .filter(|row| !row.written_at.iter().any(is_excused)),
        );
        for row in &rows {
            let follows_crash =
                |(node, at)| node == replica.node && row.written_at.last() > Some(&at);
            let harm = if history.crash.is_some_and(follows_crash) {
                Harm::ReplicatedRowsLostInCrash
            } else {
                Harm::ReplicatedRowsLost
            };
            let (node, origin) = (name(replica.node), name(replica.origin));
            let (dataset, count) = (replica.dataset, rows.len());
            harms.report(
                harm,
                format!("{dataset:?} on {node}: {count} rows from {origin} differ, such as {row}"),
            );
        }
    }
}

fn is_accepted(script: &Script, history: &History, replica: &Replica, at: Duration) -> bool {
    let discards_row = |run: &CommandRun| {
        if run.is("rollback") {
            at != BEFORE_ROLL && at < run.ended
        } else {
            script.release.damages("sql")
        }
    };
    let missed = consent::given(history, replica.node, REPLICATED_WRITES);
    // An origin that has lost a row still replicates the statements that fail to change it.
    [replica.node, replica.origin]
        .into_iter()
        .flat_map(|node| consent::given(history, node, "sql"))
        .any(discards_row)
        || missed.iter().any(|run| at + IN_FLIGHT > run.started)
}

/// Aegis sends to its peers in turn, so a fault on one node can cost a row on another.
fn is_missed_in_fault(history: &History, at: Duration) -> bool {
    let is_reported = history
        .reported_losses
        .keys()
        .any(|(_, model)| *model == REPLICATED_WRITES);
    let mut faults = history
        .faults
        .iter()
        .filter(|(_, period)| at + IN_FLIGHT > period.start);
    faults.any(|(kind, period)| match kind {
        // A short stall makes Aegis repeat or reorder writes, with or without a plan.
        FaultKind::Stall => {
            let given_up = period.start + RESEND_TIME;
            let needs_report =
                given_up < period.end && plan_during(history, period.start, given_up).is_some();
            at < period.end + IN_FLIGHT && (is_reported || !needs_report)
        }
        FaultKind::KilledDaemon | FaultKind::KilledHelper | FaultKind::KilledListener => {
            is_reported
        }
        // Neither keeps a host from storing its peers' writes.
        FaultKind::Partition | FaultKind::FullDisk => false,
        // Peers reject each other once they have users.
        FaultKind::ChangedLogin => true,
    })
}

/// Whether the node was down after a crash that happened while no update of it was in progress.
fn is_missed_outside_plan(history: &History, node: usize, at: Duration) -> bool {
    history.crash.is_some_and(|(crashed, since)| {
        let mut audits = history
            .audits
            .iter()
            .filter(|audit| audit.node == node && audit.is_ready);
        crashed == node
            && at + IN_FLIGHT > since
            && !audits
                .any(|audit| history.has_restarted(node, since..audit.started) && audit.ended < at)
            && plan_during(history, since, since).is_none_or(|run| !run.line.contains("--url"))
    })
}

fn plan_during(history: &History, from: Duration, to: Duration) -> Option<&CommandRun> {
    let mut plans = history
        .commands
        .iter()
        .filter(|run| run.starts_plan() && !history.is_interrupted(run));
    plans.find(|run| run.started < from && to < run.ended)
}
