//! Tests daemon crashes and reboots. After a crash before or after any effect, the work resumes at
//! the same step, and no step takes effect twice.

use super::rig::{Dies, Rig, new, old, rollback, stage, update};
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{Answer, Notice};
use crate::host_machine::Effect;
use crate::plans::progress::Step;

const ACTS: [&str; 9] = [
    "drain",
    "wait_drained",
    "flush",
    "back_up",
    "prepare",
    "swap",
    "stop",
    "ask_peers",
    "start",
];

#[test]
fn a_daemon_that_dies_at_any_act_goes_on() {
    for act in ACTS {
        for dies in [Dies::Before, Dies::After] {
            let mut rig = Rig::new();
            rig.dies = Some((act, dies));
            rig.intend(update());
            let answer = rig.finish();
            assert!(
                matches!(answer, Answer::Updated { .. }),
                "{act} {dies:?}: {answer:?}"
            );
            assert_eq!(rig.dies, None, "{act} was reached");
            assert_eq!(rig.starts, 1, "{act} {dies:?}");
            assert_eq!(rig.running, Some(new().digest));
            assert_eq!(rig.notices(), Vec::<&Notice>::new(), "{act} {dies:?}");
            assert_eq!(rig.entered(), Step::TAKEN, "{act} {dies:?}");
            rig.assert_clean();
        }
    }
}

#[test]
fn a_daemon_that_dies_while_putting_back_puts_back() {
    for act in ["remove_prepared", "undrain"] {
        for dies in [Dies::Before, Dies::After] {
            let mut rig = Rig::new();
            rig.grants.remove(&PermitKind::Restart);
            rig.dies = Some((act, dies));
            rig.intend(update());
            let answer = rig.finish();
            assert!(matches!(answer, Answer::Returned { .. }), "{answer:?}");
            assert_eq!(rig.dies, None, "{act} was reached");
            rig.assert_clean();
        }
    }
}

#[test]
fn a_daemon_that_dies_in_a_rollback_goes_on() {
    for act in ["prepare", "swap", "stop", "start", "undrain"] {
        for dies in [Dies::Before, Dies::After] {
            let mut rig = Rig::new();
            rig.intend(update());
            rig.finish();
            rig.starts = 0;
            rig.dies = Some((act, dies));
            rig.intend(rollback(false));
            let answer = rig.finish();
            assert!(matches!(answer, Answer::RolledBack { .. }), "{answer:?}");
            assert_eq!(rig.dies, None, "{act} was reached");
            assert_eq!((rig.starts, rig.running), (1, Some(old().digest)), "{act}");
            rig.assert_clean();
        }
    }
}

#[test]
fn a_daemon_that_restarts_at_every_moment_still_ends() {
    let mut rig = Rig::new();
    rig.intend(update());
    for _ in 0..200 {
        if rig.applied.answered.is_some() {
            break;
        }
        rig.crash();
        rig.pass(4_000);
    }
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    assert_eq!(rig.starts, 1);
    rig.assert_clean();
}

#[test]
fn restarts_beside_a_live_database_touch_nothing() {
    let mut rig = Rig::new();
    for _ in 0..20 {
        rig.crash();
        rig.pass(1_000);
    }
    assert_eq!((rig.pid, rig.acts.len()), (1, 0));
    assert_eq!(rig.notices(), Vec::<&Notice>::new());
}

#[test]
fn a_reboot_ends_every_lease() {
    let mut rig = Rig::new();
    rig.grants.remove(&PermitKind::Restart);
    rig.intend(update());
    while !rig.entered().contains(&Step::Swapping) {
        rig.pass(250);
    }
    // Reboot right after a request, while the lease would still be valid by its time alone.
    let asked = rig.asked.len();
    while rig.asked.len() == asked {
        rig.pass(250);
    }
    let granted = rig.asked.last().cloned().expect("it asked");
    // After a reboot, the clock can have the same value as when the permit was requested.
    rig.now.boot = crate::base::digest::Digest::of(b"another boot");
    rig.applied.open.push(granted.clone());
    rig.crash();
    // The drain grace period starts over.
    while rig.asked.last() == Some(&granted) {
        assert!(!rig.acts.contains(&"swap"));
        rig.pass(250);
    }
    assert!(!rig.acts.contains(&"swap"));
    assert!(
        rig.asked
            .last()
            .is_some_and(|ask| ask.attempt > granted.attempt)
    );
}

#[test]
fn a_report_that_is_lost_is_said_again_and_one_that_is_applied_is_not() {
    let mut rig = Rig::new();
    rig.contact = false;
    rig.intend(stage(None));
    rig.pass(3_000);
    assert!(!rig.host.ledger.outbox.is_empty());
    rig.contact = true;
    assert_eq!(rig.finish(), Answer::Staged);
    rig.pass(2_000);
    assert!(rig.host.ledger.outbox.is_empty());
    let answers = rig.reports.len();
    rig.pass(5_000);
    assert_eq!(rig.reports.len(), answers);
}

#[test]
fn nothing_begins_while_an_older_act_is_in_flight() {
    let mut rig = Rig::new();
    let act = Effect::Flush {
        delegates: false,
        timeout: Rig::deadlines().flush,
    };
    rig.hold(act.name());
    rig.intend(update());
    rig.pass(10_000);
    assert_eq!(rig.acts.last(), Some(&"flush"));
    rig.intend(rollback(false));
    rig.pass(10_000);
    assert_eq!(
        rig.acts.last(),
        Some(&"flush"),
        "the previous effect is still running"
    );
    rig.release();
    assert!(matches!(rig.finish(), Answer::RolledBack { .. }));
    assert_eq!(rig.starts, 0);
    rig.assert_clean();
}
