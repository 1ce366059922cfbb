//! Tests state snapshots and their write fence. Also covers cache invalidation and journal pruning.
//!
//! The write fence blocks changes while the members compute the digest. A node holds a slot while a
//! plan may have it out of service.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::SnapshotId;
use aegis_updates_model::base::limits::{CACHE_FLOORS_MAX, SNAPSHOT_WAIT_MAX, WRITE_BLOCK_MAX};
use aegis_updates_model::fleet::node::Slot;
use aegis_updates_model::plans::strategy::Strategy;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use crate::journal::fact::Fact;
use crate::snapshots::{Signed, StateSnapshot, Status};
use crate::state_machine::commands::{
    AbortSnapshot, AdvanceEpoch, ApproveSnapshot, ChangeSettings, Command, InvalidateCache,
    ProposeSnapshot, PruneJournal, Tick,
};
use crate::state_machine::managed_state::digest as records;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::{blocking_snapshot, captured_at};
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster, execute, name, spec};

/// Proposes a snapshot. If `expected` is set, the snapshot aborts on any other digest.
pub(super) fn propose(cluster: &mut TestCluster, expected: Option<Digest>) -> SnapshotId {
    let propose = ProposeSnapshot {
        expected,
        ..ProposeSnapshot::default()
    };
    match cluster.apply_as_operator(Command::ProposeSnapshot(propose)) {
        Ok(Reply::Snapshot { id }) => id,
        other => panic!("{other:?}"),
    }
}

/// Applies a member's approval with the digest that it computed.
pub(super) fn approve_snapshot(
    cluster: &mut TestCluster,
    snapshot: SnapshotId,
    member: u64,
    computed_digest: Digest,
) {
    let node = name(member);
    let approve = ApproveSnapshot {
        snapshot,
        node,
        digest: computed_digest,
        signed: None,
    };
    cluster
        .apply_as_member(member, Command::ApproveSnapshot(approve))
        .unwrap();
}

pub(super) fn get_snapshot(cluster: &TestCluster, id: SnapshotId) -> StateSnapshot {
    cluster.state.snapshots[&id].clone()
}

/// Advances `run_ms`, the replicated clock for timeouts, and applies a tick.
pub(super) fn advance_time(cluster: &mut TestCluster, ms: u64) {
    cluster.state.head.clock.run_ms += ms;
    cluster.apply_as_leader(Command::Tick(Tick { previous_ms: 0 }));
}

fn create_plan() -> Command {
    Command::CreatePlan(spec(Strategy::default()))
}

#[test]
fn matching_majority_commits_snapshot_and_flags_mismatch() {
    let mut cluster = TestCluster::with_nodes(3);
    let id = propose(&mut cluster, None);
    assert_eq!(
        captured_at(&cluster.state, cluster.state.head.applied),
        Some(id)
    );
    // `records` computes the digest of the operator-managed state.
    let digest = records(&cluster.state).unwrap();
    let fenced = cluster.apply_as_operator(create_plan());
    assert!(
        matches!(fenced, Err(Refusal::WriterFenced { .. })),
        "{fenced:?}"
    );
    assert_eq!(
        records(&cluster.state).unwrap(),
        digest,
        "reports and clocks must not affect the digest"
    );
    // `n3` disagrees, so the majority is reached only with `n1` and `n2`.
    approve_snapshot(&mut cluster, id, 3, Digest::of(b"a flipped bit"));
    approve_snapshot(&mut cluster, id, 1, digest);
    assert!(blocking_snapshot(&cluster.state).is_some());
    approve_snapshot(&mut cluster, id, 2, digest);
    let snapshot = get_snapshot(&cluster, id);
    assert!(
        matches!(snapshot.status, Status::Committed { digest: committed_digest, .. } if committed_digest == digest)
    );
    assert_eq!(snapshot.diverged_members().collect::<Vec<_>>(), [&name(3)]);
    assert!(cluster.apply_as_operator(create_plan()).is_ok());
    assert_eq!(cluster.state.head.snapshot_epoch, 1);
}

#[test]
fn fence_times_out_without_majority() {
    let mut cluster = TestCluster::with_nodes(3);
    let id = propose(&mut cluster, None);
    let digest = records(&cluster.state).unwrap();
    approve_snapshot(&mut cluster, id, 1, digest);
    advance_time(&mut cluster, WRITE_BLOCK_MAX.0 - 1);
    assert!(blocking_snapshot(&cluster.state).is_some());
    advance_time(&mut cluster, 1);
    assert!(matches!(
        get_snapshot(&cluster, id).status,
        Status::Aborted { .. }
    ));
    assert!(cluster.apply_as_operator(create_plan()).is_ok());
    // A late approval changes nothing.
    approve_snapshot(&mut cluster, id, 2, digest);
    assert!(matches!(
        get_snapshot(&cluster, id).status,
        Status::Aborted { .. }
    ));
}

#[test]
fn snapshot_aborts_on_unexpected_digest() {
    let mut cluster = TestCluster::with_nodes(3);
    let expected = records(&cluster.state).unwrap();
    cluster.apply_as_operator(create_plan()).unwrap();
    let id = propose(&mut cluster, Some(expected));
    let digest = records(&cluster.state).unwrap();
    for member in 1..=2 {
        approve_snapshot(&mut cluster, id, member, digest);
    }
    assert!(matches!(
        get_snapshot(&cluster, id).status,
        Status::Aborted { .. }
    ));
}

#[test]
fn snapshot_waits_for_slots_and_earlier_snapshots() {
    let mut cluster = TestCluster::with_nodes(3);
    cluster.apply_as_operator(create_plan()).unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    let slot = Slot {
        plan: PLAN,
        was_healthy: true,
        initial_digest: None,
        since_run_ms: 0,
    };
    let set_slot = |cluster: &mut TestCluster, slot| {
        cluster.state.nodes.get_mut(&name(2)).unwrap().slot = slot
    };
    set_slot(&mut cluster, Some(slot));
    let (first, second) = (propose(&mut cluster, None), propose(&mut cluster, None));
    assert!(blocking_snapshot(&cluster.state).is_none());
    // An active plan that holds no slot does not block a snapshot. It may wait hours for its
    // window.
    set_slot(&mut cluster, None);
    advance_time(&mut cluster, 1);
    assert_eq!(
        blocking_snapshot(&cluster.state).map(|fenced| fenced.id),
        Some(first)
    );
    let abort = Command::AbortSnapshot(AbortSnapshot { snapshot: first });
    assert_eq!(cluster.apply_as_operator(abort.clone()), Ok(Reply::Done));
    assert_eq!(cluster.apply_as_operator(abort), Ok(Reply::Unchanged));
    assert_eq!(
        blocking_snapshot(&cluster.state).map(|fenced| fenced.id),
        Some(second)
    );
    let third = propose(&mut cluster, None);
    advance_time(&mut cluster, SNAPSHOT_WAIT_MAX.0);
    assert!(!get_snapshot(&cluster, second).is_open() && !get_snapshot(&cluster, third).is_open());
}

/// Invalidating a cache key raises its minimum epoch (`cache_floor`), below which cached values are
/// stale. That minimum never decreases, even when the number of keys exceeds the limit.
#[test]
fn minimum_cache_epochs_never_decrease() {
    let mut cluster = TestCluster::with_nodes(3);
    let mut invalidate = |keys: &[&str], epoch| {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        let result =
            cluster.apply_as_operator(Command::InvalidateCache(InvalidateCache { keys, epoch }));
        (result, ["a", "b"].map(|key| cluster.state.cache_floor(key)))
    };
    assert_eq!(invalidate(&["a"], 5), (Ok(Reply::Done), [5, 0]));
    assert_eq!(invalidate(&["a", "b"], 3), (Ok(Reply::Done), [5, 3]));
    assert_eq!(invalidate(&["a"], 4), (Ok(Reply::Unchanged), [5, 3]));
    // An empty list invalidates every key.
    assert_eq!(invalidate(&[], 4), (Ok(Reply::Done), [5, 4]));
    let many: Vec<String> = (0..=CACHE_FLOORS_MAX)
        .map(|number| number.to_string())
        .collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert_eq!(
        invalidate(&many, 9),
        (Ok(Reply::Done), [9, 9]),
        "too many keys should collapse into one minimum epoch"
    );
}

/// The journal is a hash chain, so an export that includes a snapshot's final hash includes every
/// earlier record.
#[test]
fn journal_prune_requires_exported_snapshot_hash() {
    let mut cluster = TestCluster::with_nodes(3);
    let early = cluster.state.head.journal.chain;
    let id = propose(&mut cluster, None);
    let digest = records(&cluster.state).unwrap();
    for member in 1..=2 {
        approve_snapshot(&mut cluster, id, member, digest);
    }
    let Status::Committed { chain, journal, .. } = get_snapshot(&cluster, id).status else {
        panic!("the snapshot should be committed");
    };
    let mut prune = |chain| {
        cluster.apply_as_operator(Command::PruneJournal(PruneJournal {
            chain,
            through: None,
        }))
    };
    assert_eq!(prune(early), Err(Refusal::NotExported));
    assert_eq!(prune(chain), Ok(Reply::Done));
    assert_eq!(prune(chain), Ok(Reply::Unchanged));
    assert_eq!(cluster.state.head.journal.pruned, journal);
    assert!(journal < cluster.state.head.journal.last_index);
}

#[test]
fn automatic_snapshot_follows_configured_interval() {
    // Returns how many identity epochs pass before a snapshot starts automatically.
    let epochs_until_snapshot = |every| {
        let mut cluster = TestCluster::with_nodes(3);
        let change = ChangeSettings {
            snapshot_every: every,
            ..ChangeSettings::default()
        };
        cluster
            .apply_as_operator(Command::ChangeSettings(change))
            .unwrap();
        let (last_snapshot_epoch, current_epoch) = (
            cluster.state.head.snapshot_identity_epoch,
            cluster.state.head.identity_epoch,
        );
        for from in current_epoch..current_epoch + 150 {
            cluster
                .apply_as_operator(Command::AdvanceEpoch(AdvanceEpoch { from }))
                .unwrap();
            if cluster.state.snapshots.open().next().is_some() {
                return Some(from + 1 - last_snapshot_epoch);
            }
        }
        None
    };
    assert_eq!(epochs_until_snapshot(Some(2)), Some(2));
    // 0 disables automatic snapshots, and the default is 100.
    assert_eq!(epochs_until_snapshot(Some(0)), None);
    assert_eq!(epochs_until_snapshot(None), Some(100));
}

#[test]
fn snapshot_approvals_are_signed_and_journaled() {
    let mut cluster = TestCluster::with_nodes(3);
    let key = |number| Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap();
    for number in 1..=3 {
        cluster.node(number.into()).key = Some(Digest::of(key(number).public_key().as_ref()));
    }
    let snapshot = propose(&mut cluster, None);
    let (right, wrong) = (
        records(&cluster.state).unwrap(),
        Digest::of(b"a flipped bit"),
    );
    // Builds a node's approval of a digest, signed with the key of the node in the third argument.
    let approval = |cluster: &TestCluster, number: u8, signer: u8, computed_digest| {
        let mut approval = ApproveSnapshot {
            snapshot,
            node: name(number.into()),
            digest: computed_digest,
            signed: None,
        };
        let statement = approval.statement(&cluster.state).unwrap();
        approval.signed = Some(Signed {
            key: key(signer).public_key().as_ref().to_vec().into(),
            signature: key(signer)
                .sign(statement.as_bytes())
                .as_ref()
                .to_vec()
                .into(),
        });
        approval
    };
    // An approval is rejected if it is unsigned, was altered or has another node's signature.
    let unsigned = ApproveSnapshot {
        signed: None,
        ..approval(&cluster, 2, 2, right)
    };
    let changed = ApproveSnapshot {
        digest: wrong,
        ..approval(&cluster, 2, 2, right)
    };
    for forged in [unsigned, changed, approval(&cluster, 2, 1, right)] {
        let refused = cluster.rejection(2, forged.into());
        assert!(matches!(refused, Some(Refusal::ForeignReport { .. })));
    }
    // The journal records the majority's signatures and the member that disagreed.
    for (number, computed_digest) in [(3, wrong), (1, right), (2, right)] {
        let approval = approval(&cluster, number, number, computed_digest);
        cluster
            .apply_as_member(number.into(), approval.into())
            .unwrap();
    }
    let [
        Fact::SnapshotCompleted {
            members,
            signatures,
            ..
        },
        Fact::SnapshotCompared {
            node, same: false, ..
        },
    ] = &cluster.facts[..]
    else {
        panic!("{:?}", cluster.facts);
    };
    assert_eq!((&members[..], node), (&[name(1), name(2)][..], &name(3)));
    assert!(signatures.keys().eq(members));
}
