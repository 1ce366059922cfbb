//! Tests when a host may disrupt its database: permits that are rejected, expire or arrive late,
//! and new work that supersedes the current work.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of a node that the
//! leader saw as unhealthy.

use aegis_updates_model::base::limits::{PERMIT_LEASE, PERMIT_WAIT};
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin};
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, old, rollback, stage, update};
use crate::host_machine::{Failure, FailureKind, Input};

#[test]
fn rejected_permit_reverts_node() {
    for kind in [PermitKind::Drain, PermitKind::Restart] {
        let mut harness = Harness::new();
        harness.allowed_permits.remove(&kind);
        harness.apply_intent(update());
        let start_ms = harness.now.ms;
        let answer = harness.finish();
        assert!(
            matches!(&answer, IntentResult::GrantReturned { reason } if reason == "a safety check failed"),
            "{answer:?}"
        );
        let waited_ms = harness.now.ms - start_ms;
        assert!((PERMIT_WAIT.0..PERMIT_WAIT.0 + 5_000).contains(&waited_ms));
        assert!(
            !harness.passed_commit_point()
                && harness.start_count == 0
                && !harness.effects.contains(&"swap")
        );
        assert_eq!(
            harness.effects.contains(&"drain"),
            kind == PermitKind::Restart
        );
        harness.assert_clean();
        let attempts: Vec<_> = harness
            .permit_requests
            .iter()
            .map(|permit| permit.attempt)
            .collect();
        assert!(attempts.windows(2).all(|pair| pair[0] < pair[1]));
        // Granting permits now has no effect, because the generation has ended on this host.
        harness.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into();
        let effect_count = harness.effects.len();
        harness.run_for(10_000);
        assert_eq!(
            (harness.effects.len(), harness.start_count),
            (effect_count, 0)
        );
    }
}

#[test]
fn freeze_longer_than_lease_invalidates_permit() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    // The permit is committed, but the host freezes before it sees it.
    let expired_permit = harness
        .permit_requests
        .last()
        .cloned()
        .expect("a permit request");
    assert_eq!(expired_permit.kind, PermitKind::Restart);
    harness.now.ms += PERMIT_LEASE.0 + 1;
    harness.applied.open_permits.push(expired_permit.clone());
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.run_for(500);
    assert!(!harness.effects.contains(&"swap"));
    let newest = harness
        .permit_requests
        .last()
        .expect("a second permit request");
    assert!(newest.attempt > expired_permit.attempt);
    harness.allowed_permits.insert(PermitKind::Restart);
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn swap_detects_expired_lease() {
    let mut harness = Harness::new();
    harness.freeze_ms_before = Some(("swap", PERMIT_LEASE.0 + 1));
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    let swaps = harness
        .effects
        .iter()
        .filter(|effect| **effect == "swap")
        .count();
    let restart_permits = harness
        .permit_requests
        .iter()
        .filter(|permit| permit.kind == PermitKind::Restart)
        .count();
    assert_eq!(
        (swaps, restart_permits),
        (2, 2),
        "the permit should be requested again and then used"
    );
}

#[test]
fn permit_for_older_attempt_is_ignored() {
    let mut harness = Harness::new();
    harness.allowed_permits.clear();
    harness.apply_intent(update());
    harness.run_for(3_000);
    let older = harness
        .permit_requests
        .first()
        .cloned()
        .expect("a permit request");
    harness.applied.open_permits.push(older);
    harness.run_for(500);
    assert!(!harness.effects.contains(&"drain"), "{:?}", harness.effects);
}

#[test]
fn revert_before_commit_point_returns_node_to_rotation() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    assert!(harness.model.prepared.is_some() && harness.model.drained && !harness.ready);
    harness.apply_intent(Goal::Revert);
    assert_eq!(harness.finish(), IntentResult::Reverted);
    assert!(!harness.passed_commit_point());
    harness.assert_clean();
}

#[test]
fn only_rollback_supersedes_committed_work() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Verifying) {
        harness.run_for(250);
    }
    let update_generation = harness.applied.generation;
    harness.apply_intent(Goal::Revert);
    harness.run_for(1_000);
    assert_eq!(
        harness.host.ledger.newest_generation, update_generation,
        "a revert must not supersede work past its commit point"
    );
    harness.apply_intent(rollback(true));
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(harness.finish(), IntentResult::RolledBack { rejoin });
    assert_eq!(harness.model.running, Some(old().digest));
    harness.assert_clean();
}

#[test]
fn lower_generation_is_ignored() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(None));
    harness.finish();
    let applied = harness.applied.clone();
    harness.apply_intent(Goal::Revert);
    harness.finish();
    let newest = harness.host.ledger.newest_generation;
    // Deliver the earlier generation again.
    harness.applied.generation = applied.generation;
    harness.applied.intent = applied.intent;
    harness.applied.result = None;
    let effect_count = harness.effects.len();
    harness.run_for(5_000);
    assert_eq!(
        (harness.host.ledger.newest_generation, harness.effects.len()),
        (newest, effect_count)
    );
}

#[test]
fn grant_of_inactive_plan_is_ignored() {
    let mut harness = Harness::new();
    harness.applied.is_plan_active = false;
    harness.apply_intent(update());
    harness.run_for(60_000);
    assert!(harness.permit_requests.is_empty() && harness.effects.is_empty());
    harness.applied.is_plan_active = true;
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn cleanup_removes_file_left_by_revert() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    let failure = Failure::new(FailureKind::Transient, "no");
    // Enough failures for the revert to give up, and for the first cleanup attempt to fail.
    harness.failures = vec![("remove_prepared", failure); 4];
    harness.apply_intent(update());
    assert!(matches!(
        harness.finish(),
        IntentResult::GrantReturned { .. }
    ));
    assert!(
        harness.model.prepared.is_some(),
        "the result should be reported before the file is removed"
    );
    harness.run_for(5_000);
    harness.assert_clean();
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation without any work.
#[test]
fn released_slot_ends_work_without_answer() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    harness.applied.generation = harness.applied.generation.next();
    harness.applied.intent = None;
    harness.run_for(2_000);
    assert_eq!(harness.applied.result, None);
    harness.assert_clean();
}

/// A rollback that was granted because the node was unhealthy is abandoned if the node recovers.
#[test]
fn marked_rollback_skips_recovered_node() {
    let mut harness = Harness::new();
    // Set up an unhealthy node on the new binary, for the second case below.
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.crash();
    harness.run_for(1_000);
    harness.unhealthy.insert(new().digest);
    harness.run_for(1_000);
    // The node recovers before it is drained.
    let mut recovered_early = Harness::new();
    (
        recovered_early.model.running,
        recovered_early.model.installed,
    ) = (Some(new().digest), new().digest);
    recovered_early.crash();
    recovered_early.run_for(1_000);
    recovered_early.apply_intent(rollback(true));
    assert_eq!(recovered_early.finish(), IntentResult::Recovered);
    assert!(!recovered_early.passed_commit_point() && recovered_early.effects.is_empty());
    // The node recovers while it waits for its restart permit.
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(rollback(true));
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    harness.unhealthy.clear();
    harness.allowed_permits.insert(PermitKind::Restart);
    assert_eq!(harness.finish(), IntentResult::Recovered);
    assert!(!harness.passed_commit_point() && harness.start_count == 0);
    harness.assert_clean();
}

#[test]
fn recovery_between_swap_and_stop_keeps_binary() {
    let mut harness = Harness::new();
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.unhealthy.insert(new().digest);
    harness.crash();
    harness.run_for(1_000);
    harness.heals_at = Some("swap");
    harness.apply_intent(rollback(true));
    assert_eq!(harness.finish(), IntentResult::Recovered);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (0, Some(new().digest))
    );
    assert!(
        harness.effects.contains(&"start"),
        "the supervisor should be told to keep the database running"
    );
    harness.assert_clean();
}

/// The cluster would treat `Recovered` together with an unhealthy database as a failed rollback.
#[test]
fn relapse_during_revert_reports_returned() {
    let mut harness = Harness::new();
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.unhealthy.insert(new().digest);
    harness.crash();
    harness.run_for(1_000);
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(rollback(true));
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    harness.unhealthy.clear();
    harness.hold("remove_prepared");
    harness.allowed_permits.insert(PermitKind::Restart);
    while harness.model.prepared.is_some() && !harness.effects.contains(&"remove_prepared") {
        harness.run_for(250);
    }
    harness.unhealthy.insert(new().digest);
    harness.release();
    assert!(matches!(
        harness.finish(),
        IntentResult::GrantReturned { .. }
    ));
    assert!(!harness.passed_commit_point() && harness.start_count == 0);
    harness.assert_clean();
}

#[test]
fn stopped_database_is_not_drained_or_flushed() {
    let mut harness = Harness::new();
    harness.model.running = None;
    harness.model.installed = new().digest;
    harness.crash();
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(harness.effects, ["prepare", "swap", "stop", "start"]);
    assert_eq!(harness.model.running, Some(old().digest));
}

#[test]
fn process_started_after_last_probe_is_stopped() {
    let mut harness = Harness::new();
    harness.model.running = None;
    harness.crash();
    harness.revives_before = Some("swap");
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
    harness.assert_clean();
}

#[test]
fn superseded_download_is_cancelled_once() {
    let mut harness = Harness::new();
    harness.hold("stage");
    harness.apply_intent(stage(Some("http://origin/db")));
    harness.run_for(12_000);
    assert!(harness.cancelled.is_empty());
    harness.apply_intent(stage(Some("http://origin/db")));
    harness.run_for(1_000);
    assert_eq!(harness.cancelled.len(), 1);
    harness.release();
    assert_eq!(harness.finish(), IntentResult::Staged);
    // An effect that changes the database is not cancelled.
    let mut harness = Harness::new();
    harness.hold("flush");
    harness.apply_intent(update());
    harness.run_for(10_000);
    harness.apply_intent(Goal::Revert);
    harness.run_for(1_000);
    assert_eq!(
        (harness.effects.last(), harness.cancelled.len()),
        (Some(&"flush"), 0)
    );
}

#[test]
fn isolation_cancels_drain_wait() {
    let mut harness = Harness::new();
    harness.hold("wait_drained");
    harness.apply_intent(update());
    harness.run_for(15_000);
    assert_eq!(
        (harness.effects.last(), harness.cancelled.len()),
        (Some(&"wait_drained"), 0)
    );
    harness.contact = false;
    harness.run_for(15_000);
    assert_eq!(harness.cancelled.len(), 1);
    let mut harness = Harness::new();
    harness.hold("stage");
    harness.apply_intent(stage(Some("http://origin/db")));
    harness.contact = false;
    harness.run_for(15_000);
    assert!(
        harness.cancelled.is_empty(),
        "isolation should not cancel a download"
    );
}
