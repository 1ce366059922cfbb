//! Tests a host's timeouts and retry delays: exactly when each wait ends, and the reason that it
//! reports. Also tests work whose plan has ended.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.
//!
//! A *permit* is a short lease that a host needs from the leader before it drains or restarts its
//! database. *Staging* downloads and verifies the new binary.

use super::harness::{Harness, new, rollback, stage, update};
use crate::base::limits::PERMIT_WAIT;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, Input, advance};
use crate::plans::progress::Step;

#[test]
fn retry_runs_exactly_when_due() {
    let mut rig = Harness::new();
    rig.failures = vec![("stage", Failure::new(FailureKind::Transient, "no"))];
    rig.apply_intent(stage(Some("http://origin/db")));
    assert_eq!(rig.effects, ["stage"]);
    let retry_at_ms = rig.host.memory.retry_at_ms;
    rig.now.ms = retry_at_ms - 1;
    assert_eq!(rig.host.next_wakeup_ms(rig.now.ms), Some(retry_at_ms));
    rig.send(Input::Tick);
    assert_eq!(rig.effects.len(), 1);
    rig.now.ms = retry_at_ms;
    assert_eq!(
        rig.host.next_wakeup_ms(rig.now.ms),
        None,
        "the retry is due"
    );
    rig.send(Input::Tick);
    assert_eq!(rig.effects.len(), 2);
}

#[test]
fn staging_waits_30s_for_installed_digest() {
    for (waited_ms, ends) in [(29_999, false), (30_000, true)] {
        let mut rig = Harness::new();
        let mut probe = rig.probe();
        probe.database.installed = None;
        rig.host.memory.probe = Some(probe);
        rig.commit_intent(stage(None));
        advance(&mut rig.host, Input::AppliedState(rig.applied), rig.now);
        assert_eq!(rig.host.ledger.step(), Some(Step::Staging));
        rig.now.ms += waited_ms;
        advance(&mut rig.host, Input::Tick, rig.now);
        let ended = rig.host.ledger.work.is_some_and(|work| work.is_answered());
        assert_eq!(ended, ends, "{waited_ms}");
    }
}

#[test]
fn permit_timeout_reports_its_own_rejection_reason() {
    // The leader first rejects one kind of permit, and then ignores requests for one kind. Returns
    // the reason that the host reports when it gives up.
    let expired = |refused: PermitKind, unanswered: PermitKind| {
        let mut rig = Harness::new();
        rig.allowed_permits.remove(&refused);
        rig.apply_intent(update());
        rig.run_for(3_000);
        rig.allowed_permits.insert(refused);
        rig.unanswered = Some(unanswered);
        let IntentResult::GrantReturned { reason } = rig.finish() else {
            panic!("expected `GrantReturned`");
        };
        reason
    };
    assert_eq!(
        expired(PermitKind::Drain, PermitKind::Drain),
        "a safety check failed"
    );
    let unanswered = expired(PermitKind::Drain, PermitKind::Restart);
    assert!(unanswered.contains("no reason was given"), "{unanswered}");
}

#[test]
fn rollback_of_ended_plan_runs_only_if_down() {
    for down in [false, true] {
        let mut rig = Harness::new();
        (rig.running, rig.installed) = (Some(new().digest), new().digest);
        rig.crash();
        rig.run_for(1_000);
        rig.running = rig.running.filter(|_| !down);
        rig.applied.is_plan_active = false;
        // The argument states whether the leader sees the node as unhealthy.
        rig.apply_intent(rollback(down));
        rig.run_for(PERMIT_WAIT.0 + 5_000);
        assert_eq!(rig.permit_requests.is_empty(), !down);
        let answered = rig.applied.result.map(|answered| answered.outcome);
        let is_rolled_back = matches!(answered, Some(IntentResult::RolledBack { .. }));
        assert_eq!((is_rolled_back, rig.effects.is_empty()), (down, !down));
    }
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation (work number) without any work.
#[test]
fn released_slot_leaves_failed_node_unchanged() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    let effect_count = rig.effects.len();
    rig.applied.generation = rig.applied.generation.next();
    (rig.applied.intent, rig.applied.result) = (None, None);
    rig.run_for(5_000);
    assert_eq!(rig.host.ledger.newest_generation, rig.applied.generation);
    assert_eq!((rig.effects.len(), rig.ready), (effect_count, false));
}

#[test]
fn staging_backoff_doubles_with_jitter() {
    let mut rig = Harness::new();
    let transient = || Failure::new(FailureKind::Transient, "no");
    rig.failures = (0..4).map(|_| ("stage", transient())).collect();
    rig.apply_intent(stage(Some("http://origin/db")));
    let mut waits = Vec::new();
    while rig.applied.result.is_none() {
        let before = rig.host.memory.retry_at_ms;
        rig.run_for(250);
        let at = rig.host.memory.retry_at_ms;
        if at != before && at > rig.now.ms {
            waits.push(at - rig.now.ms);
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
    let fits = |(wait, base): (&u64, u64)| (base..=base + base / 4).contains(wait);
    assert!(waits.iter().zip(bases).all(fits), "{waits:?}");
    // The jitter comes from one byte. It must be scaled beyond 255 ms, and must not always be the
    // maximum.
    let more = |(wait, base): (&u64, u64)| *wait > base + 255;
    assert!(waits.iter().zip(bases).any(more), "{waits:?}");
    let less = |(wait, base): (&u64, u64)| *wait < base + base / 4;
    assert!(waits.iter().zip(bases).any(less), "{waits:?}");
}
