//! Tests an operator's drain, which keeps a node out of rotation during host maintenance.

use super::rig::{Rig, old};
use crate::base::digest::Digest;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{Answer, Notice, Report};
use crate::plans::progress::Step;

fn drained() -> Rig {
    let mut rig = Rig::new();
    rig.intend(Goal::Drain);
    while !rig.entered().contains(&Step::Drained) {
        rig.pass(250);
    }
    assert!(rig.drained && !rig.ready);
    rig
}

#[test]
fn it_returns_when_its_time_is_over_and_was_never_restarted() {
    let mut rig = drained();
    rig.pass(3_600_000);
    assert!(rig.drained && !rig.ready && rig.applied.answered.is_none());
    rig.applied.drain_over = true;
    assert_eq!(rig.finish(), Answer::Undrained);
    assert_eq!((rig.starts, rig.acted()), (0, false));
    rig.assert_clean();
}

/// Maintenance such as a kernel update reboots the host and stops the database.
#[test]
fn a_reboot_and_a_lost_quorum_change_nothing() {
    let mut rig = drained();
    rig.running = None;
    rig.contact = false;
    rig.pass(60_000);
    rig.now.boot = Digest::of(b"the next boot");
    rig.now.ms = 10_000;
    rig.crash();
    rig.pass(60_000);
    assert_eq!(
        rig.starts, 0,
        "only the operator may start a drained database"
    );
    (rig.running, rig.pid) = (Some(old().digest), 7);
    rig.pass(60_000);
    assert!(!rig.ready);
    rig.contact = true;
    rig.applied.drain_over = true;
    assert_eq!(rig.finish(), Answer::Undrained);
    let noticed = |report: &Report| match report {
        Report::Noticed(notice) => *notice != Notice::Changed,
        _ => false,
    };
    assert!(!rig.reports.iter().any(noticed), "{:?}", rig.reports);
    rig.assert_clean();
}

#[test]
fn a_database_that_was_down_gets_no_clients_when_it_is_started() {
    let mut rig = Rig::new();
    rig.running = None;
    rig.intend(Goal::Drain);
    while !rig.entered().contains(&Step::Drained) {
        rig.pass(250);
    }
    assert!(!rig.ready);
}
