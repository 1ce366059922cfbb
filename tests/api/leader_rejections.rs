//! Test cases for log entries that the leader appends and the state machine must reject, typically
//! because an earlier entry has made them stale.
//!
//! Each function is named for the rejection that it triggers. It returns a `Rig` and an encoded
//! entry. `main.rs` appends the entry to that member's log and checks the rejection.

use aegis_updates_cluster::state_machine::commands::{
    CloseMembership, Command, CreateToken, Grant, OpenTerm, RevokeToken, Tick,
};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_server::testing::encode_submission;
use aegis_updates_testbed::in_process::fixtures::submission;
use aegis_updates_testbed::in_process::rig::{ME, Rig};

/// A prepared cluster, and an encoded entry that it must reject.
pub type Case = (Rig, Vec<u8>);

/// Encodes `command` as a log entry that `member` proposes.
fn encode_entry(member: MemberId, command: Command) -> Vec<u8> {
    encode_submission(&submission(member, command)).unwrap()
}

/// A leader must commit `OpenTerm` before any other command of its term.
pub async fn term_not_open() -> Case {
    let tick = encode_entry(ME, Command::Tick(Tick { previous_ms: 1 }));
    (Rig::unopened().await, tick)
}

pub async fn term_already_open() -> Case {
    let open = encode_entry(ME, Command::OpenTerm(OpenTerm { idle_ms: Some(1) }));
    (Rig::with_nodes(1).await, open)
}

/// Only the leader may propose `Tick`, which advances the replicated clock, and member 2 is not the
/// leader.
pub async fn not_the_leader() -> Case {
    let tick = encode_entry(MemberId(2), Command::Tick(Tick { previous_ms: 1 }));
    (Rig::with_nodes(3).await, tick)
}

/// The request was authenticated before its token was revoked, but is appended afterwards.
pub async fn token_revoked() -> Case {
    let (rig, id, role) = (Rig::with_nodes(1).await, "olga".to_owned(), Role::Admin);
    let create_token = |id: &str| {
        Command::CreateToken(CreateToken {
            id: id.to_owned(),
            hash: Digest::of(id.as_bytes()),
            grants: Permission::Role(role),
            ttl_ms: 60_000,
            key: None,
        })
    };
    for command in [create_token(&id), RevokeToken { id: id.clone() }.into()] {
        rig.append(&submission(ME, command)).await.unwrap();
    }
    let mut late_submission = submission(ME, create_token("another"));
    late_submission.actor = Principal::Token { id, role };
    (rig, encode_submission(&late_submission).unwrap())
}

/// The grant, the leader's decision to update a node, names a revision that the plan does not have.
pub async fn stale_decision() -> Case {
    let rig = Rig::staged().await;
    // Grant the second node's update, with evidence that all three nodes are healthy.
    let grant = rig.grant(2, &[1, 2, 3]);
    let grant = Grant {
        revision: grant.revision + 1,
        ..grant
    };
    (rig, encode_entry(ME, Command::Grant(grant)))
}

/// A safety check (gate) blocks the grant.
pub async fn gate_shut() -> Case {
    let rig = Rig::staged().await;
    // The grant has no health evidence for the third node.
    let grant = rig.grant(2, &[1, 2]);
    (rig, encode_entry(ME, Command::Grant(grant)))
}

/// No membership change is in progress, so there is none to close.
pub async fn membership_not_open() -> Case {
    let close = encode_entry(ME, Command::CloseMembership(CloseMembership { done: true }));
    (Rig::with_nodes(1).await, close)
}

/// An entry that no version can decode.
pub async fn internal() -> Case {
    (Rig::with_nodes(1).await, Vec::new())
}
