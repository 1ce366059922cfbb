//! Tests plan approvals: who may approve, and which approvals a plan needs before it starts.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};

use super::edits::edit;
use crate::access::principal::{Principal, Role};
use crate::access::token::Permission;
use crate::base::digest::Digest;
use crate::base::limits::APPROVAL_TTL;
use crate::plans::approval::statement;
use crate::plans::strategy::Strategy;
use crate::scopes::Scope;
use crate::state_machine::commands::{
    ApprovePlan, ChangeSettings, Command, CreateToken, KeepScope, RevokeToken,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, PLAN, execute, name, release, spec};

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

/// Returns a pending plan that needs two approvals. There are three approver tokens, two of which
/// share a key.
fn pending() -> Log {
    let mut log = Log::of(3);
    for (name, number) in [("anna", 1), ("ben", 2), ("anna-again", 1)] {
        let create = CreateToken {
            id: name.to_owned(),
            hash: Digest::of(name.as_bytes()),
            grants: Permission::Role(Role::Approver),
            ttl_ms: 10 * APPROVAL_TTL.0,
            key: Some(key(number).public_key().as_ref().to_vec().into()),
        };
        log.order(Command::CreateToken(create)).unwrap();
    }
    let settings = |count| {
        Command::ChangeSettings(ChangeSettings {
            approvals: Some(count),
            ..ChangeSettings::default()
        })
    };
    let too_many = log.order(settings(3));
    assert!(matches!(
        too_many,
        Err(Refusal::TooFewApprovers { found: 2, .. })
    ));
    log.order(settings(2)).unwrap();
    let create = || Command::CreatePlan(spec(Strategy::default()));
    assert_eq!(log.member_says(1, create()), Err(Refusal::MakerUnknown));
    log.order(create()).unwrap();
    log
}

/// Approves the plan as token `name`, signing with key `number` for the cluster ID `cluster`.
fn yes(log: &mut Log, name: &str, number: u8, cluster: &str) -> Result<Reply, Refusal> {
    let plan = log.state.plan(PLAN).unwrap();
    let text = statement(
        cluster,
        PLAN,
        plan.revision,
        plan.release.as_ref().unwrap(),
        plan.data.as_ref(),
    );
    let approve = ApprovePlan {
        plan: PLAN,
        revision: plan.revision,
        signature: key(number).sign(text.as_bytes()).as_ref().to_vec().into(),
    };
    let actor = Principal::Token {
        id: name.to_owned(),
        role: Role::Approver,
    };
    log.enter(actor, Command::ApprovePlan(approve))
}

fn cluster(log: &Log) -> String {
    log.state.head.cluster.as_ref().unwrap().id.clone()
}

#[test]
fn two_others_must_say_yes_before_it_begins() {
    let mut log = pending();
    let own = cluster(&log);
    let refused = log.order(execute());
    assert!(matches!(
        refused,
        Err(Refusal::NotApproved { needed: 2, .. })
    ));
    assert_eq!(yes(&mut log, "anna", 1, &own), Ok(Reply::Done));
    assert_eq!(yes(&mut log, "anna", 1, &own), Ok(Reply::Unchanged));
    assert_eq!(
        yes(&mut log, "anna-again", 1, &own),
        Ok(Reply::Unchanged),
        "one key counted twice"
    );
    let refused = log.order(execute());
    assert!(
        matches!(&refused, Err(Refusal::NotApproved { by, .. }) if by == &["anna"]),
        "{refused:?}"
    );
    assert_eq!(yes(&mut log, "ben", 2, &own), Ok(Reply::Done));
    assert!(log.order(execute()).is_ok());
}

#[test]
fn a_forged_a_foreign_and_an_own_yes_are_none() {
    let mut log = pending();
    let own = cluster(&log);
    let forged = yes(&mut log, "anna", 2, &own);
    assert!(
        matches!(forged, Err(Refusal::NotAnApprover { .. })),
        "{forged:?}"
    );
    let foreign = yes(&mut log, "anna", 1, "another");
    assert!(
        matches!(foreign, Err(Refusal::NotAnApprover { .. })),
        "{foreign:?}"
    );
    let unknown = yes(&mut log, "nobody", 1, &own);
    assert!(
        matches!(unknown, Err(Refusal::NotAnApprover { .. })),
        "{unknown:?}"
    );
    log.state.plans.get_mut(&PLAN).unwrap().creator = "token anna".to_owned();
    let of_its_maker = yes(&mut log, "anna", 1, &own);
    assert!(
        matches!(of_its_maker, Err(Refusal::NotAnApprover { .. })),
        "{of_its_maker:?}"
    );
}

#[test]
fn a_yes_ends_with_its_token_its_time_and_the_plan_as_it_was() {
    let spoils: [fn(&mut Log); 3] = [
        |log| {
            let id = "anna".to_owned();
            log.order(Command::RevokeToken(RevokeToken { id })).unwrap();
        },
        |log| log.wall_ms += APPROVAL_TTL.0,
        |log| log.state.plans.get_mut(&PLAN).unwrap().revision += 1,
    ];
    for spoil in spoils {
        let mut log = pending();
        let own = cluster(&log);
        yes(&mut log, "anna", 1, &own).unwrap();
        yes(&mut log, "ben", 2, &own).unwrap();
        spoil(&mut log);
        let refused = log.order(execute());
        assert!(
            matches!(refused, Err(Refusal::NotApproved { .. })),
            "{refused:?}"
        );
    }
}

/// Every approver of an affected scope must approve, and no other approver may.
#[test]
fn in_a_scope_its_approvers_decide() {
    let mut log = pending();
    let own = cluster(&log);
    let settings = ChangeSettings {
        approvals: Some(0),
        ..ChangeSettings::default()
    };
    log.order(Command::ChangeSettings(settings)).unwrap();
    let scope = |approver: &str, nodes: &[u64]| {
        Command::KeepScope(KeepScope {
            scope: Scope {
                name: "payments".parse().unwrap(),
                nodes: nodes.iter().map(|number| name(*number)).collect(),
                approvers: [approver.to_owned()].into(),
                rollback: None,
            },
        })
    };
    let unknown = log.order(scope("nobody", &[1]));
    assert!(matches!(unknown, Err(Refusal::NoApproverToken { .. })));
    log.order(scope("anna", &[1, 2])).unwrap();
    let refused = log.order(execute());
    assert!(
        matches!(&refused, Err(Refusal::NotApproved { missing, .. }) if missing == &["anna"]),
        "{refused:?}"
    );
    let outsider = yes(&mut log, "ben", 2, &own);
    assert!(matches!(outsider, Err(Refusal::NotAnApprover { .. })));
    // A plan that does not affect the scope needs no approval.
    log.state.plans.get_mut(&PLAN).unwrap().asked_nodes = Some([name(3)].into());
    assert!(log.again().order(execute()).is_ok());
    log.state.plans.get_mut(&PLAN).unwrap().asked_nodes = None;
    assert_eq!(yes(&mut log, "anna", 1, &own), Ok(Reply::Done));
    assert!(log.order(execute()).is_ok());
}

#[test]
fn whoever_puts_another_file_into_a_plan_cannot_approve_it() {
    let mut log = pending();
    let own = cluster(&log);
    yes(&mut log, "ben", 2, &own).unwrap();
    let other = edit(&release().url, Digest::of(b"hers"));
    assert_eq!(log.refuses(1, other.clone()), Some(Refusal::MakerUnknown));
    let anna = Principal::Token {
        id: "anna".to_owned(),
        role: Role::Admin,
    };
    log.enter(anna, other).unwrap();
    let refused = yes(&mut log, "anna", 1, &own);
    assert!(matches!(refused, Err(Refusal::NotAnApprover { .. })));
    let refused = log.order(execute());
    assert!(matches!(refused, Err(Refusal::NotApproved { by, .. }) if by.is_empty()));
}
