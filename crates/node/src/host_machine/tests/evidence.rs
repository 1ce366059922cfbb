//! Tests the waits that end on evidence: a database that has caught up, and load balancers that
//! have acknowledged the node's readiness.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin};
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, rollback, update};
use crate::host_machine::{Acknowledgement, Input};

fn replica(caught_up: Result<(), String>) -> Option<Replication> {
    Some(Replication {
        group: Box::default(),
        is_leader: false,
        caught_up,
    })
}

/// Returns a host whose database has restarted and lags.
fn lagging_after_restart() -> Harness {
    let mut harness = Harness::new();
    harness.replication = replica(Err("500 entries behind".to_owned()));
    harness.apply_intent(update());
    harness.run_for(8_000);
    assert_eq!(harness.entered_steps().last(), Some(&Step::Rejoining));
    assert!(!harness.ready);
    harness
}

#[test]
fn node_returns_to_rotation_once_it_has_caught_up() {
    let mut harness = lagging_after_restart();
    harness.replication = replica(Ok(()));
    assert_eq!(
        harness.finish(),
        IntentResult::Updated {
            rejoin: Rejoin::Peers
        }
    );
}

#[test]
fn update_fails_and_rollback_continues_if_the_node_never_catches_up() {
    let mut harness = lagging_after_restart();
    let result = harness.finish();
    assert!(
        matches!(&result, IntentResult::Failed { class: Class::RejoinFailed, detail, .. } if detail.contains("500 entries")),
        "{result:?}"
    );
    harness.apply_intent(rollback(false));
    assert_eq!(
        harness.finish(),
        IntentResult::RolledBack {
            rejoin: Rejoin::SelfCheck
        }
    );
}

/// Returns a host whose verified database has been loading data for ten times `health_grace`.
fn loading_after_restart() -> Harness {
    let mut harness = lagging_after_restart();
    harness.applied.intent.as_mut().unwrap().deadlines.rejoin = Millis::seconds(50);
    harness.always_responds = true;
    harness.unhealthy.insert(new().digest);
    harness.run_for(30_000);
    assert_eq!(harness.applied.result, None);
    harness
}

#[test]
fn loading_replica_survives_a_missed_response() {
    let mut harness = loading_after_restart();
    harness.always_responds = false;
    harness.run_for(1_000);
    harness.unhealthy.clear();
    harness.replication = replica(Ok(()));
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn loading_replica_blames_the_release_only_if_it_hangs_or_crashes() {
    for (responds, crashes, expected, flag) in [
        (true, 0, Class::RejoinFailed, Some("--rejoin-deadline")),
        (false, 0, Class::HealthGateFailed, Some("--health-grace")),
        (true, 1, Class::HealthGateFailed, None),
    ] {
        let mut harness = loading_after_restart();
        harness.always_responds = responds;
        harness.model.pid += crashes;
        let IntentResult::Failed { class, detail, .. } = harness.finish() else {
            panic!("expected a failure");
        };
        assert_eq!((class, detail.split("raise ").nth(1)), (expected, flag));
    }
}

fn acknowledge(harness: &mut Harness, ready: bool, since_ms: u64) {
    harness.send(Input::Balancers(Some(Acknowledgement { ready, since_ms })));
    harness.run_for(5_000);
}

#[test]
fn only_a_new_acknowledgement_of_the_current_readiness_ends_a_wait() {
    let mut harness = Harness::new();
    harness.commit_intent(update());
    let deadlines = &mut harness.applied.intent.as_mut().unwrap().deadlines;
    (deadlines.drain_grace, deadlines.ready_settle) =
        (Millis::seconds(3_600), Millis::seconds(3_600));
    for (ready, step, next) in [
        (false, Step::Draining, Step::Rejoining),
        (true, Step::Rejoining, Step::Soaking),
    ] {
        let before_ms = harness.now.ms - 5_001;
        harness.run_for(5_000);
        acknowledge(&mut harness, ready, before_ms);
        let now_ms = harness.now.ms;
        acknowledge(&mut harness, !ready, now_ms);
        assert_eq!(harness.entered_steps().last(), Some(&step));
        acknowledge(&mut harness, ready, now_ms);
        assert_eq!(harness.entered_steps().last(), Some(&next));
    }
}

#[test]
fn each_wait_for_a_balancer_is_skipped_separately() {
    for (skipped, reached) in [
        (&[BalancerWait::ReadySettle][..], Step::Draining),
        (&[BalancerWait::DrainGrace], Step::Rejoining),
        (&BalancerWait::ALL, Step::Soaking),
    ] {
        let mut harness = Harness::new();
        harness.commit_intent(update());
        let deadlines = &mut harness.applied.intent.as_mut().unwrap().deadlines;
        (deadlines.drain_grace, deadlines.ready_settle) =
            (Millis::seconds(3_600), Millis::seconds(3_600));
        harness.send(Input::SkippedWaits(skipped.iter().copied().collect()));
        harness.run_for(15_000);
        assert_eq!(harness.entered_steps().last(), Some(&reached));
    }
}

#[test]
fn failure_just_after_a_partition_does_not_blame_the_release() {
    for (since_ms, expected) in [(0, Class::RejoinFailed), (16_000, Class::HealthGateFailed)] {
        let mut harness = lagging_after_restart();
        harness.applied.intent.as_mut().unwrap().deadlines.rejoin = Millis::seconds(50);
        harness.contact = false;
        harness.run_for(5_000);
        harness.contact = true;
        harness.run_for(since_ms);
        harness.unhealthy.insert(new().digest);
        assert!(
            matches!(harness.finish(), IntentResult::Failed { class, .. } if class == expected)
        );
    }
}
