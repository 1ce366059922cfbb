//! Tests plan approvals: who may approve, and which approvals a plan needs before it starts.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::APPROVAL_TTL;
use aegis_updates_model::plans::approval::statement;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::Scope;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use super::edits::edit;
use crate::state_machine::commands::{
    ApprovePlan, ChangeSettings, Command, CreateToken, PutScope, RevokeToken,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster, execute, name, release, spec};

fn key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

/// Returns a cluster with a pending plan that needs two approvals. The approver tokens `anna` and
/// `anna-again` share the key with seed 1, and `ben` has the key with seed 2.
fn cluster_with_pending_plan() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(3);
    for (name, number) in [("anna", 1), ("ben", 2), ("anna-again", 1)] {
        let create = CreateToken {
            id: name.to_owned(),
            hash: Digest::of(name.as_bytes()),
            grants: Permission::Role(Role::Approver),
            ttl_ms: 10 * APPROVAL_TTL.0,
            key: Some(key(number).public_key().as_ref().to_vec().into()),
        };
        cluster
            .apply_as_operator(Command::CreateToken(create))
            .unwrap();
    }
    let settings = |count| {
        Command::ChangeSettings(ChangeSettings {
            approvals: Some(count),
            ..ChangeSettings::default()
        })
    };
    // Only two distinct keys exist, so three approvals cannot be required.
    let too_many = cluster.apply_as_operator(settings(3));
    assert!(matches!(
        too_many,
        Err(Refusal::TooFewApprovers { found: 2, .. })
    ));
    cluster.apply_as_operator(settings(2)).unwrap();
    let create = || Command::CreatePlan(spec(Strategy::default()));
    // The plan's author must be identifiable, so that self-approval can be rejected.
    assert_eq!(
        cluster.apply_as_member(1, create()),
        Err(Refusal::MakerUnknown)
    );
    cluster.apply_as_operator(create()).unwrap();
    cluster
}

/// Approves the plan as token `name`, signing for `cluster_id` with the key of this seed.
fn approve_as(
    cluster: &mut TestCluster,
    name: &str,
    seed: u8,
    cluster_id: &str,
) -> Result<Reply, Refusal> {
    let plan = cluster.state.plan(PLAN).unwrap();
    let text = statement(
        cluster_id,
        PLAN,
        plan.revision,
        plan.release.as_ref().unwrap(),
        plan.data.as_ref(),
    );
    let approve = ApprovePlan {
        plan: PLAN,
        revision: plan.revision,
        signature: key(seed).sign(text.as_bytes()).as_ref().to_vec().into(),
    };
    let actor = Principal::Token {
        id: name.to_owned(),
        role: Role::Approver,
    };
    cluster.apply_as(actor, Command::ApprovePlan(approve))
}

fn cluster_id(cluster: &TestCluster) -> String {
    cluster.state.head.cluster.as_ref().unwrap().id.clone()
}

#[test]
fn execute_requires_two_distinct_approvals() {
    let mut cluster = cluster_with_pending_plan();
    let local_cluster_id = cluster_id(&cluster);
    let refused = cluster.apply_as_operator(execute());
    assert!(matches!(
        refused,
        Err(Refusal::NotApproved { needed: 2, .. })
    ));
    assert_eq!(
        approve_as(&mut cluster, "anna", 1, &local_cluster_id),
        Ok(Reply::Done)
    );
    assert_eq!(
        approve_as(&mut cluster, "anna", 1, &local_cluster_id),
        Ok(Reply::Unchanged)
    );
    assert_eq!(
        approve_as(&mut cluster, "anna-again", 1, &local_cluster_id),
        Ok(Reply::Unchanged),
        "two tokens with the same key should count once"
    );
    let refused = cluster.apply_as_operator(execute());
    assert!(
        matches!(&refused, Err(Refusal::NotApproved { by, .. }) if by == &["anna"]),
        "{refused:?}"
    );
    assert_eq!(
        approve_as(&mut cluster, "ben", 2, &local_cluster_id),
        Ok(Reply::Done)
    );
    assert!(cluster.apply_as_operator(execute()).is_ok());
}

#[test]
fn forged_foreign_and_self_approvals_are_rejected() {
    let mut cluster = cluster_with_pending_plan();
    let local_cluster_id = cluster_id(&cluster);
    // `anna` signs with `ben`'s key.
    let forged = approve_as(&mut cluster, "anna", 2, &local_cluster_id);
    assert!(
        matches!(forged, Err(Refusal::NotAnApprover { .. })),
        "{forged:?}"
    );
    let foreign = approve_as(&mut cluster, "anna", 1, "another");
    assert!(
        matches!(foreign, Err(Refusal::NotAnApprover { .. })),
        "{foreign:?}"
    );
    let unknown = approve_as(&mut cluster, "nobody", 1, &local_cluster_id);
    assert!(
        matches!(unknown, Err(Refusal::NotAnApprover { .. })),
        "{unknown:?}"
    );
    cluster.state.plans.get_mut(&PLAN).unwrap().creator = "token anna".to_owned();
    let by_author = approve_as(&mut cluster, "anna", 1, &local_cluster_id);
    assert!(
        matches!(by_author, Err(Refusal::NotAnApprover { .. })),
        "{by_author:?}"
    );
}

#[test]
fn revocation_expiry_and_edit_invalidate_approval() {
    let invalidations: [fn(&mut TestCluster); 3] = [
        |cluster| {
            let id = "anna".to_owned();
            cluster
                .apply_as_operator(Command::RevokeToken(RevokeToken { id }))
                .unwrap();
        },
        |cluster| cluster.wall_ms += APPROVAL_TTL.0,
        |cluster| cluster.state.plans.get_mut(&PLAN).unwrap().revision += 1,
    ];
    for invalidate in invalidations {
        let mut cluster = cluster_with_pending_plan();
        let local_cluster_id = cluster_id(&cluster);
        approve_as(&mut cluster, "anna", 1, &local_cluster_id).unwrap();
        approve_as(&mut cluster, "ben", 2, &local_cluster_id).unwrap();
        invalidate(&mut cluster);
        let refused = cluster.apply_as_operator(execute());
        assert!(
            matches!(refused, Err(Refusal::NotApproved { .. })),
            "{refused:?}"
        );
    }
}

/// A scope is a named group of nodes. Every approver of an affected scope must approve, and no
/// other approver may.
#[test]
fn scope_requires_its_own_approvers() {
    let mut cluster = cluster_with_pending_plan();
    let local_cluster_id = cluster_id(&cluster);
    // Turn off the cluster-wide requirement, so that only the scope's applies.
    let settings = ChangeSettings {
        approvals: Some(0),
        ..ChangeSettings::default()
    };
    cluster
        .apply_as_operator(Command::ChangeSettings(settings))
        .unwrap();
    let scope = |approver: &str, nodes: &[u64]| {
        Command::PutScope(PutScope::whole(Scope {
            name: "payments".parse().unwrap(),
            nodes: nodes.iter().map(|number| name(*number)).collect(),
            approvers: [approver.to_owned()].into(),
            rollback: None,
        }))
    };
    let unknown = cluster.apply_as_operator(scope("nobody", &[1]));
    assert!(matches!(unknown, Err(Refusal::NoApproverToken { .. })));
    // The ID may belong to a token without a key, and could then not be created again.
    let remedy = unknown.unwrap_err().remedy();
    assert!(remedy.contains("token create --id NEW_ID"), "{remedy}");
    cluster.apply_as_operator(scope("anna", &[1, 2])).unwrap();
    let refused = cluster.apply_as_operator(execute());
    assert!(
        matches!(&refused, Err(Refusal::NotApproved { missing, .. }) if missing == &["anna"]),
        "{refused:?}"
    );
    let outsider = approve_as(&mut cluster, "ben", 2, &local_cluster_id);
    assert!(matches!(outsider, Err(Refusal::NotAnApprover { .. })));
    // A plan that does not affect the scope needs no approval.
    cluster.state.plans.get_mut(&PLAN).unwrap().requested_nodes = Some([name(3)].into());
    assert!(cluster.fork().apply_as_operator(execute()).is_ok());
    cluster.state.plans.get_mut(&PLAN).unwrap().requested_nodes = None;
    assert_eq!(
        approve_as(&mut cluster, "anna", 1, &local_cluster_id),
        Ok(Reply::Done)
    );
    assert!(cluster.apply_as_operator(execute()).is_ok());
}

#[test]
fn creator_needs_a_token_only_for_nodes_with_approvers() {
    let mut cluster = cluster_with_pending_plan();
    let create = |nodes: Option<&[u64]>| {
        let mut spec = spec(Strategy::default());
        spec.nodes = nodes.map(|nodes| nodes.iter().copied().map(name).collect());
        Command::CreatePlan(spec)
    };
    let refused = Some(Refusal::MakerUnknown);
    assert_eq!(cluster.rejection(1, create(Some(&[3]))), refused);

    let settings = &mut cluster.state.head.cluster.as_mut().unwrap().settings;
    settings.approvals = 0;
    cluster.state.scopes.insert(Scope {
        name: "payments".parse().unwrap(),
        nodes: [name(1)].into(),
        approvers: ["anna".to_owned()].into(),
        rollback: None,
    });
    assert_eq!(cluster.rejection(1, create(None)), refused);
    assert_eq!(cluster.rejection(1, create(Some(&[1, 3]))), refused);
    let unguarded = cluster.fork().apply_as_member(1, create(Some(&[3])));
    assert!(unguarded.is_ok(), "{unguarded:?}");
}

#[test]
fn editor_of_release_cannot_approve() {
    let mut cluster = cluster_with_pending_plan();
    let local_cluster_id = cluster_id(&cluster);
    approve_as(&mut cluster, "ben", 2, &local_cluster_id).unwrap();
    let edit_command = edit(&release().url, Digest::of(b"hers"));
    assert_eq!(
        cluster.rejection(1, edit_command.clone()),
        Some(Refusal::MakerUnknown)
    );
    let anna = Principal::Token {
        id: "anna".to_owned(),
        role: Role::Admin,
    };
    cluster.apply_as(anna, edit_command).unwrap();
    let refused = approve_as(&mut cluster, "anna", 1, &local_cluster_id);
    assert!(matches!(refused, Err(Refusal::NotAnApprover { .. })));
    let refused = cluster.apply_as_operator(execute());
    assert!(matches!(refused, Err(Refusal::NotApproved { by, .. }) if by.is_empty()));
}
