//! Tests the replacement of an administrator by a majority of approvers. The administrator who is
//! being replaced cannot prevent it.
//!
//! The identity epoch is a counter of changes to members and administrators. Approval keys are
//! identified by the number that seeds them.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::replacement::statement;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::ADMIN_UNDO_WINDOW;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use crate::journal::fact::Fact;
use crate::state_machine::apply::apply_membership;
use crate::state_machine::commands::{
    AdvanceEpoch, Command, CreateToken, ReplaceAdmin, RevokeToken, RotateToken,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::submission::Position;
use crate::state_machine::test_log::TestCluster;

fn key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

/// Returns a cluster with the administrators `old` and `new`, and three approvers. `old` also has
/// an approval key.
fn cluster() -> TestCluster {
    let mut test_cluster = TestCluster::with_nodes(3);
    let people = [
        ("old", Role::Admin, Some(1)),
        ("new", Role::Admin, None),
        ("anna", Role::Approver, Some(2)),
        ("ben", Role::Approver, Some(3)),
        ("carl", Role::Approver, Some(4)),
    ];
    for (name, role, number) in people {
        let key = number.map(|number| key(number).public_key().as_ref().to_vec().into());
        let create = CreateToken {
            id: name.to_owned(),
            hash: Digest::of(name.as_bytes()),
            grants: Permission::Role(role),
            ttl_ms: 1_000_000,
            key,
        };
        test_cluster
            .apply_as_operator(Command::CreateToken(create))
            .unwrap();
    }
    test_cluster
}

fn rotate(id: &str) -> Command {
    Command::RotateToken(RotateToken {
        id: id.to_owned(),
        hash: Digest::of(b"rotated"),
        ttl_ms: 1_000_000,
    })
}

/// Signs the immediate replacement of `old` by `new` with the key of this seed.
fn sign_replacement(test_cluster: &TestCluster, seed: u8) -> Base64 {
    sign_replacement_at(test_cluster, seed, None)
}

/// Signs the replacement of `old` by `new`, to take effect at identity epoch `at_epoch`, or
/// immediately if it is `None`.
fn sign_replacement_at(test_cluster: &TestCluster, seed: u8, at_epoch: Option<u64>) -> Base64 {
    let cluster = test_cluster.state.head.cluster.as_ref().unwrap();
    let message = statement(
        &cluster.id,
        "old",
        "new",
        test_cluster.state.head.admins_replaced,
        at_epoch,
    );
    key(seed).sign(message.as_bytes()).as_ref().to_vec().into()
}

fn replace(test_cluster: &mut TestCluster, signatures: Vec<Base64>) -> Result<Reply, Refusal> {
    replace_at(test_cluster, signatures, None)
}

fn replace_at(
    test_cluster: &mut TestCluster,
    signatures: Vec<Base64>,
    at_epoch: Option<u64>,
) -> Result<Reply, Refusal> {
    let (old, new) = ("old".to_owned(), "new".to_owned());
    test_cluster.apply_as_operator(Command::ReplaceAdmin(ReplaceAdmin {
        old,
        new,
        signatures,
        at_epoch,
    }))
}

#[test]
fn approver_majority_replaces_admin() {
    let mut test_cluster = cluster();
    let [outgoing, anna, ben] = [1, 2, 3].map(|number| sign_replacement(&test_cluster, number));
    // Two of the three approvers must sign. A duplicate and `old`'s own signature do not count.
    for too_few in [
        vec![anna.clone()],
        vec![anna.clone(), anna.clone()],
        vec![outgoing, anna.clone()],
    ] {
        let refused = replace(&mut test_cluster, too_few);
        let expected = Err(Refusal::TooFewSignatures {
            old: "old".to_owned(),
            new: "new".to_owned(),
            needed: 2,
            by: vec!["anna".to_owned()],
        });
        assert_eq!(refused, expected);
    }
    assert_eq!(replace(&mut test_cluster, vec![anna, ben]), Ok(Reply::Done));
    assert!(test_cluster.state.tokens["old"].revoked && !test_cluster.state.tokens["new"].revoked);
}

/// The old administrator learns of the replacement, and keeps full rights until it takes effect.
#[test]
fn replacement_undoes_old_admins_changes() {
    let mut test_cluster = cluster();
    let signatures = vec![
        sign_replacement(&test_cluster, 2),
        sign_replacement(&test_cluster, 3),
    ];
    let apply_as_admin = |test_cluster: &mut TestCluster, admin_id: &str, command: Command| {
        let (id, role) = (admin_id.to_owned(), Role::Admin);
        test_cluster
            .apply_as(Principal::Token { id, role }, command)
            .unwrap();
    };
    let revoke = |id: &str| Command::RevokeToken(RevokeToken { id: id.to_owned() });
    let create = |id: &str, role, number: Option<u8>| {
        let key = number.map(|number| key(number).public_key().as_ref().to_vec().into());
        Command::CreateToken(CreateToken {
            id: id.to_owned(),
            hash: Digest::of(id.as_bytes()),
            grants: Permission::Role(role),
            ttl_ms: 1_000_000,
            key,
        })
    };
    // `old` tries to block the replacement: it revokes an approver, and adds an administrator who
    // revokes `new` and creates three more approvers.
    apply_as_admin(&mut test_cluster, "old", revoke("ben"));
    apply_as_admin(
        &mut test_cluster,
        "old",
        create("friend", Role::Admin, None),
    );
    apply_as_admin(&mut test_cluster, "friend", revoke("new"));
    for (name, number) in [("m1", 11), ("m2", 12), ("m3", 13)] {
        apply_as_admin(
            &mut test_cluster,
            "friend",
            create(name, Role::Approver, Some(number)),
        );
    }
    let from = test_cluster.state.head.identity_epoch;
    apply_as_admin(
        &mut test_cluster,
        "old",
        Command::AdvanceEpoch(AdvanceEpoch { from }),
    );
    // The replacement still succeeds, and undoes all of those changes.
    assert_eq!(
        replace(&mut test_cluster, signatures.clone()),
        Ok(Reply::Done)
    );
    let id = "ben".to_owned();
    assert!(test_cluster.facts.contains(&Fact::TokenRestored { id }));
    let valid = test_cluster
        .state
        .tokens
        .values()
        .filter(|token| !token.revoked);
    let valid: Vec<&str> = valid.map(|token| token.id.as_str()).collect();
    assert_eq!(valid, ["anna", "ben", "carl", "new"]);
    // The signatures cannot be replayed.
    apply_as_admin(&mut test_cluster, "new", create("old", Role::Admin, None));
    let replayed = replace(&mut test_cluster, signatures);
    assert!(matches!(
        replayed,
        Err(Refusal::TooFewSignatures { by, .. }) if by.is_empty()
    ));
}

#[test]
fn scheduled_replacement_waits_for_its_epoch() {
    let mut test_cluster = cluster();
    let from = test_cluster.state.head.identity_epoch;
    let target_epoch = Some(from + 3);
    let signatures = vec![
        sign_replacement_at(&test_cluster, 2, target_epoch),
        sign_replacement_at(&test_cluster, 3, target_epoch),
    ];
    // The signatures are valid only for the epoch that they name.
    for wrong_epoch in [None, Some(from + 4)] {
        let refused = replace_at(&mut test_cluster, signatures.clone(), wrong_epoch);
        assert!(matches!(
            refused,
            Err(Refusal::TooFewSignatures { by, .. }) if by.is_empty()
        ));
    }
    replace_at(&mut test_cluster, signatures, target_epoch).unwrap();
    // While the replacement waits, `old` revokes its successor and the usual undo window passes.
    let (id, role) = ("old".to_owned(), Role::Admin);
    let revoke_successor = RevokeToken {
        id: "new".to_owned(),
    };
    test_cluster
        .apply_as(Principal::Token { id, role }, revoke_successor.into())
        .unwrap();
    test_cluster.state.head.clock.wall_ms += 2 * ADMIN_UNDO_WINDOW.0;
    test_cluster
        .apply_as_operator(AdvanceEpoch { from: from + 1 }.into())
        .unwrap();
    let revoked =
        |test_cluster: &TestCluster| ["old", "new"].map(|id| test_cluster.state.tokens[id].revoked);
    assert_eq!(revoked(&test_cluster), [false, true]);

    // A membership change reaches the scheduled epoch. `false` means not a joint configuration.
    let position = Position {
        index: test_cluster.state.head.applied + 1,
        term: test_cluster.state.head.term.number,
        leader: MemberId(1),
    };
    let voters = [MemberId(1), MemberId(2)];
    apply_membership(&mut test_cluster.state, position, &voters, &voters, false);
    assert_eq!(Some(test_cluster.state.head.identity_epoch), target_epoch);
    assert_eq!(revoked(&test_cluster), [true, false]);
    assert_eq!(test_cluster.state.head.replacements, []);
}

#[test]
fn admin_cannot_take_over_approver_or_admin_tokens() {
    let mut test_cluster = cluster();
    let old = || Principal::Token {
        id: "old".to_owned(),
        role: Role::Admin,
    };
    let (hash, ttl_ms) = (Digest::of(b"hers"), 1_000_000);
    // `old` can neither rotate another person's token nor revoke it and reuse its ID.
    for id in ["new", "anna"] {
        let refused = Err(Refusal::TokenOfAnother { id: id.to_owned() });
        assert_eq!(test_cluster.apply_as(old(), rotate(id)), refused);
        let id = id.to_owned();
        let revoke = RevokeToken { id: id.clone() };
        test_cluster.apply_as(old(), revoke.into()).unwrap();
        let (grants, key) = (Permission::Role(Role::Viewer), None);
        let create = CreateToken {
            id,
            hash,
            grants,
            ttl_ms,
            key,
        };
        assert_eq!(test_cluster.apply_as(old(), create.into()), refused);
    }
    // `old` may rotate its own token, and a cluster member may rotate an approver's.
    test_cluster.apply_as(old(), rotate("old")).unwrap();
    test_cluster.apply_as_member(1, rotate("ben")).unwrap();
    let signatures = vec![
        sign_replacement(&test_cluster, 2),
        sign_replacement(&test_cluster, 3),
    ];
    assert_eq!(replace(&mut test_cluster, signatures), Ok(Reply::Done));
    let revoked =
        ["old", "new", "anna"].map(|id| test_cluster.state.tokens[&id.to_owned()].revoked);
    assert_eq!(revoked, [true, false, false]);
}

#[test]
fn replacement_revokes_tokens_rotated_by_old_admin() {
    let mut test_cluster = cluster();
    let principal = |id: &str| Principal::Token {
        id: id.to_owned(),
        role: Role::Admin,
    };
    let ttl_ms = 1_000_000;
    for (id, grants) in [
        ("ci", Permission::Role(Role::Operator)),
        ("join", Permission::Join),
    ] {
        let (id, hash, key) = (id.to_owned(), Digest::of(id.as_bytes()), None);
        let create = CreateToken {
            id,
            hash,
            grants,
            ttl_ms,
            key,
        };
        test_cluster.apply_as_operator(create.into()).unwrap();
    }
    // `old` learns the secret of `ci` by rotating it, and then uses that secret to rotate it again.
    test_cluster
        .apply_as(principal("old"), rotate("ci"))
        .unwrap();
    test_cluster
        .apply_as(principal("ci"), rotate("ci"))
        .unwrap();
    let signatures = vec![
        sign_replacement(&test_cluster, 2),
        sign_replacement(&test_cluster, 3),
    ];
    assert_eq!(replace(&mut test_cluster, signatures), Ok(Reply::Done));
    for id in ["ci", "join"] {
        let refused = Err(Refusal::NotRotated { id: id.to_owned() });
        assert_eq!(test_cluster.apply_as(principal("new"), rotate(id)), refused);
    }
}
