//! Tests the detection of a database that crashes repeatedly.

use super::rig::{Rig, new, rollback, update};
use crate::base::failure::Class;
use crate::fleet::observation::Answer;

fn crashes(rig: &mut Rig) {
    rig.pid += 1;
    rig.pass(1_000);
}

fn is_healthy(rig: &Rig) -> bool {
    let probe = rig.host.memory.probe.as_ref();
    probe.is_some_and(|probe| probe.database.healthy)
}

#[test]
fn two_crashes_in_a_minute_make_it_unhealthy_until_it_stays_up() {
    let mut rig = Rig::new();
    crashes(&mut rig);
    assert!(is_healthy(&rig), "one crash is not a crash loop");
    crashes(&mut rig);
    assert!(
        !is_healthy(&rig) && rig.ready,
        "clients are served all the same"
    );
    rig.pass(50_000);
    assert!(!is_healthy(&rig));
    rig.pass(12_000);
    assert!(is_healthy(&rig));
    rig.pass(60_000);
    crashes(&mut rig);
    assert!(is_healthy(&rig), "old crashes should not count");
}

#[test]
fn a_new_binary_that_crashes_three_times_is_given_up_at_once() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    while rig.running != Some(new().digest) {
        rig.pass(250);
    }
    rig.pass(500);
    let began_ms = rig.now.ms;
    (0..3).for_each(|_| crashes(&mut rig));
    let answer = rig.finish();
    assert!(
        matches!(&answer, Answer::Failed { class: Class::HealthGateFailed, detail, .. } if detail.contains("3 times")),
        "{answer:?}"
    );
    assert!(rig.now.ms - began_ms < 5_000, "long before its deadline");
}

/// The process exits too quickly for any probe to see it. Without the manager's count, the node
/// would stay drained until the verify timeout.
#[test]
fn what_ends_at_its_start_is_given_up_by_its_managers_count() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    while rig.running != Some(new().digest) {
        rig.pass(250);
    }
    let began_ms = rig.now.ms;
    rig.running = None;
    // The count includes earlier crashes of the old binary.
    for restarts in 7..12 {
        rig.managed.restarts = restarts;
        rig.pass(500);
    }
    let answer = rig.finish();
    assert!(
        matches!(&answer, Answer::Failed { class: Class::HealthGateFailed, detail, .. } if detail.contains("3 times")),
        "{answer:?}"
    );
    assert!(rig.now.ms - began_ms < 5_000, "long before its deadline");
}

/// Otherwise a rollback with a short verify timeout would fail after a release that crash-loops.
#[test]
fn what_a_bad_release_did_is_not_held_against_the_one_before() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    while rig.running != Some(new().digest) {
        rig.pass(250);
    }
    rig.pass(500);
    (0..3).for_each(|_| crashes(&mut rig));
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    let began_ms = rig.now.ms;
    rig.intend(rollback(true));
    assert!(matches!(rig.finish(), Answer::RolledBack { .. }));
    assert!(rig.now.ms - began_ms < 30_000);
}

#[test]
fn planned_restarts_do_not_count() {
    let mut rig = Rig::new();
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    rig.intend(rollback(false));
    assert!(matches!(rig.finish(), Answer::RolledBack { .. }));
    assert!(rig.host.memory.restarts.is_empty());
}
