//! Tests membership changes and join tokens.
//!
//! A node holds a slot while a plan may have it out of service. The first argument of `rejection`
//! is the proposing member.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::commands::{
    Change, CloseMembership, Command, CreateToken, JoinCluster, OpenMembership, RevokeToken,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, START_WALL_MS, TestCluster, name};

const TTL: u64 = 60_000;

pub(super) fn create_token(id: &str, grants: Permission) -> Command {
    Command::CreateToken(CreateToken {
        id: id.to_owned(),
        hash: Digest::of(id.as_bytes()),
        grants,
        ttl_ms: TTL,
        key: None,
    })
}

/// Builds the request of node `number` to join. The nonce identifies retries of the same request.
pub(super) fn join(token: &str, number: u64, nonce: &str) -> Command {
    Command::JoinCluster(JoinCluster {
        token: Digest::of(token.as_bytes()),
        nonce: Digest::of(nonce.as_bytes()),
        node: name(number),
        address: format!("http://host-{number}:1"),
        api: String::new(),
        peer: format!("host-{number}:2"),
        zone: None,
        key: None,
        observe_only: false,
    })
}

/// Returns three nodes with a join token and a viewer token.
fn cluster_with_tokens() -> TestCluster {
    let mut test_cluster = TestCluster::with_nodes(3);
    test_cluster.state.head.next_member = 4;
    test_cluster
        .apply_as_operator(create_token("join", Permission::Join))
        .unwrap();
    test_cluster
        .apply_as_operator(create_token("view", Permission::Role(Role::Viewer)))
        .unwrap();
    test_cluster
}

#[test]
fn join_token_admits_one_host_idempotently() {
    let mut test_cluster = cluster_with_tokens();
    let joined = test_cluster
        .apply_as_member(4, join("join", 4, "x"))
        .unwrap();
    assert!(matches!(
        joined,
        Reply::Joined {
            member: MemberId(4),
            ..
        }
    ));
    assert_eq!(
        test_cluster.apply_as_member(4, join("join", 4, "x")),
        Ok(joined)
    );
    for other in [join("join", 5, "x"), join("join", 4, "y")] {
        assert_eq!(
            test_cluster.rejection(4, other),
            Some(Refusal::BadJoinToken)
        );
    }
}

#[test]
fn join_requires_valid_join_token() {
    let test_cluster = cluster_with_tokens();
    let bad_token = Some(Refusal::BadJoinToken);
    assert_eq!(test_cluster.rejection(4, join("view", 4, "x")), bad_token);
    assert_eq!(test_cluster.rejection(4, join("guess", 4, "x")), bad_token);
    let taken = Refusal::NameTaken { node: name(3) };
    assert_eq!(test_cluster.rejection(4, join("join", 3, "x")), Some(taken));
    let mut revoked = test_cluster.fork();
    let id = "join".to_owned();
    revoked
        .apply_as_operator(Command::RevokeToken(RevokeToken { id }))
        .unwrap();
    assert_eq!(revoked.rejection(4, join("join", 4, "x")), bad_token);
    let mut late = test_cluster.fork();
    late.wall_ms = START_WALL_MS + TTL - 1;
    assert_eq!(late.rejection(4, join("join", 4, "x")), None);
    late.wall_ms += 1;
    assert_eq!(late.rejection(4, join("join", 4, "x")), bad_token);
}

/// Builds the command that starts a membership change. `CloseMembership` ends it.
pub(super) fn open(change: Change) -> Command {
    Command::OpenMembership(OpenMembership { change })
}

/// `reachable` is whether the leader has seen the node's host recently.
pub(super) fn remove(number: u64, reachable: bool) -> Change {
    let node = name(number);
    Change::Remove { node, reachable }
}

fn demote(number: u64) -> Change {
    Change::Demote { node: name(number) }
}

fn promote(number: u64) -> Change {
    Change::Promote { node: name(number) }
}

#[test]
fn only_one_membership_change_is_open() {
    let mut test_cluster = TestCluster::with_nodes(3);
    assert_eq!(
        test_cluster.apply_as_operator(open(demote(2))),
        Ok(Reply::Done)
    );
    let description = "demote n2".to_owned();
    assert_eq!(
        test_cluster.facts,
        [Fact::MembershipOpened {
            change: description
        }]
    );
    assert_eq!(
        test_cluster.apply_as_operator(open(demote(2))),
        Ok(Reply::Unchanged)
    );
    let changing = Err(Refusal::MembershipChanging);
    assert_eq!(test_cluster.apply_as_operator(open(demote(3))), changing);
    let close = Command::CloseMembership(CloseMembership { done: true });
    test_cluster.apply_as_operator(close.clone()).unwrap();
    assert_eq!(
        test_cluster.apply_as_operator(close),
        Err(Refusal::MembershipNotOpen)
    );
}

#[test]
fn held_slot_blocks_changes_except_unreachable_removal() {
    let mut test_cluster = TestCluster::rolling(3, Strategy::default());
    test_cluster.start_update(2);
    let held = Some(Refusal::SlotHeld { node: name(2) });
    for change in [demote(3), demote(2), remove(3, true)] {
        assert_eq!(test_cluster.rejection(1, open(change)), held);
    }
    // An unreachable member can be removed, for example if its host is gone or was restored from a
    // backup.
    assert_eq!(test_cluster.rejection(1, open(remove(3, false))), None);
    assert_eq!(test_cluster.rejection(1, open(remove(2, false))), None);
    let busy = Refusal::NodeBusy {
        node: name(2),
        plan: PLAN,
    };
    assert_eq!(test_cluster.rejection(1, open(remove(2, true))), Some(busy));
    let idle = TestCluster::with_nodes(3);
    assert_eq!(idle.rejection(1, open(remove(2, true))), None);
    // The removal also takes the node out of the plan.
    test_cluster
        .apply_as_operator(open(remove(2, false)))
        .unwrap();
    test_cluster
        .apply_as_operator(Command::CloseMembership(CloseMembership { done: true }))
        .unwrap();
    assert!(!test_cluster.state.nodes.contains_key(&name(2)));
    assert!(!test_cluster.plan().nodes.contains_key(&name(2)));
}

#[test]
fn voter_count_stays_within_limits() {
    let mut test_cluster = TestCluster::with_nodes(3);
    let set_voters_max = |test_cluster: &mut TestCluster, voters_max| {
        let cluster = test_cluster.state.head.cluster.as_mut().unwrap();
        cluster.settings.voters_max = voters_max;
    };
    set_voters_max(&mut test_cluster, 4);
    assert_eq!(test_cluster.rejection(1, open(promote(2))), None);
    set_voters_max(&mut test_cluster, 3);
    let full = Refusal::VotersFull { limit: 3 };
    assert_eq!(test_cluster.rejection(1, open(promote(2))), Some(full));
    // The last voter can be neither demoted nor removed.
    let would_lose_quorum = |test_cluster: &TestCluster, change| {
        let refused = test_cluster.rejection(1, open(change));
        matches!(refused, Some(Refusal::WouldLoseQuorum { .. }))
    };
    for voters in [2, 1] {
        test_cluster.state.head.membership.voters = (1..=voters).map(MemberId).collect();
        assert_eq!(would_lose_quorum(&test_cluster, demote(1)), voters == 1);
        assert_eq!(
            would_lose_quorum(&test_cluster, remove(1, false)),
            voters == 1
        );
        assert!(
            !would_lose_quorum(&test_cluster, demote(3)),
            "n3 is not a voter, so demoting it should be safe"
        );
    }
}

#[test]
fn demotion_is_remembered_until_promotion_or_removal() {
    let mut test_cluster = TestCluster::with_nodes(3);
    // Opens a change, closes it as completed or abandoned, and counts the demoted members.
    let mut change = |change, done| {
        test_cluster.apply_as_operator(open(change)).unwrap();
        test_cluster
            .apply_as_operator(Command::CloseMembership(CloseMembership { done }))
            .unwrap();
        test_cluster.state.head.membership.demoted.len()
    };
    assert_eq!(change(demote(2), false), 0);
    assert_eq!(change(demote(2), true), 1);
    assert_eq!(change(promote(2), true), 0);
    assert_eq!(change(demote(3), true), 1);
    assert_eq!(change(remove(3, false), true), 0);
}
