//! Tests recovery on a host without a quorum, and the detection of changes made outside
//! aegis-updates.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` *isolates* the host, which it notices
//! after some time without a Raft commit.
//!
//! The *commit point* is the swap of the binary. Before it, a *revert* returns the node to rotation
//! unchanged. After it, only a rollback can undo the update. A *permit* is a short lease that a
//! host needs from the leader before it drains or restarts its database.

use super::harness::{Harness, binary, new, old, stage, update};
use crate::base::digest::Digest;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{IntentResult, Notice};
use crate::host_machine::ledger::IsolatedRecovery;
use crate::host_machine::{Failure, FailureKind, Input, Process};
use crate::plans::deadlines::Deadlines;
use crate::plans::progress::Step;

#[test]
fn isolation_before_commit_point_reverts_node() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    rig.contact = false;
    rig.run_for(12_000);
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), IntentResult::GrantReturned { .. }));
}

#[test]
fn isolation_after_commit_point_finishes_update() {
    let mut rig = Harness::new();
    // The first start fails, so the update is still running when contact is lost.
    rig.failures = vec![("start", Failure::new(FailureKind::Transient, "no"))];
    rig.apply_intent(update());
    while !rig.effects.contains(&"stop") {
        rig.run_for(250);
    }
    rig.contact = false;
    rig.run_for(30_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
}

#[test]
fn isolated_host_restores_rollback_target_once() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    while !rig.effects.contains(&"stop") {
        rig.run_for(250);
    }
    rig.contact = false;
    rig.run_for(60_000);
    assert_eq!((rig.starts, rig.running), (2, Some(old().digest)));
    // The restored binary fails too, but the host does not try again.
    rig.unhealthy.insert(old().digest);
    rig.run_for(60_000);
    assert_eq!(rig.starts, 2, "the restore should be attempted only once");
    // When contact returns, the host reports the failure and its own action.
    rig.unhealthy.remove(&old().digest);
    rig.run_for(1_000);
    rig.contact = true;
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.run_for(20_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ActedIsolated { .. }]
    ));
    rig.assert_clean();
}

#[test]
fn recovery_before_swap_cancels_restore() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    while !rig.effects.contains(&"stop") {
        rig.run_for(250);
    }
    rig.contact = false;
    // The database becomes healthy while the restore prepares the old binary.
    rig.heals_at = Some("prepare");
    rig.run_for(60_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
}

#[test]
fn isolated_host_starts_stopped_database() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.run_for(15_000);
    rig.running = None;
    rig.run_for(1_000);
    assert_eq!((rig.starts, rig.running), (1, Some(old().digest)));
    rig.contact = true;
    rig.run_for(5_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ActedIsolated { .. }]
    ));
    assert_eq!(rig.host.ledger.recovery, None);
}

/// The boot-time clock starts from zero after a reboot. A start time from the previous boot would
/// postpone the timeout by the old uptime.
#[test]
fn reboot_restarts_the_timeout_of_an_isolated_start() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.now.ms = 86_400_000;
    rig.unhealthy.insert(old().digest);
    rig.running = None;
    rig.run_for(15_000);
    let recovery = rig.host.ledger.recovery;
    assert!(matches!(recovery, Some(IsolatedRecovery::Started { .. })));

    rig.now.boot = Digest::of(b"another boot");
    rig.now.ms = 1_000;
    rig.crash();
    let Some(IsolatedRecovery::Started { at_ms }) = rig.host.ledger.recovery else {
        panic!("{:?}", rig.host.ledger.recovery);
    };
    assert!(at_ms <= rig.now.ms, "{at_ms}");
}

#[test]
fn connected_host_does_not_start_stopped_database() {
    let mut rig = Harness::new();
    rig.running = None;
    rig.run_for(60_000);
    assert_eq!(rig.starts, 0);
}

#[test]
fn isolated_host_never_starts_unknown_binary() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.run_for(15_000);
    rig.installed = Digest::of(b"unknown binary");
    rig.running = None;
    rig.run_for(60_000);
    assert!(rig.effects.is_empty());
}

#[test]
fn only_external_changes_are_reported_once() {
    let mut rig = Harness::new();
    // A replaced file is reported once.
    rig.installed = Digest::of(b"unknown binary");
    rig.run_for(5_000);
    assert!(matches!(
        rig.notices().as_slice(),
        [Notice::ExternalChange { .. }]
    ));
    // A new PID is an external change only if the built-in supervisor does not manage the process.
    let mut rig = Harness::new();
    rig.pid = 77;
    rig.run_for(5_000);
    assert_eq!(
        rig.notices(),
        Vec::<&Notice>::new(),
        "a restart by the built-in supervisor is not an external change"
    );
    rig.supervised = false;
    rig.pid = 78;
    rig.run_for(5_000);
    assert_eq!(rig.notices().len(), 1);
    // The supervisor starts only the installed binary, so any other is an external change.
    let mut rig = Harness::new();
    rig.running = Some(Digest::of(b"unknown binary"));
    rig.run_for(5_000);
    assert_eq!(rig.notices().len(), 1);
    let process = |pid| Process {
        pid,
        start_time: 1,
        supervised: true,
    };
    assert!(process(1).is_same_process(&process(1)) && !process(1).is_same_process(&process(2)));
}

#[test]
fn inactive_plan_leaves_healthy_database_alone() {
    let mut rig = Harness::new();
    rig.applied.is_plan_active = false;
    rig.apply_intent(stage(None));
    rig.run_for(60_000);
    assert!(rig.effects.is_empty());
    rig.apply_intent(Goal::Revert);
    assert_eq!(rig.finish(), IntentResult::Reverted);
}

#[test]
fn isolation_returns_unready_node_to_rotation() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    while rig.ready {
        rig.run_for(250);
    }
    assert!(
        !rig.drained,
        "the adapter drains only after the grace period"
    );
    // A new update supersedes the first and gets no permit. The host then loses contact.
    rig.allowed_permits.clear();
    rig.apply_intent(update());
    rig.contact = false;
    rig.run_for(11_000);
    rig.assert_clean();
    rig.contact = true;
    assert!(matches!(rig.finish(), IntentResult::GrantReturned { .. }));
}

#[test]
fn isolated_host_leaves_unhealthy_process_running() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.unhealthy.insert(old().digest);
    rig.run_for(60_000);
    assert_eq!(
        (rig.effects.as_slice(), rig.host.ledger.recovery),
        ([].as_slice(), None)
    );
}

/// An updated node crashes without a quorum. The host starts it and waits for the plan's timeouts.
#[test]
fn isolated_restore_waits_for_plan_timeouts() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    rig.finish();
    rig.contact = false;
    rig.run_for(12_000);
    rig.unhealthy.insert(new().digest);
    (rig.running, rig.effects) = (None, Vec::new());
    rig.run_for(250);
    assert_eq!(rig.effects, ["start"]);
    let Some(IsolatedRecovery::Started { at_ms }) = rig.host.ledger.recovery else {
        panic!("{:?}", rig.host.ledger.recovery);
    };
    // The restore begins exactly when the start and verify timeouts have both elapsed.
    let deadlines = Harness::deadlines();
    rig.now.ms = at_ms + deadlines.start.0 + deadlines.verify.0 - 1;
    rig.send(Input::HealthProbe(rig.probe()));
    assert_eq!(rig.effects, ["start"]);
    rig.now.ms += 1;
    rig.send(Input::HealthProbe(rig.probe()));
    rig.run_for(1_000);
    assert_eq!(rig.effects, ["start", "prepare", "swap", "stop", "start"]);
    assert_eq!(rig.running, Some(old().digest));
}

#[test]
fn isolated_host_starts_previously_run_binaries() {
    for (ran, installed) in [(new(), new()), (new(), old())] {
        let mut rig = Harness::new();
        rig.unhealthy.insert(new().digest);
        (rig.running, rig.installed) = (Some(ran.digest), installed.digest);
        rig.contact = false;
        rig.run_for(15_000);
        assert_eq!(rig.host.ledger.last_good, Some(old()));
        rig.running = None;
        rig.run_for(1_000);
        assert_eq!((rig.starts, rig.running), (1, Some(installed.digest)));
    }
}

/// A package upgrade followed by a reboot, after which systemd or PM2 starts the installed binary.
#[test]
fn unhealthy_external_binary_is_replaced_by_last_good() {
    let mut rig = Harness::new();
    rig.run_for(2_000);
    let packaged = binary("2.0.0").digest;
    rig.unhealthy.insert(packaged);
    (rig.running, rig.installed) = (Some(packaged), packaged);
    let deadlines = Deadlines::default();
    rig.run_for(deadlines.start.0 + deadlines.verify.0 - 2_000);
    assert_eq!(
        rig.effects,
        Vec::<&str>::new(),
        "no restore before the timeouts"
    );
    rig.run_for(5_000);
    assert_eq!(rig.effects, ["prepare", "swap", "stop", "start"]);
    assert_eq!(rig.running, Some(old().digest));
    let notices = rig.notices();
    assert!(
        matches!(&notices[..], [.., Notice::ExternalChange { detail }] if detail.contains("restored the last good binary")),
        "{notices:?}"
    );

    // A binary stays if an operator accepted it or it is healthy.
    for accepted in [true, false] {
        let mut rig = Harness::new();
        rig.run_for(2_000);
        rig.unhealthy.extend(accepted.then_some(packaged));
        rig.applied.accepted = accepted.then_some(packaged);
        (rig.running, rig.installed) = (Some(packaged), packaged);
        rig.run_for(deadlines.start.0 + deadlines.verify.0 + 5_000);
        assert_eq!(rig.effects, Vec::<&str>::new());
    }
}

#[test]
fn recovery_after_swap_undoes_restore() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.effects.clear();
    (rig.contact, rig.heals_at) = (false, Some("swap"));
    rig.run_for(75_000);
    assert!(
        rig.effects
            .starts_with(&["prepare", "swap", "prepare", "swap"]),
        "{:?}",
        rig.effects
    );
    assert!(!rig.effects.contains(&"stop"));
    assert_eq!(
        (rig.running, rig.installed),
        (Some(new().digest), new().digest)
    );
}

#[test]
fn flapping_database_is_swapped_only_once() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.effects.clear();
    (rig.contact, rig.heals_at) = (false, Some("swap"));
    rig.run_for(75_000);
    rig.heals_at = None;
    // Brief outages do not start another restore.
    for _ in 0..5 {
        rig.unhealthy.insert(new().digest);
        rig.run_for(1_000);
        rig.unhealthy.clear();
        rig.run_for(1_000);
    }
    let swaps = rig.effects.iter().filter(|effect| **effect == "swap");
    assert_eq!(
        swaps.count(),
        2,
        "expected one swap and its undo: {:?}",
        rig.effects
    );
    // A lasting outage does.
    rig.unhealthy.insert(new().digest);
    rig.run_for(75_000);
    assert_eq!(
        rig.running,
        Some(old().digest),
        "a database that stays unhealthy should be restored"
    );
}
