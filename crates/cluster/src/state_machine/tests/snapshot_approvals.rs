//! Tests the number of approvals that a state snapshot needs, and the limits of a proposal.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, SnapshotId};
use aegis_updates_model::base::limits::WRITE_BLOCK_MAX;

use super::snapshots::{advance_time, approve_snapshot, get_snapshot, propose};
use crate::snapshots::{SnapshotLimits, Status};
use crate::state_machine::commands::{ChangeSettings, Command, ProposeSnapshot};
use crate::state_machine::managed_state;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::{approvals_needed, configured_approvals};
use crate::state_machine::test_log::{TestCluster, name};

fn require(count: usize) -> Command {
    Command::ChangeSettings(ChangeSettings {
        snapshot_approvals: Some(count),
        ..ChangeSettings::default()
    })
}

fn requiring(count: usize, voters: u64) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(voters);
    cluster.apply_as_operator(require(count)).unwrap();
    cluster
}

fn limited(proposal_ms: u64, approval_ms: u64) -> Command {
    Command::ProposeSnapshot(ProposeSnapshot {
        limits: Some(SnapshotLimits {
            proposal_timeout_ms: Some(proposal_ms),
            approval_timeout_ms: Some(approval_ms),
            max_proposals: Some(2),
        }),
        ..ProposeSnapshot::default()
    })
}

fn without(unreachable: &[u64]) -> Command {
    Command::ProposeSnapshot(ProposeSnapshot {
        unreachable: unreachable.iter().copied().map(name).collect(),
        ..ProposeSnapshot::default()
    })
}

fn is_aborted(cluster: &TestCluster, id: SnapshotId) -> bool {
    matches!(get_snapshot(cluster, id).status, Status::Aborted { .. })
}

#[test]
fn snapshot_commits_at_the_configured_number() {
    let mut cluster = requiring(4, 5);
    let id = propose(&mut cluster, None);
    for member in 1..=4 {
        assert!(get_snapshot(&cluster, id).blocks_writes());
        approve_snapshot(&mut cluster, id, member, Digest::of(b"state"));
    }
    assert_eq!(cluster.state.head.snapshot_epoch, 1);
}

#[test]
fn diverged_voter_withholds_approval_and_is_named() {
    let mut cluster = requiring(3, 3);
    let id = propose(&mut cluster, None);
    for (member, state) in [(1, b"state"), (2, b"other"), (3, b"state")] {
        approve_snapshot(&mut cluster, id, member, Digest::of(state));
    }
    advance_time(&mut cluster, WRITE_BLOCK_MAX.0);
    assert!(is_aborted(&cluster, id));
    let snapshot = get_snapshot(&cluster, id);
    assert_eq!(Vec::from_iter(snapshot.diverged_members()), [&name(2)]);
}

#[test]
fn majority_against_the_proposed_digest_aborts_at_once() {
    let mut cluster = requiring(3, 3);
    let id = propose(&mut cluster, Some(Digest::of(b"other")));
    for member in 1..=2 {
        approve_snapshot(&mut cluster, id, member, Digest::of(b"state"));
    }
    assert!(is_aborted(&cluster, id));
}

#[test]
fn proposal_needs_enough_reachable_voters() {
    let mut cluster = requiring(4, 5);
    let refusal = Refusal::SnapshotVotersUnreachable {
        needed: 4,
        reachable: 3,
        unreachable: vec![name(4), name(5)],
    };
    assert_eq!(cluster.apply_as_operator(without(&[4, 5])), Err(refusal));
    cluster.apply_as_operator(without(&[5])).unwrap();
}

#[test]
fn setting_is_validated_kept_and_reset() {
    let mut cluster = requiring(5, 5);
    for asked in [2, 6] {
        let refusal = Refusal::SnapshotApprovalsOutOfRange {
            asked,
            majority: 3,
            voters: 5,
        };
        assert_eq!(cluster.apply_as_operator(require(asked)), Err(refusal));
    }
    cluster
        .apply_as_operator(ChangeSettings::default().into())
        .unwrap();
    assert_eq!(configured_approvals(&cluster.state), Some(5));
    cluster.apply_as_operator(require(0)).unwrap();
    assert_eq!(configured_approvals(&cluster.state), None);
}

#[test]
fn restored_setting_stays_in_range_as_voters_change() {
    let backup = managed_state::rows(&requiring(3, 3).state).unwrap();
    let mut state = requiring(0, 1).state;
    managed_state::import(&mut state, &backup).unwrap();
    for (voters, needed) in [(1, 1), (2, 2), (3, 3), (5, 3), (7, 4)] {
        state.head.membership.voters = (1..=voters).map(MemberId).collect();
        assert_eq!(approvals_needed(&state), needed, "{voters} voters");
    }
}

#[test]
fn limits_apply_to_the_proposal() {
    let mut cluster = requiring(0, 3);
    let (fenced, waiting) = (SnapshotId(1), SnapshotId(2));
    cluster.apply_as_operator(limited(100, 200)).unwrap();
    cluster.apply_as_operator(limited(100, 200)).unwrap();
    let third = cluster.apply_as_operator(limited(100, 200));
    assert_eq!(third, Err(Refusal::TooManySnapshots { limit: 2 }));
    for id in [waiting, fenced] {
        advance_time(&mut cluster, 99);
        assert!(!is_aborted(&cluster, id));
        advance_time(&mut cluster, 1);
        assert!(is_aborted(&cluster, id));
    }
}

#[test]
fn proposal_cannot_extend_the_fence() {
    let mut cluster = requiring(0, 3);
    cluster
        .apply_as_operator(limited(u64::MAX, u64::MAX))
        .unwrap();
    advance_time(&mut cluster, WRITE_BLOCK_MAX.0);
    assert!(is_aborted(&cluster, SnapshotId(1)));
}
