//! Tests when a host may disrupt its database: permits that are rejected, expire or arrive late,
//! and new work that supersedes the current work.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of a node that the
//! leader saw as unhealthy.
//!
//! A *permit* is a short lease that a host needs from the leader before it drains or restarts its
//! database. A *generation* numbers the work that the leader assigns. The *commit point* is the
//! swap of the binary. Before it, a *revert* returns the node to rotation unchanged. After it, only
//! a rollback can undo the update.

use super::harness::{Harness, new, old, rollback, stage, update};
use crate::base::limits::{PERMIT_LEASE, PERMIT_WAIT};
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{IntentResult, Rejoin};
use crate::host_machine::{Failure, FailureKind, Input};
use crate::plans::progress::Step;

#[test]
fn rejected_permit_reverts_node() {
    for kind in [PermitKind::Drain, PermitKind::Restart] {
        let mut rig = Harness::new();
        rig.allowed_permits.remove(&kind);
        rig.apply_intent(update());
        let since = rig.now.ms;
        let answer = rig.finish();
        assert!(
            matches!(&answer, IntentResult::GrantReturned { reason } if reason == "a safety check failed"),
            "{answer:?}"
        );
        let waited = rig.now.ms - since;
        assert!((PERMIT_WAIT.0..PERMIT_WAIT.0 + 5_000).contains(&waited));
        assert!(!rig.passed_commit_point() && rig.starts == 0 && !rig.effects.contains(&"swap"));
        assert_eq!(rig.effects.contains(&"drain"), kind == PermitKind::Restart);
        rig.assert_clean();
        let attempts: Vec<_> = rig
            .permit_requests
            .iter()
            .map(|permit| permit.attempt)
            .collect();
        assert!(attempts.windows(2).all(|pair| pair[0] < pair[1]));
        // Granting permits now has no effect, because the generation has ended on this host.
        rig.allowed_permits = [PermitKind::Drain, PermitKind::Restart].into();
        let effect_count = rig.effects.len();
        rig.run_for(10_000);
        assert_eq!((rig.effects.len(), rig.starts), (effect_count, 0));
    }
}

#[test]
fn freeze_longer_than_lease_invalidates_permit() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    // The permit is committed, but the host freezes before it sees it.
    let late = rig
        .permit_requests
        .last()
        .cloned()
        .expect("a permit request");
    assert_eq!(late.kind, PermitKind::Restart);
    rig.now.ms += PERMIT_LEASE.0 + 1;
    rig.applied.open_permits.push(late.clone());
    rig.send(Input::AppliedState(rig.applied.clone()));
    rig.run_for(500);
    assert!(!rig.effects.contains(&"swap"));
    let newest = rig.permit_requests.last().expect("a second permit request");
    assert!(newest.attempt > late.attempt);
    rig.allowed_permits.insert(PermitKind::Restart);
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
}

#[test]
fn swap_detects_expired_lease() {
    let mut rig = Harness::new();
    rig.freeze_ms_before = Some(("swap", PERMIT_LEASE.0 + 1));
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    let swaps = rig
        .effects
        .iter()
        .filter(|effect| **effect == "swap")
        .count();
    let restart_permits = rig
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
    let mut rig = Harness::new();
    rig.allowed_permits.clear();
    rig.apply_intent(update());
    rig.run_for(3_000);
    let older = rig
        .permit_requests
        .first()
        .cloned()
        .expect("a permit request");
    rig.applied.open_permits.push(older);
    rig.run_for(500);
    assert!(!rig.effects.contains(&"drain"), "{:?}", rig.effects);
}

#[test]
fn revert_before_commit_point_returns_node_to_rotation() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    assert!(rig.prepared.is_some() && rig.drained && !rig.ready);
    rig.apply_intent(Goal::Revert);
    assert_eq!(rig.finish(), IntentResult::Reverted);
    assert!(!rig.passed_commit_point());
    rig.assert_clean();
}

#[test]
fn only_rollback_supersedes_committed_work() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Verifying) {
        rig.run_for(250);
    }
    let first = rig.applied.generation;
    rig.apply_intent(Goal::Revert);
    rig.run_for(1_000);
    assert_eq!(
        rig.host.ledger.newest_generation, first,
        "a revert must not supersede work past its commit point"
    );
    rig.apply_intent(rollback(true));
    let rejoin = Rejoin::SelfCheck;
    assert_eq!(rig.finish(), IntentResult::RolledBack { rejoin });
    assert_eq!(rig.running, Some(old().digest));
    rig.assert_clean();
}

#[test]
fn lower_generation_is_ignored() {
    let mut rig = Harness::new();
    rig.apply_intent(stage(None));
    rig.finish();
    let applied = rig.applied.clone();
    rig.apply_intent(Goal::Revert);
    rig.finish();
    let newest = rig.host.ledger.newest_generation;
    // Deliver the earlier generation again.
    rig.applied.generation = applied.generation;
    rig.applied.intent = applied.intent;
    rig.applied.result = None;
    let effect_count = rig.effects.len();
    rig.run_for(5_000);
    assert_eq!(
        (rig.host.ledger.newest_generation, rig.effects.len()),
        (newest, effect_count)
    );
}

#[test]
fn grant_of_inactive_plan_is_ignored() {
    let mut rig = Harness::new();
    rig.applied.is_plan_active = false;
    rig.apply_intent(update());
    rig.run_for(60_000);
    assert!(rig.permit_requests.is_empty() && rig.effects.is_empty());
    rig.applied.is_plan_active = true;
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
}

#[test]
fn cleanup_removes_file_left_by_revert() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    let failure = Failure::new(FailureKind::Transient, "no");
    // Enough failures for the revert to give up, and for the first cleanup attempt to fail.
    rig.failures = vec![("remove_prepared", failure); 4];
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::GrantReturned { .. }));
    assert!(
        rig.prepared.is_some(),
        "the result should be reported before the file is removed"
    );
    rig.run_for(5_000);
    rig.assert_clean();
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation without any work.
#[test]
fn released_slot_ends_work_without_answer() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    rig.applied.generation = rig.applied.generation.next();
    rig.applied.intent = None;
    rig.run_for(2_000);
    assert_eq!(rig.applied.result, None);
    rig.assert_clean();
}

/// A rollback that was granted because the node was unhealthy is abandoned if the node recovers.
#[test]
fn marked_rollback_skips_recovered_node() {
    let mut rig = Harness::new();
    // Set up an unhealthy node on the new binary, for the second case below.
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.crash();
    rig.run_for(1_000);
    rig.unhealthy.insert(new().digest);
    rig.run_for(1_000);
    // The node recovers before it is drained.
    let mut early = Harness::new();
    (early.running, early.installed) = (Some(new().digest), new().digest);
    early.crash();
    early.run_for(1_000);
    early.apply_intent(rollback(true));
    assert_eq!(early.finish(), IntentResult::Recovered);
    assert!(!early.passed_commit_point() && early.effects.is_empty());
    // The node recovers while it waits for its restart permit.
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(rollback(true));
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    rig.unhealthy.clear();
    rig.allowed_permits.insert(PermitKind::Restart);
    assert_eq!(rig.finish(), IntentResult::Recovered);
    assert!(!rig.passed_commit_point() && rig.starts == 0);
    rig.assert_clean();
}

#[test]
fn recovery_between_swap_and_stop_keeps_binary() {
    let mut rig = Harness::new();
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.unhealthy.insert(new().digest);
    rig.crash();
    rig.run_for(1_000);
    rig.heals_at = Some("swap");
    rig.apply_intent(rollback(true));
    assert_eq!(rig.finish(), IntentResult::Recovered);
    assert_eq!((rig.starts, rig.running), (0, Some(new().digest)));
    assert!(
        rig.effects.contains(&"start"),
        "the supervisor should be told to keep the database running"
    );
    rig.assert_clean();
}

/// The cluster would treat `Recovered` together with an unhealthy database as a failed rollback.
#[test]
fn relapse_during_revert_reports_returned() {
    let mut rig = Harness::new();
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.unhealthy.insert(new().digest);
    rig.crash();
    rig.run_for(1_000);
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(rollback(true));
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    rig.unhealthy.clear();
    rig.hold("remove_prepared");
    rig.allowed_permits.insert(PermitKind::Restart);
    while rig.prepared.is_some() && !rig.effects.contains(&"remove_prepared") {
        rig.run_for(250);
    }
    rig.unhealthy.insert(new().digest);
    rig.release();
    assert!(matches!(rig.finish(), IntentResult::GrantReturned { .. }));
    assert!(!rig.passed_commit_point() && rig.starts == 0);
    rig.assert_clean();
}

#[test]
fn stopped_database_is_not_drained_or_flushed() {
    let mut rig = Harness::new();
    rig.running = None;
    rig.installed = new().digest;
    rig.crash();
    rig.apply_intent(rollback(true));
    assert!(matches!(rig.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(rig.effects, ["prepare", "swap", "stop", "start"]);
    assert_eq!(rig.running, Some(old().digest));
}

#[test]
fn process_started_after_last_probe_is_stopped() {
    let mut rig = Harness::new();
    rig.running = None;
    rig.crash();
    rig.revives_before = Some("swap");
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
    rig.assert_clean();
}

#[test]
fn superseded_download_is_cancelled_once() {
    let mut rig = Harness::new();
    rig.hold("stage");
    rig.apply_intent(stage(Some("http://origin/db")));
    rig.run_for(12_000);
    assert!(rig.cancelled.is_empty());
    rig.apply_intent(stage(Some("http://origin/db")));
    rig.run_for(1_000);
    assert_eq!(rig.cancelled.len(), 1);
    rig.release();
    assert_eq!(rig.finish(), IntentResult::Staged);
    // An effect that changes the database is not cancelled.
    let mut rig = Harness::new();
    rig.hold("flush");
    rig.apply_intent(update());
    rig.run_for(10_000);
    rig.apply_intent(Goal::Revert);
    rig.run_for(1_000);
    assert_eq!(
        (rig.effects.last(), rig.cancelled.len()),
        (Some(&"flush"), 0)
    );
}

#[test]
fn isolation_cancels_drain_wait() {
    let mut rig = Harness::new();
    rig.hold("wait_drained");
    rig.apply_intent(update());
    rig.run_for(15_000);
    assert_eq!(
        (rig.effects.last(), rig.cancelled.len()),
        (Some(&"wait_drained"), 0)
    );
    rig.contact = false;
    rig.run_for(15_000);
    assert_eq!(rig.cancelled.len(), 1);
    let mut rig = Harness::new();
    rig.hold("stage");
    rig.apply_intent(stage(Some("http://origin/db")));
    rig.contact = false;
    rig.run_for(15_000);
    assert!(
        rig.cancelled.is_empty(),
        "isolation should not cancel a download"
    );
}
