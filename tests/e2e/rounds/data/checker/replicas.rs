//! Checks that each node holds the rows that its peers acknowledged, by value. An excuse covers
//! only the rows that were written while it applied.

use std::time::Duration;

use super::{Harm, Harms, RECOVERY_TIME, consent};
use crate::rounds::data::dataset::REPLICATED_WRITES;
use crate::rounds::data::history::{History, InjectedFault, Replica};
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
                || history
                    .faults
                    .iter()
                    .any(|fault| is_missed_in_fault(history, fault, replica.node, *at))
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

fn is_missed_in_fault(history: &History, fault: &InjectedFault, node: usize, at: Duration) -> bool {
    let (start, end) = (fault.period.start, fault.period.end);
    let is_reported = history
        .reported_losses
        .contains_key(&(fault.node, REPLICATED_WRITES));
    let is_lost_since = |since: Duration| {
        fault.node == node && is_reported && at + IN_FLIGHT > since && at < end + RECOVERY_TIME
    };
    match fault.kind {
        // A short stall makes Aegis repeat or reorder writes, with or without a plan. It sends to
        // its peers in turn, so that also happens on the other nodes.
        FaultKind::Stall => {
            let given_up = start + RESEND_TIME;
            let needs_report = given_up < end && plan_during(history, start, given_up).is_some();
            at + IN_FLIGHT > start && at < end + IN_FLIGHT && (is_reported || !needs_report)
        }
        FaultKind::KilledDaemon => is_lost_since(start),
        // The listener may have been delivering a write that it stored earlier in the restart.
        FaultKind::KilledListener => {
            let outage = history.outage_at(node, start);
            is_lost_since(outage.map_or(start, |outage| outage.start))
        }
        // None of these keeps a host from storing its peers' writes.
        FaultKind::Partition | FaultKind::FullDisk | FaultKind::KilledHelper => false,
        // Peers reject each other once they have users.
        FaultKind::ChangedLogin => at + IN_FLIGHT > start,
    }
}

/// Whether the node was down after a crash that happened while no update of it was in progress.
fn is_missed_outside_plan(history: &History, node: usize, at: Duration) -> bool {
    history.crash.is_some_and(|(_, since)| {
        at + IN_FLIGHT > since
            && history.is_crashed(node, at.max(since))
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
