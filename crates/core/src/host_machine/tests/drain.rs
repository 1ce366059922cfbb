//! Tests an operator's drain, which keeps a node out of client rotation during host maintenance.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, and `finish` runs until it reports a
//! result.

use super::harness::{Harness, old};
use crate::base::digest::Digest;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{IntentResult, Notice, Report};
use crate::plans::progress::Step;

/// Returns a host that an operator has drained.
fn drained() -> Harness {
    let mut rig = Harness::new();
    rig.apply_intent(Goal::Drain);
    while !rig.entered_steps().contains(&Step::Drained) {
        rig.run_for(250);
    }
    assert!(rig.drained && !rig.ready);
    rig
}

#[test]
fn drain_expires_without_restart() {
    let mut rig = drained();
    rig.run_for(3_600_000);
    assert!(rig.drained && !rig.ready && rig.applied.result.is_none());
    // The cluster reports that the drain's duration has elapsed.
    rig.applied.drain_over = true;
    assert_eq!(rig.finish(), IntentResult::Undrained);
    // The database was never restarted, and its binary was never swapped.
    assert_eq!((rig.starts, rig.passed_commit_point()), (0, false));
    rig.assert_clean();
}

/// Maintenance such as a kernel update reboots the host and stops the database.
#[test]
fn drain_survives_reboot_and_quorum_loss() {
    let mut rig = drained();
    // The database stops, the host loses contact with the cluster, and then it reboots.
    rig.running = None;
    rig.contact = false;
    rig.run_for(60_000);
    rig.now.boot = Digest::of(b"the next boot");
    rig.now.ms = 10_000;
    rig.crash();
    rig.run_for(60_000);
    assert_eq!(
        rig.starts, 0,
        "only the operator may start a drained database"
    );
    // The operator starts the database, with a new PID. The node stays drained.
    (rig.running, rig.pid) = (Some(old().digest), 7);
    rig.run_for(60_000);
    assert!(!rig.ready);
    rig.contact = true;
    rig.applied.drain_over = true;
    assert_eq!(rig.finish(), IntentResult::Undrained);
    // None of this is reported as an external change. `Notice::Changed` is only a routine health
    // update.
    let noticed = |report: &Report| match report {
        Report::Noticed(notice) => *notice != Notice::Changed,
        _ => false,
    };
    assert!(!rig.reports.iter().any(noticed), "{:?}", rig.reports);
    rig.assert_clean();
}

#[test]
fn drain_of_stopped_database_disables_readiness() {
    let mut rig = Harness::new();
    rig.running = None;
    rig.apply_intent(Goal::Drain);
    while !rig.entered_steps().contains(&Step::Drained) {
        rig.run_for(250);
    }
    assert!(!rig.ready);
}
