//! Tests one host's successful updates and rollbacks, and a failure in each step.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Rejoin, Report};
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, binary, new, old, rollback, stage, update};
use crate::host_machine::{Failure, FailureKind, Input, ManagerStatus};

/// Returns a predicate that matches a failure at `step` with `class`.
fn is_failure_at(step: Step, class: Class) -> impl Fn(&IntentResult) -> bool {
    move |answer| matches!(answer, IntentResult::Failed { step: actual_step, class: actual_class, .. } if *actual_step == step && *actual_class == class)
}

#[test]
fn update_runs_every_step_once() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Soaking) {
        harness.run_for(250);
    }
    assert!(
        harness.ready && !harness.host.ledger.rotation.drained,
        "the node should soak in rotation"
    );
    let effects_before_soak = harness.effects.len();
    let peers = Rejoin::Peers;
    assert_eq!(harness.finish(), IntentResult::Updated { rejoin: peers });
    assert_eq!(harness.entered_steps(), Step::GRANTED_STEPS);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
    assert!(harness.passed_commit_point());
    assert_eq!(harness.notices(), Vec::<&Notice>::new());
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
    let expected_before_soak = effects.len() - 1;
    assert_eq!(
        (harness.effects.as_slice(), effects_before_soak),
        (effects.as_slice(), expected_before_soak)
    );
    harness.assert_clean();
}

/// The running binary may be the cause of an outage. The rollback target was chosen before the plan
/// changed the node.
#[test]
fn backup_saves_rollback_target_not_running_binary() {
    let mut harness = Harness::new();
    let hotfix = binary("1.0.1").digest;
    (harness.model.running, harness.model.installed) = (Some(hotfix), hotfix);
    harness.apply_intent(update());
    harness.finish();
    assert_eq!(harness.backed_up, Some(old().digest));
}

/// The saved copy lets the database start again even if a package upgrade replaces the installed
/// file.
#[test]
fn every_good_binary_is_saved_once() {
    let mut harness = Harness::new();
    harness.run_for(2_000);
    assert_eq!(harness.saved_binaries, [old().digest]);
    harness.crash();
    harness.run_for(2_000);
    harness.apply_intent(update());
    harness.finish();
    harness.run_for(2_000);
    assert_eq!(harness.saved_binaries, [old().digest, new().digest]);
}

#[test]
fn timed_waits_report_their_wakeup_time() {
    let mut harness = Harness::new();
    let deadlines = Harness::deadlines();
    assert_eq!(
        harness.host.next_wakeup_ms(harness.now.ms),
        None,
        "an idle host has no timer"
    );
    harness.apply_intent(update());
    // Record the first wait of each step.
    let mut waits = Vec::new();
    while harness.applied.result.is_none() {
        let (step, now_ms) = (harness.host.ledger.step(), harness.now.ms);
        if let Some(due_ms) = harness.host.next_wakeup_ms(now_ms) {
            assert!(due_ms > now_ms, "a timer must be in the future");
            let wait = (step, due_ms - now_ms);
            if waits.last().is_none_or(|(last, _)| *last != step) {
                waits.push(wait);
            }
            // The work continues exactly at the due time, and not before.
            harness.now.ms = due_ms - 1;
            harness.send(Input::Tick);
            assert_eq!(
                harness.host.next_wakeup_ms(due_ms - 1),
                Some(due_ms),
                "{step:?}"
            );
            harness.now.ms = due_ms;
            let progress_before = (step, harness.effects.len());
            harness.send(Input::HealthProbe(harness.probe()));
            assert_ne!(
                (harness.host.ledger.step(), harness.effects.len()),
                progress_before
            );
        }
        harness.run_for(250);
    }
    let wait_ms_of = |step| {
        waits
            .iter()
            .find(|(wait_step, _)| *wait_step == Some(step))
            .map(|(_, ms)| *ms)
    };
    assert!(wait_ms_of(Step::Draining).is_some_and(|ms| ms <= deadlines.drain_grace.0));
    assert!(wait_ms_of(Step::Rejoining).is_some_and(|ms| ms <= deadlines.ready_settle.0));
    assert!(wait_ms_of(Step::Soaking).is_some_and(|ms| ms <= deadlines.soak.0));
}

#[test]
fn starting_database_is_probed_often_at_first() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    harness.run_until_effect("start");
    assert_eq!(harness.host.probe_timing().0.0, 20);
    harness.run_for(3_000);
    assert_eq!(harness.host.probe_timing().0.0, 75);
}

#[test]
fn verification_uses_plan_probe_interval() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    let deadlines = Harness::deadlines();
    let plan_timing = (deadlines.health_interval, deadlines.health_timeout);
    let mut timings = Vec::new();
    while harness.applied.result.is_none() {
        let verifying = harness.host.ledger.step() >= Some(Step::Verifying);
        timings.push((verifying, harness.host.probe_timing()));
        harness.run_for(250);
    }
    let (during, before): (Vec<_>, Vec<_>) = timings.iter().partition(|(verifying, _)| *verifying);
    assert!(
        !before.is_empty()
            && before
                .iter()
                .all(|(_, (interval, _))| *interval != plan_timing.0)
    );
    assert!(!during.is_empty() && during.iter().all(|(_, timing)| *timing == plan_timing));
}

#[test]
fn staging_reports_rollback_target() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(harness.finish(), IntentResult::Staged);
    let rollback_target = old();
    assert!(
        harness
            .reports
            .contains(&Report::Preflight { rollback_target })
    );
    assert_eq!(harness.effects, ["stage"]);
    harness.assert_clean();
}

#[test]
fn staging_skips_node_already_on_target() {
    let mut harness = Harness::new();
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.crash();
    harness.apply_intent(stage(None));
    assert_eq!(harness.finish(), IntentResult::AlreadyOnTarget);
    assert_eq!(harness.effects, Vec::<&str>::new());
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
    for (kind, times, class, expected_attempts) in cases {
        let mut harness = Harness::new();
        harness.failures = vec![("stage", Failure::new(kind, "no")); times];
        harness.apply_intent(stage(Some("http://origin/db")));
        let answer = harness.finish();
        assert!(is_failure_at(Step::Staging, class)(&answer), "{answer:?}");
        assert_eq!(harness.effects.len(), expected_attempts, "{kind:?}");
        assert!(!harness.passed_commit_point());
    }
    // The last retry can still succeed.
    let mut harness = Harness::new();
    harness.failures = vec![("stage", Failure::new(FailureKind::Transient, "no")); 5];
    harness.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(harness.finish(), IntentResult::Staged);
}

#[test]
fn drift_is_refused_at_staging() {
    let mut harness = Harness::new();
    harness.model.installed = new().digest;
    harness.run_for(500);
    harness.apply_intent(stage(None));
    let answer = harness.finish();
    assert!(
        is_failure_at(Step::Staging, Class::StagingFailed)(&answer),
        "{answer:?}"
    );
    assert_eq!(
        harness.notices().len(),
        1,
        "the drift should be reported as an external change"
    );
    assert_eq!(harness.effects, Vec::<&str>::new());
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
        let mut harness = Harness::new();
        harness.failures = vec![(effect, Failure::new(FailureKind::Transient, "no"))];
        harness.apply_intent(update());
        let answer = harness.finish();
        assert!(is_failure_at(step, class)(&answer), "{effect}: {answer:?}");
        assert!(!harness.passed_commit_point(), "{effect}");
        assert_eq!(
            (harness.start_count, harness.model.running),
            (0, Some(old().digest))
        );
        harness.assert_clean();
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
        let mut harness = Harness::new();
        harness.failures = vec![(effect, Failure::new(FailureKind::Transient, "no")); times];
        harness.apply_intent(update());
        let answer = harness.finish();
        assert!(is_failure_at(step, class)(&answer), "{effect}: {answer:?}");
        assert!(harness.passed_commit_point(), "{effect}");
        harness.apply_intent(rollback(harness.model.running.is_none()));
        assert_eq!(
            harness.finish(),
            IntentResult::RolledBack {
                rejoin: Rejoin::SelfCheck
            },
            "{effect}"
        );
        assert_eq!(harness.model.running, Some(old().digest), "{effect}");
        harness.assert_clean();
    }
}

#[test]
fn failed_start_is_retried() {
    let mut harness = Harness::new();
    harness.failures = vec![("start", Failure::new(FailureKind::Transient, "no"))];
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn drain_timeout_is_tolerated_by_default() {
    let mut harness = Harness::new();
    harness.failures = vec![("wait_drained", Failure::new(FailureKind::TimedOut, "no"))];
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn unhealthy_binary_fails_verification_and_rolls_back() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    let answer = harness.finish();
    assert!(
        is_failure_at(Step::Verifying, Class::HealthGateFailed)(&answer),
        "{answer:?}"
    );
    assert!(
        !harness.ready,
        "an unhealthy node must stay out of rotation"
    );
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(
        (harness.start_count, harness.model.running),
        (2, Some(old().digest))
    );
    harness.assert_clean();
}

#[test]
fn unexpected_version_fails_verification() {
    let mut harness = Harness::new();
    let mut target = new();
    target.version = "1.2.0".to_owned();
    harness.apply_intent(Goal::Update {
        target,
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: false,
    });
    let answer = harness.finish();
    assert!(
        is_failure_at(Step::Verifying, Class::VersionMismatch)(&answer),
        "{answer:?}"
    );
}

#[test]
fn version_match_ignores_prefix_and_build_metadata() {
    for version in ["v1.1.0", "1.1.0+build5"] {
        let mut harness = Harness::new();
        let mut target = new();
        assert_eq!(target.version, "1.1.0");
        target.version = version.to_owned();
        harness.apply_intent(Goal::Update {
            target,
            rollback_target: old(),
            back_up_data: false,
            is_rollback_plan: false,
            irreversible: false,
        });
        let answer = harness.finish();
        assert!(
            matches!(answer, IntentResult::Updated { .. }),
            "{version}: {answer:?}"
        );
    }
}

#[test]
fn rejoin_fails_if_no_peer_sees_node() {
    let mut harness = Harness::new();
    harness.unseen_by_peers = true;
    harness.apply_intent(update());
    let answer = harness.finish();
    assert!(
        is_failure_at(Step::Rejoining, Class::RejoinFailed)(&answer),
        "{answer:?}"
    );
    assert!(harness.passed_commit_point() && !harness.ready);
}

#[test]
fn rejoin_uses_own_health_without_healthy_peers() {
    let mut harness = Harness::new();
    harness.peers.clear();
    harness.apply_intent(update());
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(harness.finish(), IntentResult::Updated { rejoin });
}

#[test]
fn brief_outage_restarts_soak_and_long_outage_fails() {
    // The harness tolerates an outage of 3 s, and soaks for 2 s.
    for (unhealthy_ms, fails) in [(1_000, false), (5_000, true)] {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        while !harness.entered_steps().contains(&Step::Soaking) {
            harness.run_for(250);
        }
        harness.run_for(1_000);
        harness.unhealthy.insert(new().digest);
        harness.run_for(unhealthy_ms);
        harness.unhealthy.clear();
        harness.run_for(1_500);
        assert_eq!(
            harness.applied.result.is_some(),
            fails,
            "a brief outage should restart the soak, and a long one should fail it"
        );
        let answer = harness.finish();
        assert_eq!(
            is_failure_at(Step::Soaking, Class::HealthGateFailed)(&answer),
            fails,
            "{answer:?}"
        );
    }
}

#[test]
fn answer_is_repeated_when_database_changes() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    let report_count = harness.reports.len();
    harness.unhealthy.insert(new().digest);
    harness.run_for(3_000);
    harness.unhealthy.clear();
    harness.run_for(3_000);
    let repeated = harness.reports.get(report_count..).unwrap_or_default();
    assert_eq!(repeated.len(), 2, "{repeated:?}");
    assert!(
        repeated
            .iter()
            .all(|report| matches!(report, Report::Finished { .. }))
    );
}

#[test]
fn manager_that_cannot_be_queried_fails_staging_despite_allow_drift() {
    let mut harness = Harness::new();
    harness.manager.query_error = Some("`pm2` was not found".to_owned());
    harness.run_for(1_000);
    let mut goal = stage(Some("https://origin/new"));
    if let Goal::Stage { allow_drift, .. } = &mut goal {
        *allow_drift = true;
    }
    harness.apply_intent(goal);
    let answer = harness.finish();
    assert!(
        matches!(&answer, IntentResult::Failed { detail, .. } if detail == "`pm2` was not found"),
        "{answer:?}"
    );
    assert_eq!(harness.effects, Vec::<&str>::new());
}

#[test]
fn obstacle_in_the_service_refuses_a_roll_but_no_rollback() {
    for url in [Some("https://origin/new"), None] {
        let mut harness = Harness::new();
        harness.manager.obstacle = Some("watchdog".to_owned());
        harness.run_for(1_000);
        harness.apply_intent(stage(url));
        let answer = harness.finish();
        let is_refused =
            matches!(&answer, IntentResult::Failed { detail, .. } if detail == "watchdog");
        assert_eq!(is_refused, url.is_some(), "{answer:?}");
    }
}

/// These problems must fail the update before the drain. Otherwise the plan would find them too
/// late, or start a database that an operator stopped.
#[test]
fn process_manager_problems_fail_staging() {
    let stopped = ManagerStatus {
        stopped_by_operator: true,
        ..ManagerStatus::default()
    };
    let masked = ManagerStatus {
        drift: Some("the unit is masked".to_owned()),
        ..ManagerStatus::default()
    };
    for (status, running, expected) in [
        (stopped, None, "the database was stopped through"),
        (masked, Some(old().digest), "the unit is masked"),
    ] {
        let mut harness = Harness::new();
        (harness.manager, harness.model.running) = (status, running);
        harness.run_for(1_000);
        harness.apply_intent(stage(Some("https://origin/new")));
        let answer = harness.finish();
        assert!(
            matches!(&answer, IntentResult::Failed { detail, .. } if detail.contains(expected)),
            "{answer:?}"
        );
        assert_eq!(harness.effects, Vec::<&str>::new());
    }
}

/// A binary that an earlier plan staged must not be pruned while its node waits to be updated.
#[test]
fn staged_binary_is_not_pruned() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(None));
    assert_eq!(harness.finish(), IntentResult::Staged);
    assert!(
        harness
            .host
            .ledger
            .needed_binaries()
            .contains(&new().digest)
    );
    assert!(
        harness
            .host
            .ledger
            .needed_binaries()
            .contains(&old().digest)
    );
}

#[test]
fn unverified_binary_is_startable_but_not_good() {
    let good = |harness: &Harness| harness.host.ledger.binaries.last_good.clone();
    let startable = |harness: &Harness| harness.host.ledger.startable_binaries();
    let mut harness = Harness::new();
    assert_eq!(good(&harness), Some(old()));
    assert_eq!(startable(&harness), [old().digest]);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Soaking) {
        harness.run_for(250);
    }
    assert_eq!(good(&harness), Some(old()));
    // The old binary may not read the data any more, but a rollback still needs its file.
    assert_eq!(startable(&harness), [new().digest]);
    assert!(
        harness
            .host
            .ledger
            .needed_binaries()
            .contains(&old().digest)
    );
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    harness.run_for(1_000);
    assert_eq!(good(&harness), Some(new()));
    // The new binary fails verification and becomes healthy a moment later.
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.unhealthy.clear();
    harness.run_for(5_000);
    assert_eq!(good(&harness), Some(old()));
    // The update fails before the swap, and the new binary is then installed externally.
    let mut harness = Harness::new();
    harness.failures = vec![("drain", Failure::new(FailureKind::Permanent, "no"))];
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.run_for(1_000);
    assert_eq!(good(&harness), Some(new()));
}

#[test]
fn drain_failures_are_ignored_if_unhealthy_or_rolling_back() {
    let failing_at = |effect: &'static str| {
        let mut harness = Harness::new();
        harness.failures = vec![(effect, Failure::new(FailureKind::Permanent, "no"))];
        harness
    };
    for effect in ["drain", "flush"] {
        let mut unhealthy = failing_at(effect);
        unhealthy.unhealthy.insert(old().digest);
        unhealthy.apply_intent(update());
        assert!(
            matches!(unhealthy.finish(), IntentResult::Updated { .. }),
            "{effect}"
        );
        let mut rolling_back = failing_at(effect);
        (rolling_back.model.running, rolling_back.model.installed) =
            (Some(new().digest), new().digest);
        rolling_back.apply_intent(rollback(false));
        assert!(
            matches!(rolling_back.finish(), IntentResult::RolledBack { .. }),
            "{effect}"
        );
    }
    // A failed stop is ignored if the database is already down, and fails the update otherwise.
    let mut down = failing_at("stop");
    down.model.running = None;
    down.apply_intent(update());
    assert!(matches!(down.finish(), IntentResult::Updated { .. }));
    let mut up = failing_at("stop");
    up.apply_intent(update());
    let class = Class::LauncherActivationFailed;
    assert!(is_failure_at(Step::Restarting, class)(&up.finish()));
}
