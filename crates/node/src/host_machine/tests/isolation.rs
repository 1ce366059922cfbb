//! Tests recovery on a host without a quorum, and the detection of changes made outside
//! aegis-updates.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` isolates the host, which it notices
//! after some time without a Raft commit.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Notice, UnsavedExit};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, binary, new, old, stage, update};
use crate::host_machine::ledger::IsolatedRecovery;
use crate::host_machine::{Failure, FailureKind, Input, Process};

/// The effects with which a host restores a binary by itself.
const RESTORE: [&str; 7] = [
    "protect_data",
    "prepare",
    "swap",
    "stop",
    "start",
    "compare_data",
    "replay_writes",
];

#[test]
fn isolation_before_commit_point_reverts_node() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    harness.contact = false;
    harness.run_for(12_000);
    harness.assert_clean();
    harness.contact = true;
    assert!(matches!(
        harness.finish(),
        IntentResult::GrantReturned { .. }
    ));
}

#[test]
fn isolation_after_commit_point_finishes_update() {
    let mut harness = Harness::new();
    // The first start fails, so the update is still running when contact is lost.
    harness.failures = vec![("start", Failure::new(FailureKind::Transient, "no"))];
    harness.apply_intent(update());
    while !harness.effects.contains(&"stop") {
        harness.run_for(250);
    }
    harness.contact = false;
    harness.run_for(30_000);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
    harness.assert_clean();
    harness.contact = true;
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn isolated_host_restores_rollback_target_once() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    while !harness.effects.contains(&"stop") {
        harness.run_for(250);
    }
    harness.contact = false;
    harness.run_for(60_000);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (2, Some(old().digest))
    );
    // The restored binary fails too, but the host does not try again.
    harness.unhealthy.insert(old().digest);
    harness.run_for(60_000);
    assert_eq!(
        harness.start_count, 2,
        "the restore should be attempted only once"
    );
    // When contact returns, the host reports the failure and its own action.
    harness.unhealthy.remove(&old().digest);
    harness.run_for(1_000);
    harness.contact = true;
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.run_for(20_000);
    assert!(matches!(
        harness.notices().as_slice(),
        [Notice::ActedIsolated { .. }]
    ));
    harness.assert_clean();
}

#[test]
fn recovery_before_swap_cancels_restore() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    while !harness.effects.contains(&"stop") {
        harness.run_for(250);
    }
    harness.contact = false;
    // The database becomes healthy while the restore prepares the old binary.
    harness.heals_at = Some("prepare");
    harness.run_for(60_000);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
}

#[test]
fn isolated_host_starts_stopped_database() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.run_for(15_000);
    harness.model.running = None;
    harness.run_for(1_000);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(old().digest))
    );
    harness.contact = true;
    harness.run_for(5_000);
    assert!(matches!(
        harness.notices().as_slice(),
        [
            Notice::Exited(UnsavedExit::Crash),
            Notice::ActedIsolated { .. }
        ]
    ));
    assert_eq!(harness.host.ledger.recovery, None);
}

#[test]
fn connected_host_does_not_start_stopped_database() {
    let mut harness = Harness::new();
    harness.model.running = None;
    harness.run_for(60_000);
    assert_eq!(harness.start_count, 0);
}

#[test]
fn isolated_host_never_starts_unknown_binary() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.run_for(15_000);
    harness.model.installed = Digest::of(b"unknown binary");
    harness.model.running = None;
    harness.run_for(60_000);
    assert!(harness.effects.is_empty());
}

#[test]
fn only_external_changes_are_reported_once() {
    let mut harness = Harness::new();
    // A replaced file is reported once.
    harness.model.installed = Digest::of(b"unknown binary");
    harness.run_for(5_000);
    assert!(matches!(
        harness.notices().as_slice(),
        [Notice::ExternalChange { .. }]
    ));
    // A new PID is an external change only if the built-in supervisor does not manage the process.
    let mut harness = Harness::new();
    harness.model.pid = 77;
    harness.run_for(5_000);
    assert_eq!(
        harness.notices(),
        [&Notice::Exited(UnsavedExit::Crash)],
        "a restart by the built-in supervisor is not an external change"
    );
    harness.supervised = false;
    harness.model.pid = 78;
    harness.run_for(5_000);
    assert!(matches!(
        harness.notices().as_slice(),
        [
            Notice::Exited(_),
            Notice::Exited(_),
            Notice::ExternalChange { .. }
        ]
    ));
    // The supervisor starts only the installed binary, so any other is an external change.
    let mut harness = Harness::new();
    harness.model.running = Some(Digest::of(b"unknown binary"));
    harness.run_for(5_000);
    assert_eq!(harness.notices().len(), 1);
    let process = |pid| Process {
        pid,
        start_time: 1,
        supervised: true,
    };
    assert!(process(1).is_same_process(&process(1)) && !process(1).is_same_process(&process(2)));
}

#[test]
fn inactive_plan_leaves_healthy_database_alone() {
    let mut harness = Harness::new();
    harness.applied.is_plan_active = false;
    harness.apply_intent(stage(None));
    harness.run_for(60_000);
    assert!(harness.effects.is_empty());
    harness.apply_intent(Goal::Revert);
    assert_eq!(harness.finish(), IntentResult::Reverted);
}

#[test]
fn isolation_returns_unready_node_to_rotation() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    while harness.ready {
        harness.run_for(250);
    }
    assert!(
        !harness.model.drained,
        "the adapter drains only after the grace period"
    );
    // A new update supersedes the first and gets no permit. The host then loses contact.
    harness.allowed_permits.clear();
    harness.apply_intent(update());
    harness.contact = false;
    harness.run_for(11_000);
    harness.assert_clean();
    harness.contact = true;
    assert!(matches!(
        harness.finish(),
        IntentResult::GrantReturned { .. }
    ));
}

#[test]
fn isolated_host_leaves_unhealthy_process_running() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.unhealthy.insert(old().digest);
    harness.run_for(60_000);
    assert_eq!(
        (harness.effects.as_slice(), harness.host.ledger.recovery),
        ([].as_slice(), None)
    );
}

/// An updated node crashes without a quorum. The host starts it and waits for the plan's timeouts.
#[test]
fn isolated_restore_waits_for_plan_timeouts() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    harness.contact = false;
    harness.run_for(12_000);
    harness.unhealthy.insert(new().digest);
    (harness.model.running, harness.effects) = (None, Vec::new());
    harness.run_for(250);
    assert_eq!(harness.effects, ["start"]);
    let Some(IsolatedRecovery::Started { at_ms }) = harness.host.ledger.recovery else {
        panic!("{:?}", harness.host.ledger.recovery);
    };
    // The restore begins exactly when the start and verify timeouts have both elapsed.
    let deadlines = Harness::deadlines();
    harness.now.ms = at_ms + deadlines.start.0 + deadlines.verify.0 - 1;
    harness.send(Input::HealthProbe(harness.probe()));
    assert_eq!(harness.effects, ["start"]);
    harness.now.ms += 1;
    harness.send(Input::HealthProbe(harness.probe()));
    harness.run_for(1_000);
    assert_eq!(harness.effects, [&["start"], &RESTORE[..]].concat());
    assert_eq!(harness.model.running, Some(old().digest));
}

#[test]
fn isolated_host_starts_previously_run_binaries() {
    for (previous_binary, installed) in [(new(), new()), (new(), old())] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        (harness.model.running, harness.model.installed) =
            (Some(previous_binary.digest), installed.digest);
        harness.contact = false;
        harness.run_for(15_000);
        assert_eq!(harness.host.ledger.binaries.last_good, Some(old()));
        harness.model.running = None;
        harness.run_for(1_000);
        assert_eq!(
            (harness.start_count, harness.model.running),
            (1, Some(installed.digest))
        );
    }
}

/// A package upgrade followed by a reboot, after which systemd or PM2 starts the installed binary.
#[test]
fn unhealthy_external_binary_is_replaced_by_last_good() {
    let mut harness = Harness::new();
    harness.run_for(2_000);
    let packaged = binary("2.0.0").digest;
    harness.unhealthy.insert(packaged);
    (harness.model.running, harness.model.installed) = (Some(packaged), packaged);
    let deadlines = Deadlines::default();
    harness.run_for(deadlines.start.0 + deadlines.verify.0 - 2_000);
    assert_eq!(
        harness.effects,
        Vec::<&str>::new(),
        "no restore before the timeouts"
    );
    harness.run_for(5_000);
    assert_eq!(harness.effects, RESTORE);
    assert_eq!(harness.model.running, Some(old().digest));
    let notices = harness.notices();
    assert!(
        matches!(&notices[..], [.., Notice::ExternalChange { detail }] if detail.contains("restored the last good binary")),
        "{notices:?}"
    );

    // A binary stays if an operator accepted it or it is healthy.
    for accepted in [true, false] {
        let mut harness = Harness::new();
        harness.run_for(2_000);
        harness.unhealthy.extend(accepted.then_some(packaged));
        harness.applied.accepted = accepted.then_some(packaged);
        (harness.model.running, harness.model.installed) = (Some(packaged), packaged);
        harness.run_for(deadlines.start.0 + deadlines.verify.0 + 5_000);
        assert_eq!(harness.effects, Vec::<&str>::new());
    }
}

#[test]
fn recovery_after_swap_undoes_restore() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.effects.clear();
    (harness.contact, harness.heals_at) = (false, Some("swap"));
    harness.run_for(75_000);
    assert!(
        harness
            .effects
            .starts_with(&["protect_data", "prepare", "swap", "prepare", "swap"]),
        "{:?}",
        harness.effects
    );
    assert!(!harness.effects.contains(&"stop"));
    assert_eq!(
        (harness.model.running, harness.model.installed),
        (Some(new().digest), new().digest)
    );
}

#[test]
fn flapping_database_is_swapped_only_once() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.effects.clear();
    (harness.contact, harness.heals_at) = (false, Some("swap"));
    harness.run_for(75_000);
    harness.heals_at = None;
    // Brief outages do not start another restore.
    for _ in 0..5 {
        harness.unhealthy.insert(new().digest);
        harness.run_for(1_000);
        harness.unhealthy.clear();
        harness.run_for(1_000);
    }
    let swaps = harness.effects.iter().filter(|effect| **effect == "swap");
    assert_eq!(
        swaps.count(),
        2,
        "expected one swap and its undo: {:?}",
        harness.effects
    );
    // A lasting outage does.
    harness.unhealthy.insert(new().digest);
    harness.run_for(75_000);
    assert_eq!(
        harness.model.running,
        Some(old().digest),
        "a database that stays unhealthy should be restored"
    );
}

#[test]
fn isolated_restore_resumes_when_its_data_checks_can_run() {
    for kind in [FailureKind::Transient, FailureKind::DiskFull] {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        harness.finish();
        harness.contact = false;
        harness.unhealthy.insert(new().digest);
        harness.model.running = None;
        harness.failures = vec![("protect_data", Failure::new(kind, "no room")); 1_000];
        let deadlines = Harness::deadlines();
        harness.run_for(deadlines.start.0 + deadlines.verify.0 + 60_000);
        assert_eq!(harness.model.installed, new().digest);
        harness.failures.clear();
        harness.run_for(6_000);
        assert_eq!(harness.model.running, Some(old().digest));
    }
}
