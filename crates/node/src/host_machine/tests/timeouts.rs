//! Tests a host's timeouts and retry delays: exactly when each wait ends, and the reason that it
//! reports. Also tests work whose plan has ended.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.

use aegis_updates_model::base::limits::PERMIT_WAIT;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, rollback, stage, update};
use crate::host_machine::{Failure, FailureKind, Input, advance};

#[test]
fn retry_runs_exactly_when_due() {
    let mut harness = Harness::new();
    harness.failures = vec![("stage", Failure::new(FailureKind::Transient, "no"))];
    harness.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(harness.effects, ["stage"]);
    let retry_at_ms = harness.host.memory.retry_at_ms;
    harness.now.ms = retry_at_ms - 1;
    assert_eq!(
        harness.host.next_wakeup_ms(harness.now.ms),
        Some(retry_at_ms)
    );
    harness.send(Input::Tick);
    assert_eq!(harness.effects.len(), 1);
    harness.now.ms = retry_at_ms;
    assert_eq!(
        harness.host.next_wakeup_ms(harness.now.ms),
        None,
        "the retry is due"
    );
    harness.send(Input::Tick);
    assert_eq!(harness.effects.len(), 2);
}

#[test]
fn staging_waits_30s_for_installed_digest() {
    for (waited_ms, should_end) in [(29_999, false), (30_000, true)] {
        let mut harness = Harness::new();
        let mut probe = harness.probe();
        probe.database.installed = None;
        harness.host.memory.probe = Some(probe);
        harness.commit_intent(stage(None));
        advance(
            &mut harness.host,
            Input::AppliedState(harness.applied),
            harness.now,
        );
        assert_eq!(harness.host.ledger.step(), Some(Step::Staging));
        harness.now.ms += waited_ms;
        advance(&mut harness.host, Input::Tick, harness.now);
        let ended = harness
            .host
            .ledger
            .work
            .is_some_and(|work| work.is_answered());
        assert_eq!(ended, should_end, "{waited_ms}");
    }
}

#[test]
fn permit_timeout_reports_its_own_rejection_reason() {
    // The leader first rejects one kind of permit, and then ignores requests for one kind. Returns
    // the reason that the host reports when it gives up.
    let timeout_reason = |rejected_kind: PermitKind, unanswered: PermitKind| {
        let mut harness = Harness::new();
        harness.allowed_permits.remove(&rejected_kind);
        harness.apply_intent(update());
        harness.run_for(3_000);
        harness.allowed_permits.insert(rejected_kind);
        harness.ignored_permit = Some(unanswered);
        let IntentResult::GrantReturned { reason } = harness.finish() else {
            panic!("expected `GrantReturned`");
        };
        reason
    };
    assert_eq!(
        timeout_reason(PermitKind::Drain, PermitKind::Drain),
        "a safety check failed"
    );
    let unanswered = timeout_reason(PermitKind::Drain, PermitKind::Restart);
    assert!(unanswered.contains("no reason was given"), "{unanswered}");
}

#[test]
fn rollback_of_ended_plan_runs_only_if_down() {
    for is_down in [false, true] {
        let mut harness = Harness::new();
        (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
        harness.crash();
        harness.run_for(1_000);
        harness.model.running = harness.model.running.filter(|_| !is_down);
        harness.applied.is_plan_active = false;
        // The argument states whether the leader sees the node as unhealthy.
        harness.apply_intent(rollback(is_down));
        harness.run_for(PERMIT_WAIT.0 + 5_000);
        assert_eq!(harness.permit_requests.is_empty(), !is_down);
        let reported = harness.applied.result.map(|reported| reported.outcome);
        let is_rolled_back = matches!(reported, Some(IntentResult::RolledBack { .. }));
        assert_eq!(
            (is_rolled_back, harness.effects.is_empty()),
            (is_down, !is_down)
        );
    }
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation (work number) without any work.
#[test]
fn released_slot_leaves_failed_node_unchanged() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    let effect_count = harness.effects.len();
    harness.applied.generation = harness.applied.generation.next();
    (harness.applied.intent, harness.applied.result) = (None, None);
    harness.run_for(5_000);
    assert_eq!(
        harness.host.ledger.newest_generation,
        harness.applied.generation
    );
    assert_eq!(
        (harness.effects.len(), harness.ready),
        (effect_count, false)
    );
}

#[test]
fn staging_backoff_doubles_with_jitter() {
    let mut harness = Harness::new();
    let transient = || Failure::new(FailureKind::Transient, "no");
    harness.failures = (0..4).map(|_| ("stage", transient())).collect();
    harness.apply_intent(stage(Some("http://origin/db")));
    let mut waits = Vec::new();
    while harness.applied.result.is_none() {
        let previous_retry_ms = harness.host.memory.retry_at_ms;
        harness.run_for(250);
        let next_retry_ms = harness.host.memory.retry_at_ms;
        if next_retry_ms != previous_retry_ms && next_retry_ms > harness.now.ms {
            waits.push(next_retry_ms - harness.now.ms);
        }
    }
    // The first delay, of one second, was set before the loop and is not recorded.
    let bases: [u64; 3] = [2_000, 4_000, 8_000];
    assert_eq!(
        waits.len(),
        bases.len(),
        "expected three delays after the first: {waits:?}"
    );
    // Jitter adds up to 25% to each delay.
    let is_within_jitter_range =
        |(wait, base): (&u64, u64)| (base..=base + base / 4).contains(wait);
    assert!(
        waits.iter().zip(bases).all(is_within_jitter_range),
        "{waits:?}"
    );
    // The jitter comes from one byte. It must be scaled beyond 255 ms, and must not always be the
    // maximum.
    let has_scaled_jitter = |(wait, base): (&u64, u64)| *wait > base + 255;
    assert!(waits.iter().zip(bases).any(has_scaled_jitter), "{waits:?}");
    let is_below_max_jitter = |(wait, base): (&u64, u64)| *wait < base + base / 4;
    assert!(
        waits.iter().zip(bases).any(is_below_max_jitter),
        "{waits:?}"
    );
}
