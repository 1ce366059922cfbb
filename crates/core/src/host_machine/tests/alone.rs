//! Tests recovery on a host without a quorum, and the detection of external changes.

use super::rig::{Rig, binary, new, old, stage, update};
use crate::base::digest::Digest;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{Answer, Notice};
use crate::host_machine::ledger::Alone;
use crate::host_machine::{Failure, FailureKind, Input, Process};
use crate::plans::deadlines::Deadlines;
use crate::plans::progress::Step;

#[test]
fn alone_before_the_boundary_the_node_takes_traffic_again() {
    let mut rig = Rig::new();
    rig.grants.remove(&PermitKind::Restart);
    rig.intend(update());
    while !rig.entered().contains(&Step::Swapping) {
        rig.pass(250);
    }
    rig.contact = false;
    rig.pass(12_000);
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), Answer::Returned { .. }));
}

#[test]
fn alone_past_the_boundary_the_step_is_finished() {
    let mut rig = Rig::new();
    rig.failures = vec![("start", Failure::new(FailureKind::Passing, "no"))];
    rig.intend(update());
    while !rig.acts.contains(&"stop") {
        rig.pass(250);
    }
    rig.contact = false;
    rig.pass(30_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
}

#[test]
fn alone_with_a_binary_that_does_not_serve_the_way_back_is_restored_once() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    while !rig.acts.contains(&"stop") {
        rig.pass(250);
    }
    rig.contact = false;
    rig.pass(60_000);
    assert_eq!((rig.starts, rig.running), (2, Some(old().digest)));
    rig.sick.insert(old().digest);
    rig.pass(60_000);
    assert_eq!(rig.starts, 2, "once");
    rig.sick.remove(&old().digest);
    rig.pass(1_000);
    rig.contact = true;
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    rig.pass(20_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ActedIsolated { .. }]
    ));
    rig.assert_clean();
}

#[test]
fn alone_a_database_that_heals_before_it_is_stopped_is_not_restored() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    while !rig.acts.contains(&"stop") {
        rig.pass(250);
    }
    rig.contact = false;
    rig.heals_at = Some("prepare");
    rig.pass(60_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
}

#[test]
fn alone_with_its_database_down_it_starts_what_is_installed() {
    let mut rig = Rig::new();
    rig.contact = false;
    rig.pass(15_000);
    rig.running = None;
    rig.pass(1_000);
    assert_eq!((rig.starts, rig.running), (1, Some(old().digest)));
    rig.contact = true;
    rig.pass(5_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ActedIsolated { .. }]
    ));
    assert_eq!(rig.host.ledger.alone, None);
}

#[test]
fn with_contact_a_database_that_is_down_is_not_started_by_itself() {
    let mut rig = Rig::new();
    rig.running = None;
    rig.pass(60_000);
    assert_eq!(rig.starts, 0);
}

#[test]
fn alone_it_never_starts_a_file_that_it_does_not_know() {
    let mut rig = Rig::new();
    rig.contact = false;
    rig.pass(15_000);
    rig.installed = Digest::of(b"somebody else's");
    rig.running = None;
    rig.pass(60_000);
    assert!(rig.acts.is_empty());
}

#[test]
fn unknown_hands_are_noticed_once_and_our_own_are_not() {
    let mut rig = Rig::new();
    rig.installed = Digest::of(b"somebody else's");
    rig.pass(5_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ExternalChange { .. }]
    ));
    let mut rig = Rig::new();
    rig.pid = 77;
    rig.pass(5_000);
    assert_eq!(
        rig.notices(),
        Vec::<&Notice>::new(),
        "our supervisor restarted it"
    );
    rig.kept = false;
    rig.pid = 78;
    rig.pass(5_000);
    assert_eq!(rig.notices().len(), 1);
    // The supervisor starts only the installed binary, so any other is an external change.
    let mut rig = Rig::new();
    rig.running = Some(Digest::of(b"somebody else's"));
    rig.pass(5_000);
    assert_eq!(rig.notices().len(), 1);
    let is = |pid| Process {
        pid,
        started: 1,
        kept: true,
    };
    assert!(is(1).is(&is(1)) && !is(1).is(&is(2)));
}

#[test]
fn a_healthy_database_is_left_as_it_is() {
    let mut rig = Rig::new();
    rig.applied.live = false;
    rig.intend(stage(None));
    rig.pass(60_000);
    assert!(rig.acts.is_empty());
    rig.intend(Goal::Revert);
    assert_eq!(rig.finish(), Answer::Reverted);
}

#[test]
fn alone_a_node_kept_from_traffic_for_work_that_is_not_begun_is_given_back() {
    let mut rig = Rig::new();
    rig.intend(update());
    while rig.ready {
        rig.pass(250);
    }
    assert!(
        !rig.drained,
        "the adapter drains only after the grace period"
    );
    rig.grants.clear();
    rig.intend(update());
    rig.contact = false;
    rig.pass(11_000);
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), Answer::Returned { .. }));
}

#[test]
fn alone_a_database_that_runs_is_left_to_run_however_sick() {
    let mut rig = Rig::new();
    rig.contact = false;
    rig.sick.insert(old().digest);
    rig.pass(60_000);
    assert_eq!(
        (rig.acts.as_slice(), rig.host.ledger.alone),
        ([].as_slice(), None)
    );
}

/// An updated node crashes without a quorum. The host starts it and waits for the plan's timeouts.
#[test]
fn alone_what_was_started_has_the_time_of_its_plan_to_serve_before_the_way_back_is_taken() {
    let mut rig = Rig::new();
    rig.intend(update());
    rig.finish();
    rig.contact = false;
    rig.pass(12_000);
    rig.sick.insert(new().digest);
    (rig.running, rig.acts) = (None, Vec::new());
    rig.pass(250);
    assert_eq!(rig.acts, ["start"]);
    let Some(Alone::Started { at_ms }) = rig.host.ledger.alone else {
        panic!("{:?}", rig.host.ledger.alone);
    };
    let deadlines = Rig::deadlines();
    rig.now.ms = at_ms + deadlines.start.0 + deadlines.verify.0 - 1;
    rig.tell(Input::HealthProbe(rig.probe()));
    assert_eq!(rig.acts, ["start"]);
    rig.now.ms += 1;
    rig.tell(Input::HealthProbe(rig.probe()));
    rig.pass(1_000);
    assert_eq!(rig.acts, ["start", "prepare", "swap", "stop", "start"]);
    assert_eq!(rig.running, Some(old().digest));
}

#[test]
fn alone_it_starts_what_ran_here_and_what_was_good_here() {
    for (ran, lies) in [(new(), new()), (new(), old())] {
        let mut rig = Rig::new();
        rig.sick.insert(new().digest);
        (rig.running, rig.installed) = (Some(ran.digest), lies.digest);
        rig.contact = false;
        rig.pass(15_000);
        assert_eq!(rig.host.ledger.good, Some(old()));
        rig.running = None;
        rig.pass(1_000);
        assert_eq!((rig.starts, rig.running), (1, Some(lies.digest)));
    }
}

/// A package upgrade followed by a reboot, after which systemd or PM2 starts the installed binary.
#[test]
fn a_file_that_somebody_installed_and_that_never_serves_gives_way_to_the_last_good_one() {
    let mut rig = Rig::new();
    rig.pass(2_000);
    let packaged = binary("2.0.0").digest;
    rig.sick.insert(packaged);
    (rig.running, rig.installed) = (Some(packaged), packaged);
    let deadlines = Deadlines::default();
    rig.pass(deadlines.start.0 + deadlines.verify.0 - 2_000);
    assert_eq!(
        rig.acts,
        Vec::<&str>::new(),
        "no restore before the timeouts"
    );
    rig.pass(5_000);
    assert_eq!(rig.acts, ["prepare", "swap", "stop", "start"]);
    assert_eq!(rig.running, Some(old().digest));
    let told = rig.notices();
    assert!(
        matches!(&told[..], [.., Notice::ExternalChange { detail }] if detail.contains("restored the last good binary")),
        "{told:?}"
    );

    // A binary stays if an operator accepted it or it is healthy.
    for accepted in [true, false] {
        let mut rig = Rig::new();
        rig.pass(2_000);
        rig.sick.extend(accepted.then_some(packaged));
        rig.applied.accepted = accepted.then_some(packaged);
        (rig.running, rig.installed) = (Some(packaged), packaged);
        rig.pass(deadlines.start.0 + deadlines.verify.0 + 5_000);
        assert_eq!(rig.acts, Vec::<&str>::new());
    }
}

#[test]
fn alone_a_database_that_heals_after_the_swap_is_not_stopped_and_gets_its_file_back() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    rig.acts.clear();
    (rig.contact, rig.heals_at) = (false, Some("swap"));
    rig.pass(75_000);
    assert!(
        rig.acts
            .starts_with(&["prepare", "swap", "prepare", "swap"]),
        "{:?}",
        rig.acts
    );
    assert!(!rig.acts.contains(&"stop"));
    assert_eq!(
        (rig.running, rig.installed),
        (Some(new().digest), new().digest)
    );
}

#[test]
fn alone_a_database_that_is_well_and_ill_by_turns_has_its_file_swapped_once() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    rig.acts.clear();
    (rig.contact, rig.heals_at) = (false, Some("swap"));
    rig.pass(75_000);
    rig.heals_at = None;
    for _ in 0..5 {
        rig.sick.insert(new().digest);
        rig.pass(1_000);
        rig.sick.clear();
        rig.pass(1_000);
    }
    let swaps = rig.acts.iter().filter(|act| **act == "swap");
    assert_eq!(
        swaps.count(),
        2,
        "expected one swap and its undo: {:?}",
        rig.acts
    );
    rig.sick.insert(new().digest);
    rig.pass(75_000);
    assert_eq!(
        rig.running,
        Some(old().digest),
        "a database that stays unhealthy should be restored"
    );
}
