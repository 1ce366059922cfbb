//! Tests state snapshots (digests of the cluster state that a majority signs) and their write
//! fence. Also covers cache invalidation and journal pruning.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use crate::base::digest::Digest;
use crate::base::ids::SnapshotId;
use crate::base::limits::{FENCE_MAX, FLOORS_MAX, SNAPSHOT_WAIT_MAX};
use crate::fleet::node::Slot;
use crate::journal::fact::Fact;
use crate::plans::strategy::Strategy;
use crate::snapshots::{Signed, Snapshot, Status};
use crate::state_machine::commands::{
    AbortSnapshot, AdvanceEpoch, ApproveSnapshot, ChangeSettings, Command, InvalidateCache,
    ProposeSnapshot, PruneJournal, Tick,
};
use crate::state_machine::records::digest as records;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::{begun_at, fence};
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, PLAN, execute, name, spec};

fn propose(log: &mut Log, expected: Option<Digest>) -> SnapshotId {
    let propose = ProposeSnapshot {
        epoch: None,
        expected,
        databases: Default::default(),
    };
    match log.order(Command::ProposeSnapshot(propose)) {
        Ok(Reply::Snapshot { id }) => id,
        other => panic!("{other:?}"),
    }
}

/// Applies a member's approval with the digest that it computed.
fn found(log: &mut Log, snapshot: SnapshotId, member: u64, found: Digest) {
    let node = name(member);
    let approve = ApproveSnapshot {
        snapshot,
        node,
        found,
        signed: None,
    };
    log.member_says(member, Command::ApproveSnapshot(approve))
        .unwrap();
}

fn at(log: &Log, id: SnapshotId) -> Snapshot {
    log.state.snapshots[&id].clone()
}

fn passes(log: &mut Log, ms: u64) {
    log.state.head.clock.run_ms += ms;
    log.lead(Command::Tick(Tick { previous_ms: 0 }));
}

fn create() -> Command {
    Command::CreatePlan(spec(Strategy::default()))
}

#[test]
fn a_majority_that_holds_the_same_records_ends_it_and_the_third_is_told_apart() {
    let mut log = Log::of(3);
    let id = propose(&mut log, None);
    assert_eq!(begun_at(&log.state, log.state.head.applied), Some(id));
    let digest = records(&log.state).unwrap();
    let fenced = log.order(create());
    assert!(
        matches!(fenced, Err(Refusal::WriterFenced { .. })),
        "{fenced:?}"
    );
    assert_eq!(
        records(&log.state).unwrap(),
        digest,
        "reports and clocks must not affect the digest"
    );
    found(&mut log, id, 3, Digest::of(b"a flipped bit"));
    found(&mut log, id, 1, digest);
    assert!(fence(&log.state).is_some());
    found(&mut log, id, 2, digest);
    let taken = at(&log, id);
    assert!(matches!(taken.status, Status::Committed { digest: same, .. } if same == digest));
    assert_eq!(taken.differ().collect::<Vec<_>>(), [&name(3)]);
    assert!(log.order(create()).is_ok());
    assert_eq!(log.state.head.snapshot_epoch, 1);
}

#[test]
fn the_fence_comes_down_whoever_is_silent() {
    let mut log = Log::of(3);
    let id = propose(&mut log, None);
    let digest = records(&log.state).unwrap();
    found(&mut log, id, 1, digest);
    passes(&mut log, FENCE_MAX.0 - 1);
    assert!(fence(&log.state).is_some());
    passes(&mut log, 1);
    assert!(matches!(at(&log, id).status, Status::Aborted { .. }));
    assert!(log.order(create()).is_ok());
    // A late approval changes nothing.
    found(&mut log, id, 2, digest);
    assert!(matches!(at(&log, id).status, Status::Aborted { .. }));
}

#[test]
fn records_that_were_changed_after_somebody_looked_are_not_the_ones_that_were_meant() {
    let mut log = Log::of(3);
    let looked = records(&log.state).unwrap();
    log.order(create()).unwrap();
    let id = propose(&mut log, Some(looked));
    let digest = records(&log.state).unwrap();
    for member in 1..=2 {
        found(&mut log, id, member, digest);
    }
    assert!(matches!(at(&log, id).status, Status::Aborted { .. }));
}

#[test]
fn it_waits_for_a_node_in_hand_and_for_the_one_before_it_and_not_for_ever() {
    let mut log = Log::of(3);
    log.order(create()).unwrap();
    log.order(execute()).unwrap();
    let slot = Slot {
        plan: PLAN,
        was_healthy: true,
        ran: None,
        since_run_ms: 0,
    };
    let held = |log: &mut Log, slot| log.state.nodes.get_mut(&name(2)).unwrap().slot = slot;
    held(&mut log, Some(slot));
    let (first, second) = (propose(&mut log, None), propose(&mut log, None));
    assert!(fence(&log.state).is_none());
    // An active plan that holds no slot does not block a snapshot. It may wait hours for its
    // window.
    held(&mut log, None);
    passes(&mut log, 1);
    assert_eq!(fence(&log.state).map(|fenced| fenced.id), Some(first));
    let abort = Command::AbortSnapshot(AbortSnapshot { snapshot: first });
    assert_eq!(log.order(abort.clone()), Ok(Reply::Done));
    assert_eq!(log.order(abort), Ok(Reply::Unchanged));
    assert_eq!(fence(&log.state).map(|fenced| fenced.id), Some(second));
    let third = propose(&mut log, None);
    passes(&mut log, SNAPSHOT_WAIT_MAX.0);
    assert!(!at(&log, second).is_open() && !at(&log, third).is_open());
}

/// I20: minimum cache epochs never decrease, even when the number of keys exceeds the limit.
#[test]
fn what_was_changed_is_never_served_again_from_before() {
    let mut log = Log::of(3);
    let mut invalidate = |keys: &[&str], epoch| {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        let result = log.order(Command::InvalidateCache(InvalidateCache { keys, epoch }));
        (result, ["a", "b"].map(|key| log.state.cache_floor(key)))
    };
    assert_eq!(invalidate(&["a"], 5), (Ok(Reply::Done), [5, 0]));
    assert_eq!(invalidate(&["a", "b"], 3), (Ok(Reply::Done), [5, 3]));
    assert_eq!(invalidate(&["a"], 4), (Ok(Reply::Unchanged), [5, 3]));
    assert_eq!(invalidate(&[], 4), (Ok(Reply::Done), [5, 4]));
    let many: Vec<String> = (0..=FLOORS_MAX).map(|number| number.to_string()).collect();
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
fn of_the_journal_goes_only_what_a_snapshot_proves_to_be_in_an_export() {
    let mut log = Log::of(3);
    let early = log.state.head.journal.chain;
    let id = propose(&mut log, None);
    let digest = records(&log.state).unwrap();
    for member in 1..=2 {
        found(&mut log, id, member, digest);
    }
    let Status::Committed { chain, journal, .. } = at(&log, id).status else {
        panic!("the snapshot should be committed");
    };
    let mut prune = |chain| log.order(Command::PruneJournal(PruneJournal { chain }));
    assert_eq!(prune(early), Err(Refusal::NotExported));
    assert_eq!(prune(chain), Ok(Reply::Done));
    assert_eq!(prune(chain), Ok(Reply::Unchanged));
    assert_eq!(log.state.head.journal.pruned, journal);
    assert!(journal < log.state.head.journal.last_index);
}

#[test]
fn one_is_taken_by_itself_after_as_many_epochs_as_the_cluster_says() {
    let taken = |every| {
        let mut log = Log::of(3);
        let change = ChangeSettings {
            snapshot_every: every,
            ..ChangeSettings::default()
        };
        log.order(Command::ChangeSettings(change)).unwrap();
        let (since, now) = (
            log.state.head.snapshot_identity_epoch,
            log.state.head.identity_epoch,
        );
        for from in now..now + 150 {
            log.order(Command::AdvanceEpoch(AdvanceEpoch { from }))
                .unwrap();
            if log.state.snapshots.open().next().is_some() {
                return Some(from + 1 - since);
            }
        }
        None
    };
    assert_eq!(taken(Some(2)), Some(2));
    assert_eq!(taken(Some(0)), None);
    assert_eq!(taken(None), Some(100));
}

#[test]
fn a_member_approves_with_its_own_key_and_the_journal_has_those_who_agree() {
    let mut log = Log::of(3);
    let key = |number| Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap();
    for number in 1..=3 {
        log.node(number.into()).key = Some(Digest::of(key(number).public_key().as_ref()));
    }
    let snapshot = propose(&mut log, None);
    let (right, wrong) = (records(&log.state).unwrap(), Digest::of(b"a flipped bit"));
    let approval = |log: &Log, number: u8, by: u8, found| {
        let mut approval = ApproveSnapshot {
            snapshot,
            node: name(number.into()),
            found,
            signed: None,
        };
        let statement = approval.statement(&log.state).unwrap();
        approval.signed = Some(Signed {
            key: key(by).public_key().as_ref().to_vec().into(),
            signature: key(by).sign(statement.as_bytes()).as_ref().to_vec().into(),
        });
        approval
    };
    let unsigned = ApproveSnapshot {
        signed: None,
        ..approval(&log, 2, 2, right)
    };
    let changed = ApproveSnapshot {
        found: wrong,
        ..approval(&log, 2, 2, right)
    };
    for forged in [unsigned, changed, approval(&log, 2, 1, right)] {
        let refused = log.refuses(2, forged.into());
        assert!(matches!(refused, Some(Refusal::ForeignReport { .. })));
    }
    for (number, found) in [(3, wrong), (1, right), (2, right)] {
        let approval = approval(&log, number, number, found);
        log.member_says(number.into(), approval.into()).unwrap();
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
    ] = &log.facts[..]
    else {
        panic!("{:?}", log.facts);
    };
    assert_eq!((&members[..], node), (&[name(1), name(2)][..], &name(3)));
    assert!(signatures.keys().eq(members));
}
