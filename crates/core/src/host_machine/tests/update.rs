//! Tests one host's successful updates and rollbacks, and a failure in each step.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.
//!
//! *Staging* downloads the binary. The *commit point* is the swap of the binary, after which only a
//! rollback can undo the update. To *soak* is to stay healthy for a set time afterwards. *Effects*
//! are the operations that ran on the host, and the *answer* is the reported result.

use super::harness::{Harness, binary, new, old, rollback, stage, update};
use crate::base::failure::Class;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{IntentResult, Notice, Rejoin, Report};
use crate::host_machine::{Failure, FailureKind, Input, ManagerStatus};
use crate::plans::progress::Step;

/// Returns a predicate that matches a failure at `step` with `class`.
fn failed(step: Step, class: Class) -> impl Fn(&IntentResult) -> bool {
    move |answer| matches!(answer, IntentResult::Failed { step: at, class: actual_class, .. } if *at == step && *actual_class == class)
}

#[test]
fn update_runs_every_step_once() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Soaking) {
        rig.run_for(250);
    }
    assert!(
        rig.ready && !rig.host.ledger.drained,
        "the node should soak in rotation"
    );
    let soaks = rig.effects.len();
    let peers = Rejoin::Peers;
    assert_eq!(rig.finish(), IntentResult::Updated { rejoin: peers });
    assert_eq!(rig.entered_steps(), Step::GRANTED_STEPS);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    assert!(rig.passed_commit_point());
    assert_eq!(rig.notices(), Vec::<&Notice>::new());
    let effects = [
        "back_up",
        "prepare",
        "drain",
        "wait_drained",
        "flush",
        "swap",
        "stop",
        "ask_peers",
        "start",
        "ask_peers",
        "undrain",
        "check",
    ];
    // Only the final check runs after the soak has started.
    let until_it_soaks = effects.len() - 1;
    assert_eq!(
        (rig.effects.as_slice(), soaks),
        (effects.as_slice(), until_it_soaks)
    );
    rig.assert_clean();
}

/// The running binary may be the cause of an outage. The rollback target was chosen before the plan
/// changed the node.
#[test]
fn backup_saves_rollback_target_not_running_binary() {
    let mut rig = Harness::new();
    let hotfix = binary("1.0.1").digest;
    (rig.running, rig.installed) = (Some(hotfix), hotfix);
    rig.apply_intent(update());
    rig.finish();
    assert_eq!(rig.backed_up, Some(old().digest));
}

/// The saved copy lets the database start again even if a package upgrade replaces the installed
/// file.
#[test]
fn every_good_binary_is_saved_once() {
    let mut rig = Harness::new();
    rig.run_for(2_000);
    assert_eq!(rig.saved_binaries, [old().digest]);
    rig.crash();
    rig.run_for(2_000);
    rig.apply_intent(update());
    rig.finish();
    rig.run_for(2_000);
    assert_eq!(rig.saved_binaries, [old().digest, new().digest]);
}

#[test]
fn timed_waits_report_their_wakeup_time() {
    let mut rig = Harness::new();
    let deadlines = Harness::deadlines();
    assert_eq!(
        rig.host.next_wakeup_ms(rig.now.ms),
        None,
        "an idle host has no timer"
    );
    rig.apply_intent(update());
    // Record the first wait of each step.
    let mut waits = Vec::new();
    while rig.applied.result.is_none() {
        let (step, now_ms) = (rig.host.ledger.step(), rig.now.ms);
        if let Some(due_ms) = rig.host.next_wakeup_ms(now_ms) {
            assert!(due_ms > now_ms, "a timer must be in the future");
            let wait = (step, due_ms - now_ms);
            if waits.last().is_none_or(|(last, _)| *last != step) {
                waits.push(wait);
            }
            // The work continues exactly at the due time, and not before.
            rig.now.ms = due_ms - 1;
            rig.send(Input::Tick);
            assert_eq!(
                rig.host.next_wakeup_ms(due_ms - 1),
                Some(due_ms),
                "{step:?}"
            );
            rig.now.ms = due_ms;
            let still = (step, rig.effects.len());
            rig.send(Input::HealthProbe(rig.probe()));
            assert_ne!((rig.host.ledger.step(), rig.effects.len()), still);
        }
        rig.run_for(250);
    }
    let waited = |step| {
        waits
            .iter()
            .find(|(at, _)| *at == Some(step))
            .map(|(_, ms)| *ms)
    };
    assert!(waited(Step::Draining).is_some_and(|ms| ms <= deadlines.drain_grace.0));
    assert!(waited(Step::Rejoining).is_some_and(|ms| ms <= deadlines.ready_settle.0));
    assert!(waited(Step::Soaking).is_some_and(|ms| ms <= deadlines.soak.0));
}

#[test]
fn verification_uses_plan_probe_interval() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    let deadlines = Harness::deadlines();
    let plan_timing = (deadlines.health_interval, deadlines.health_timeout);
    let mut timings = Vec::new();
    while rig.applied.result.is_none() {
        let verifying = rig.host.ledger.step() >= Some(Step::Verifying);
        timings.push((verifying, rig.host.probe_timing()));
        rig.run_for(250);
    }
    let (during, before): (Vec<_>, Vec<_>) = timings.iter().partition(|(verifying, _)| *verifying);
    assert!(!before.is_empty() && before.iter().all(|(_, (every, _))| *every != plan_timing.0));
    assert!(!during.is_empty() && during.iter().all(|(_, timing)| *timing == plan_timing));
}

#[test]
fn staging_reports_rollback_target() {
    let mut rig = Harness::new();
    rig.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(rig.finish(), IntentResult::Staged);
    let rollback_target = old();
    assert!(rig.reports.contains(&Report::Preflight { rollback_target }));
    assert_eq!(rig.effects, ["stage"]);
    rig.assert_clean();
}

#[test]
fn staging_skips_node_already_on_target() {
    let mut rig = Harness::new();
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.crash();
    rig.apply_intent(stage(None));
    assert_eq!(rig.finish(), IntentResult::AlreadyOnTarget);
    assert_eq!(rig.effects, Vec::<&str>::new());
}

#[test]
fn staging_retries_only_transient_errors() {
    // (failure kind, injected failures, expected class, expected attempts). The default allows five
    // retries.
    let cases = [
        (FailureKind::Transient, 6, Class::StagingFailed, 6),
        (FailureKind::Permanent, 1, Class::StagingFailed, 1),
        (FailureKind::DiskFull, 1, Class::DiskFull, 1),
    ];
    for (kind, times, class, tries) in cases {
        let mut rig = Harness::new();
        rig.failures = vec![("stage", Failure::new(kind, "no")); times];
        rig.apply_intent(stage(Some("http://origin/db")));
        let answer = rig.finish();
        assert!(failed(Step::Staging, class)(&answer), "{answer:?}");
        assert_eq!(rig.effects.len(), tries, "{kind:?}");
        assert!(!rig.passed_commit_point());
    }
    // The last retry can still succeed.
    let mut rig = Harness::new();
    rig.failures = vec![("stage", Failure::new(FailureKind::Transient, "no")); 5];
    rig.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(rig.finish(), IntentResult::Staged);
}

#[test]
fn drift_is_refused_at_staging() {
    let mut rig = Harness::new();
    rig.installed = new().digest;
    rig.run_for(500);
    rig.apply_intent(stage(None));
    let answer = rig.finish();
    assert!(
        failed(Step::Staging, Class::StagingFailed)(&answer),
        "{answer:?}"
    );
    assert_eq!(
        rig.notices().len(),
        1,
        "the drift should be reported as an external change"
    );
    assert_eq!(rig.effects, Vec::<&str>::new());
}

#[test]
fn failure_before_commit_point_reverts_node() {
    let cases = [
        ("drain", Step::Draining, Class::DrainFailed),
        ("wait_drained", Step::Draining, Class::DrainFailed),
        ("flush", Step::Flushing, Class::FlushFailed),
        ("back_up", Step::BackingUp, Class::ApplyFailed),
        ("prepare", Step::BackingUp, Class::ApplyFailed),
    ];
    for (effect, step, class) in cases {
        let mut rig = Harness::new();
        rig.failures = vec![(effect, Failure::new(FailureKind::Transient, "no"))];
        rig.apply_intent(update());
        let answer = rig.finish();
        assert!(failed(step, class)(&answer), "{effect}: {answer:?}");
        assert!(!rig.passed_commit_point(), "{effect}");
        assert_eq!((rig.starts, rig.running), (0, Some(old().digest)));
        rig.assert_clean();
    }
}

#[test]
fn failure_after_commit_point_waits_for_rollback() {
    // (effect, injected failures, expected step, expected class). A start is retried once, so it
    // must fail twice.
    let cases = [
        ("swap", 1, Step::Swapping, Class::ApplyFailed),
        ("stop", 1, Step::Restarting, Class::LauncherActivationFailed),
        (
            "start",
            2,
            Step::Restarting,
            Class::LauncherActivationFailed,
        ),
    ];
    for (effect, times, step, class) in cases {
        let mut rig = Harness::new();
        rig.failures = vec![(effect, Failure::new(FailureKind::Transient, "no")); times];
        rig.apply_intent(update());
        let answer = rig.finish();
        assert!(failed(step, class)(&answer), "{effect}: {answer:?}");
        assert!(rig.passed_commit_point(), "{effect}");
        rig.apply_intent(rollback(rig.running.is_none()));
        assert_eq!(
            rig.finish(),
            IntentResult::RolledBack {
                rejoin: Rejoin::SelfCheck
            },
            "{effect}"
        );
        assert_eq!(rig.running, Some(old().digest), "{effect}");
        rig.assert_clean();
    }
}

#[test]
fn failed_start_is_retried() {
    let mut rig = Harness::new();
    rig.failures = vec![("start", Failure::new(FailureKind::Transient, "no"))];
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
}

#[test]
fn drain_timeout_is_tolerated_by_default() {
    let mut rig = Harness::new();
    rig.failures = vec![("wait_drained", Failure::new(FailureKind::TimedOut, "no"))];
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
}

#[test]
fn unhealthy_binary_fails_verification_and_rolls_back() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    let answer = rig.finish();
    assert!(
        failed(Step::Verifying, Class::HealthGateFailed)(&answer),
        "{answer:?}"
    );
    assert!(!rig.ready, "an unhealthy node must stay out of rotation");
    rig.apply_intent(rollback(true));
    assert!(matches!(rig.finish(), IntentResult::RolledBack { .. }));
    assert_eq!((rig.starts, rig.running), (2, Some(old().digest)));
    rig.assert_clean();
}

#[test]
fn unexpected_version_fails_verification() {
    let mut rig = Harness::new();
    let mut target = new();
    target.version = "1.2.0".to_owned();
    rig.apply_intent(Goal::Update {
        target,
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: false,
    });
    let answer = rig.finish();
    assert!(
        failed(Step::Verifying, Class::VersionMismatch)(&answer),
        "{answer:?}"
    );
}

#[test]
fn version_match_ignores_prefix_and_build_metadata() {
    for version in ["v1.1.0", "1.1.0+build5"] {
        let mut rig = Harness::new();
        let mut target = new();
        assert_eq!(target.version, "1.1.0");
        target.version = version.to_owned();
        rig.apply_intent(Goal::Update {
            target,
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: false,
            irreversible: false,
        });
        let answer = rig.finish();
        assert!(
            matches!(answer, IntentResult::Updated { .. }),
            "{version}: {answer:?}"
        );
    }
}

#[test]
fn rejoin_fails_if_no_peer_sees_node() {
    let mut rig = Harness::new();
    rig.unseen_by_peers = true;
    rig.apply_intent(update());
    let answer = rig.finish();
    assert!(
        failed(Step::Rejoining, Class::RejoinFailed)(&answer),
        "{answer:?}"
    );
    assert!(rig.passed_commit_point() && !rig.ready);
}

#[test]
fn rejoin_uses_own_health_without_healthy_peers() {
    let mut rig = Harness::new();
    rig.peers.clear();
    rig.apply_intent(update());
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(rig.finish(), IntentResult::Updated { rejoin });
}

#[test]
fn brief_outage_restarts_soak_and_long_outage_fails() {
    // The harness tolerates an outage of 3 s, and soaks for 2 s.
    for (unhealthy_ms, fails) in [(1_000, false), (5_000, true)] {
        let mut rig = Harness::new();
        rig.apply_intent(update());
        while !rig.entered_steps().contains(&Step::Soaking) {
            rig.run_for(250);
        }
        rig.run_for(1_000);
        rig.unhealthy.insert(new().digest);
        rig.run_for(unhealthy_ms);
        rig.unhealthy.clear();
        rig.run_for(1_500);
        assert_eq!(
            rig.applied.result.is_some(),
            fails,
            "a brief outage should restart the soak, and a long one should fail it"
        );
        let answer = rig.finish();
        assert_eq!(
            failed(Step::Soaking, Class::HealthGateFailed)(&answer),
            fails,
            "{answer:?}"
        );
    }
}

#[test]
fn answer_is_repeated_when_database_changes() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    rig.finish();
    let expected = rig.reports.len();
    rig.unhealthy.insert(new().digest);
    rig.run_for(3_000);
    rig.unhealthy.clear();
    rig.run_for(3_000);
    let repeated = rig.reports.get(expected..).unwrap_or_default();
    assert_eq!(repeated.len(), 2, "{repeated:?}");
    assert!(
        repeated
            .iter()
            .all(|report| matches!(report, Report::Finished { .. }))
    );
}

/// These problems must fail the update before the drain. Otherwise the plan would find them too
/// late, or start a database that an operator stopped.
#[test]
fn process_manager_problems_fail_staging() {
    let held = ManagerStatus {
        stopped_by_operator: true,
        ..ManagerStatus::default()
    };
    let masked = ManagerStatus {
        drift: Some("the unit is masked".to_owned()),
        ..ManagerStatus::default()
    };
    for (managed, running, expected) in [
        (held, None, "the database was stopped through"),
        (masked, Some(old().digest), "the unit is masked"),
    ] {
        let mut rig = Harness::new();
        (rig.manager, rig.running) = (managed, running);
        rig.run_for(1_000);
        rig.apply_intent(stage(Some("https://origin/new")));
        let answer = rig.finish();
        assert!(
            matches!(&answer, IntentResult::Failed { detail, .. } if detail.contains(expected)),
            "{answer:?}"
        );
        assert_eq!(rig.effects, Vec::<&str>::new());
    }
}

/// A binary that an earlier plan staged must not be pruned while its node waits to be updated.
#[test]
fn staged_binary_is_not_pruned() {
    let mut rig = Harness::new();
    rig.apply_intent(stage(None));
    assert_eq!(rig.finish(), IntentResult::Staged);
    assert!(rig.host.ledger.needed_binaries().contains(&new().digest));
    assert!(rig.host.ledger.needed_binaries().contains(&old().digest));
}

#[test]
fn unverified_binary_is_startable_but_not_good() {
    let good = |rig: &Harness| rig.host.ledger.last_good.clone();
    let startable = |rig: &Harness| rig.host.ledger.startable_binaries();
    let mut rig = Harness::new();
    assert_eq!(good(&rig), Some(old()));
    assert_eq!(startable(&rig), [old().digest]);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Soaking) {
        rig.run_for(250);
    }
    assert_eq!(good(&rig), Some(old()));
    assert_eq!(startable(&rig), [old().digest, new().digest]);
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    rig.run_for(1_000);
    assert_eq!(good(&rig), Some(new()));
    // The new binary fails verification and becomes healthy a moment later.
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.unhealthy.clear();
    rig.run_for(5_000);
    assert_eq!(good(&rig), Some(old()));
    // The update fails before the swap, and the new binary is then installed externally.
    let mut rig = Harness::new();
    rig.failures = vec![("drain", Failure::new(FailureKind::Permanent, "no"))];
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.run_for(1_000);
    assert_eq!(good(&rig), Some(new()));
}

#[test]
fn drain_failures_are_ignored_if_unhealthy_or_rolling_back() {
    let failing_at = |effect: &'static str| {
        let mut rig = Harness::new();
        rig.failures = vec![(effect, Failure::new(FailureKind::Permanent, "no"))];
        rig
    };
    for effect in ["drain", "flush"] {
        let mut unhealthy = failing_at(effect);
        unhealthy.unhealthy.insert(old().digest);
        unhealthy.apply_intent(update());
        assert!(
            matches!(unhealthy.finish(), IntentResult::Updated { .. }),
            "{effect}"
        );
        let mut back = failing_at(effect);
        (back.running, back.installed) = (Some(new().digest), new().digest);
        back.apply_intent(rollback(false));
        assert!(
            matches!(back.finish(), IntentResult::RolledBack { .. }),
            "{effect}"
        );
    }
    // A failed stop is ignored if the database is already down, and fails the update otherwise.
    let mut down = failing_at("stop");
    down.running = None;
    down.apply_intent(update());
    assert!(matches!(down.finish(), IntentResult::Updated { .. }));
    let mut up = failing_at("stop");
    up.apply_intent(update());
    let class = Class::LauncherActivationFailed;
    assert!(failed(Step::Restarting, class)(&up.finish()));
}
