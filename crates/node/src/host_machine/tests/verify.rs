//! Tests the steps after a database restart: what passes, what fails, and exactly when. `Verifying`
//! waits for health at the right version, `Rejoining` waits for peers to see the node, and
//! `Soaking` checks that it stays healthy for a set time.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(false)` is the rollback of a healthy node.

use std::collections::BTreeMap;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Rejoin};
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, old, rollback, update};
use crate::host_machine::{Action, Effect, Failure, FailureKind, Input, advance};

/// Returns a host whose update has just entered `Soaking`.
fn soaking_host() -> Harness {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Soaking) {
        harness.run_for(250);
    }
    harness
}

#[test]
fn late_wrong_version_fails_as_version_mismatch() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    let mut target = new();
    target.version = "1.2.0".to_owned();
    harness.apply_intent(Goal::Update {
        target,
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: false,
    });
    while harness.host.ledger.step() != Some(Step::Verifying) {
        harness.run_for(250);
    }
    // The database becomes healthy just before the timeout, with a version that the plan does not
    // expect.
    let since_ms = harness
        .host
        .ledger
        .work
        .as_ref()
        .expect("active work")
        .since_ms;
    let ends_ms = since_ms + Harness::deadlines().verify.0;
    while harness.now.ms + 500 < ends_ms {
        harness.run_for(250);
    }
    harness.unhealthy.clear();
    let answer = harness.finish();
    let class = Class::VersionMismatch;
    assert!(
        matches!(&answer, IntentResult::Failed { class: actual_class, .. } if *actual_class == class),
        "{answer:?}"
    );
}

/// The database loads its data more slowly than expected, and an operator extends the timeout in
/// time.
#[test]
fn extended_timeout_applies_to_running_update() {
    for (extend_timeout, should_succeed) in [(false, false), (true, true)] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        harness.apply_intent(update());
        while harness.host.ledger.step() != Some(Step::Verifying) {
            harness.run_for(250);
        }
        if extend_timeout {
            let intent = harness.applied.intent.as_mut().expect("an intent");
            intent.deadlines.verify = Millis::seconds(60);
        }
        harness.run_for(Harness::deadlines().verify.0 + 5_000);
        harness.unhealthy.clear();
        let updated = matches!(harness.finish(), IntentResult::Updated { .. });
        assert_eq!(updated, should_succeed);
    }
}

#[test]
fn failed_undrain_is_retried_until_rejoin_timeout() {
    for (times, fails) in [(3, false), (30, true)] {
        let mut harness = Harness::new();
        let failure = Failure::new(FailureKind::Transient, "no");
        harness.failures = vec![("undrain", failure); times];
        harness.apply_intent(update());
        while !harness.effects.contains(&"undrain") {
            harness.run_for(250);
        }
        let since_ms = harness.now.ms;
        let answer = harness.finish();
        if !fails {
            assert!(matches!(answer, IntentResult::Updated { .. }), "{answer:?}");
            continue;
        }
        let (step, class) = (Step::Rejoining, Class::RejoinFailed);
        assert!(
            matches!(&answer, IntentResult::Failed { step: actual_step, class: actual_class, .. } if (*actual_step, *actual_class) == (step, class)),
            "{answer:?}"
        );
        let waited_ms = harness.now.ms - since_ms;
        let rejoin_ms = Harness::deadlines().rejoin.0;
        assert!((rejoin_ms - 1_000..rejoin_ms + 2_000).contains(&waited_ms));
        assert!(!harness.ready);
    }
}

/// Host checks are operator-defined checks that run at the end of the soak. A `Permanent` failure
/// means that the check failed, and a `Transient` one that it gave no result.
#[test]
fn host_check_fails_node_only_after_grace_period() {
    let grace_ms = Harness::deadlines().health_grace.0;
    let run_with_failures = |kind, times| {
        let mut harness = soaking_host();
        harness.failures = vec![("check", Failure::new(kind, "0.7, and 0.5 is the most")); times];
        let since_ms = harness.now.ms;
        let answer = harness.finish();
        (answer, harness.now.ms - since_ms)
    };
    // A check that fails briefly is tolerated.
    let (recovered, _) = run_with_failures(FailureKind::Permanent, 2);
    assert!(
        matches!(recovered, IntentResult::Updated { .. }),
        "{recovered:?}"
    );
    // A check that keeps failing fails the node after the grace period.
    let (failed, after_ms) = run_with_failures(FailureKind::Permanent, 10_000);
    let class = Class::HealthGateFailed;
    assert!(
        matches!(&failed, IntentResult::Failed { step: Step::Soaking, class: actual_class, detail } if *actual_class == class && detail.contains("0.7")),
        "{failed:?}"
    );
    assert!(after_ms >= grace_ms, "{after_ms}");
    // A check without a result is retried, even beyond the grace period.
    let (inconclusive, after_ms) = run_with_failures(FailureKind::Transient, 40);
    assert!(
        matches!(inconclusive, IntentResult::Updated { .. }),
        "{inconclusive:?}"
    );
    assert!(after_ms > 2 * grace_ms, "{after_ms}");

    // Time without a result does not count towards an earlier failure's grace period.
    let mut harness = soaking_host();
    let failure = |kind| ("check", Failure::new(kind, "no"));
    harness.failures = vec![failure(FailureKind::Permanent)];
    harness
        .failures
        .extend(vec![failure(FailureKind::Transient); 40]);
    let after_outage = harness.finish();
    assert!(
        matches!(after_outage, IntentResult::Updated { .. }),
        "{after_outage:?}"
    );
}

#[test]
fn unlisted_node_rejoins_on_its_own_health() {
    let mut harness = Harness::new();
    harness.peers = BTreeMap::from([("node-2".to_owned(), None)]);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Rejoining) {
        harness.run_for(250);
    }
    // The host waits 10 s for a peer to list it.
    harness.run_for(9_000);
    assert!(
        !harness.ready,
        "the node should still wait for a peer to list it"
    );
    harness.run_for(2_000);
    assert!(
        harness.ready,
        "the node should stop waiting for peers that never list it"
    );
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(harness.finish(), IntentResult::Updated { rejoin });
}

#[test]
fn rollback_does_not_soak() {
    let mut harness = soaking_host();
    harness.finish();
    harness.reports.clear();
    harness.apply_intent(rollback(false));
    while !harness.entered_steps().contains(&Step::Soaking) {
        harness.run_for(250);
    }
    let work = harness.host.ledger.work.as_ref().expect("active work");
    assert!(
        work.is_answered(),
        "a rollback should finish without soaking"
    );
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(harness.finish(), IntentResult::RolledBack { rejoin });
}

#[test]
fn stale_probe_does_not_complete_soak() {
    for (age_ms, should_end) in [(HEALTH_AGE_MAX.0, true), (HEALTH_AGE_MAX.0 + 1, false)] {
        let mut harness = soaking_host();
        let probe = harness.host.memory.probe.as_ref().expect("a probe");
        harness.now.ms = probe.at_ms + age_ms;
        let actions = advance(&mut harness.host, Input::Tick, harness.now);
        // The host check starts only when the soak is complete.
        let is_host_check = |action: &Action| {
            matches!(
                action,
                Action::Run {
                    effect: Effect::Check { .. },
                    ..
                }
            )
        };
        let ended = actions.iter().any(is_host_check);
        assert_eq!(
            (ended, actions.contains(&Action::HealthProbe)),
            (should_end, !should_end)
        );
    }
}

#[test]
fn node_fails_only_after_health_grace() {
    let grace_ms = Harness::deadlines().health_grace.0;
    for (unhealthy_ms, fails) in [(grace_ms, false), (grace_ms + 1, true)] {
        let mut harness = soaking_host();
        harness.unhealthy.insert(new().digest);
        harness.run_for(250);
        let since_ms = harness.host.memory.health.unhealthy_since_ms();
        harness.now.ms = since_ms.expect("the database is unhealthy") + unhealthy_ms;
        harness.send(Input::HealthProbe(harness.probe()));
        // Failed work has no current step.
        let step = harness.host.ledger.step();
        assert_eq!(step.is_none(), fails, "{unhealthy_ms}");
    }
}

/// A database that needs no peers returns to rotation early, but its update does not finish until a
/// peer sees it.
#[test]
fn standalone_database_serves_before_peers_see_it() {
    let mut harness = Harness::new();
    (harness.serves_alone, harness.unseen_by_peers) = (true, true);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Rejoining) {
        harness.run_for(250);
    }
    assert!(harness.ready && !harness.host.ledger.rotation.drained);
    assert_eq!(harness.applied.result, None);
    harness.unseen_by_peers = false;
    let peers = Rejoin::Peers;
    assert_eq!(harness.finish(), IntentResult::Updated { rejoin: peers });
    assert_eq!(
        harness
            .effects
            .iter()
            .filter(|effect| **effect == "undrain")
            .count(),
        1
    );
}

#[test]
fn crash_during_soak_is_reported_and_restarts_the_soak() {
    let mut harness = soaking_host();
    harness.run_for(1_000);
    harness.manager.failure = Some("signal 11".to_owned());
    harness.model.pid += 1;
    harness.run_for(Harness::deadlines().soak.0);
    assert_eq!(harness.applied.result, None);
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    let notices = harness.notices();
    assert!(
        matches!(&notices[..], [Notice::Exited(_), Notice::ActedIsolated { detail }] if detail.ends_with("signal 11")),
        "{notices:?}"
    );
}

#[test]
fn timeout_names_its_flag() {
    for (effect, flag) in [
        ("stop", "--stop-timeout"),
        ("start", "--start-timeout"),
        ("none", "--verify-deadline"),
    ] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        harness.failures = vec![(effect, Failure::new(FailureKind::TimedOut, "slow")); 2];
        harness.apply_intent(update());
        let result = harness.finish();
        assert!(
            matches!(&result, IntentResult::Failed { detail, .. } if detail.ends_with(flag)),
            "{result:?}"
        );
    }
}
