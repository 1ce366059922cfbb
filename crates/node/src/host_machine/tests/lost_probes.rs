//! Tests the timeouts that expire while health probes return no result. The database's health is
//! then unknown, so the release must not be blamed.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, update};

/// Returns a host that has started the new binary and has received no probe of it.
fn unprobed_host() -> Harness {
    let mut harness = Harness::new();
    harness.hold("start");
    harness.apply_intent(update());
    while !harness.effects.contains(&"start") {
        harness.run_for(250);
    }
    harness.probes_are_lost = true;
    harness.release();
    assert_eq!(harness.host.ledger.step(), Some(Step::Verifying));
    harness
}

fn deliver_one_probe(harness: &mut Harness) {
    harness.probes_are_lost = false;
    harness.run_for(250);
    harness.probes_are_lost = true;
}

/// The host must report before the leader's own deadline.
fn assert_fails_as_unknown(harness: &mut Harness, expected_step: Step, timeout_ms: u64) {
    let since_ms = harness.host.ledger.work.as_ref().unwrap().since_ms;
    let answer = harness.finish();
    assert!(
        matches!(&answer, IntentResult::Failed { step, class: Class::RejoinFailed, detail }
            if *step == expected_step && detail.contains("health is unknown")),
        "{answer:?}"
    );
    assert!((timeout_ms..timeout_ms + RECONNECT_GRACE.0).contains(&(harness.now.ms - since_ms)));
}

#[test]
fn verification_without_a_probe_does_not_blame_the_release() {
    let verify_ms = Harness::deadlines().verify.0;
    assert_fails_as_unknown(&mut unprobed_host(), Step::Verifying, verify_ms);
}

#[test]
fn early_unhealthy_probe_does_not_blame_the_release() {
    let mut harness = unprobed_host();
    harness.unhealthy.insert(new().digest);
    deliver_one_probe(&mut harness);
    assert_fails_as_unknown(&mut harness, Step::Verifying, Harness::deadlines().verify.0);
}

#[test]
fn verification_ends_if_probes_stop_after_a_healthy_one() {
    let mut harness = unprobed_host();
    let verify_ms = Harness::deadlines().verify.0;
    harness.run_for(verify_ms - 1_000);
    deliver_one_probe(&mut harness);
    assert_fails_as_unknown(&mut harness, Step::Verifying, verify_ms);
}

#[test]
fn old_unhealthy_probe_does_not_blame_the_release_in_the_soak() {
    let mut harness = unprobed_host();
    harness.probes_are_lost = false;
    while harness.host.ledger.step() != Some(Step::Soaking) {
        harness.run_for(250);
    }
    harness.unhealthy.insert(new().digest);
    deliver_one_probe(&mut harness);
    // The grace period outlasts the age at which a probe is stale.
    let deadlines = &mut harness.applied.intent.as_mut().unwrap().deadlines;
    deadlines.health_grace.0 += 1_000;
    let timeout_ms = deadlines.soaking_max().0;
    assert_fails_as_unknown(&mut harness, Step::Soaking, timeout_ms);
}

#[test]
fn probe_that_arrives_after_the_timeout_decides() {
    for is_healthy in [true, false] {
        let mut harness = unprobed_host();
        harness.run_for(Harness::deadlines().verify.0 + 5_000);
        harness
            .unhealthy
            .extend((!is_healthy).then(|| new().digest));
        harness.probes_are_lost = false;
        assert_eq!(harness.applied.result, None);
        match harness.finish() {
            IntentResult::Updated { .. } => assert!(is_healthy),
            IntentResult::Failed { class, .. } => {
                assert_eq!((is_healthy, class), (false, Class::HealthGateFailed));
            }
            answer => panic!("{answer:?}"),
        }
    }
}

#[test]
fn hung_database_is_blamed_despite_a_long_health_timeout() {
    let mut harness = unprobed_host();
    harness.unhealthy.insert(new().digest);
    // The first probe ends 5 s before the verify timeout, and the next one is still waiting.
    harness.run_for(5_000);
    harness.response_ms = 5_000;
    deliver_one_probe(&mut harness);
    let answer = harness.finish();
    assert!(
        matches!(
            answer,
            IntentResult::Failed {
                class: Class::HealthGateFailed,
                ..
            }
        ),
        "{answer:?}"
    );
}
