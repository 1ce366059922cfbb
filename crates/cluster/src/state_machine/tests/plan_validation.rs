//! Tests the validation of a plan when it is created, and again when it is executed.
//!
//! A slot is one unit of the `max_unavailable` budget. Drift is a difference between a node's
//! installed and running binaries.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::base::limits::{PENDING_EXPIRY, PENDING_PLANS_MAX, URL_LENGTH_MAX};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::commands::{
    CancelPlan, Change, ChangeSettings, Command, ExecutePlan, OpenMembership,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{
    ALLOWED_URL, PLAN, TestCluster, execute, healthy, new_binary, old_binary, release, spec,
};

fn create_rejection(cluster: &TestCluster, spec: Spec) -> Option<Refusal> {
    cluster
        .fork()
        .apply_as_operator(Command::CreatePlan(spec))
        .err()
}

fn spec_with(strategy: Strategy) -> Spec {
    spec(strategy)
}

#[test]
fn pending_plan_limit_ignores_expired_plans() {
    let mut cluster = TestCluster::with_nodes(3);
    let create = || Command::CreatePlan(spec(Strategy::default()));
    for _ in 0..PENDING_PLANS_MAX {
        cluster.apply_as_operator(create()).unwrap();
    }
    let limit = PENDING_PLANS_MAX;
    let full = Refusal::TooManyPending { limit };
    assert_eq!(cluster.apply_as_operator(create()), Err(full.clone()));
    // At exactly `PENDING_EXPIRY`, the plans still count and can still be executed.
    cluster.wall_ms += PENDING_EXPIRY.0;
    assert_eq!(cluster.apply_as_operator(create()), Err(full));
    assert_eq!(cluster.status(), Status::Pending);
    let mut executed = cluster.fork();
    executed.apply_as_operator(execute()).unwrap();
    // One millisecond later, they have expired.
    cluster.wall_ms += 1;
    let expired = matches!(
        cluster.apply_as_operator(execute()),
        Err(Refusal::WrongStatus { .. })
    );
    assert!(expired);
    cluster.apply_as_operator(create()).unwrap();
    assert_eq!(cluster.status(), Status::Cancelled);
    let newest = PlanId(PENDING_PLANS_MAX as u64 + 1);
    assert_eq!(cluster.state.plans[&newest].status, Status::Pending);
}

#[test]
fn execute_is_idempotent_and_exclusive() {
    let mut cluster = TestCluster::with_nodes(3);
    for _ in 0..2 {
        let create = Command::CreatePlan(spec(Strategy::default()));
        cluster.apply_as_operator(create).unwrap();
    }
    // The plan is at revision 1.
    let wrong_revision = Some(2);
    let revised = cluster
        .fork()
        .apply_as_operator(Command::ExecutePlan(ExecutePlan {
            plan: PLAN,
            revision: wrong_revision,
            preview_digest: None,
        }));
    assert!(matches!(revised, Err(Refusal::RevisionMismatch { .. })));
    cluster.apply_as_operator(execute()).unwrap();
    assert_eq!(cluster.apply_as_operator(execute()), Ok(Reply::Unchanged));
    let second = cluster.apply_as_operator(Command::ExecutePlan(ExecutePlan {
        plan: PlanId(2),
        revision: None,
        preview_digest: None,
    }));
    assert_eq!(second, Err(Refusal::PlanLive { plan: PLAN }));
    cluster
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(cluster.status(), Status::Cancelled);
    let repeated = cluster.apply_as_operator(execute());
    assert!(matches!(repeated, Err(Refusal::WrongStatus { .. })));
}

#[test]
fn membership_change_or_held_slot_blocks_execute() {
    let mut cluster = TestCluster::with_nodes(3);
    cluster
        .apply_as_operator(Command::CreatePlan(spec(Strategy::default())))
        .unwrap();
    // Returns the safety checks that block the plan from starting.
    let blocked = |cluster: &mut TestCluster| match cluster.apply_as_operator(execute()) {
        Err(Refusal::NotReady { blocked }) => blocked.iter().map(|blocked| blocked.gate).collect(),
        _ => Vec::new(),
    };
    let member = MemberId(9);
    let change = Change::Add { member };
    let mut changing = cluster.fork();
    changing
        .apply_as_operator(Command::OpenMembership(OpenMembership { change }))
        .unwrap();
    assert_eq!(blocked(&mut changing), [Gate::Membership]);
    let mut rolling = TestCluster::rolling(3, Strategy::default());
    rolling.start_update(2);
    let slot = rolling.node(2).slot.clone();
    cluster.node(2).slot = slot;
    // The plan takes over the slot, unless the host may still be restarting the database.
    assert_eq!(cluster.fork().apply_as_operator(execute()).err(), None);
    cluster.node(2).open_permits = rolling.node(2).open_permits.clone();
    assert_eq!(blocked(&mut cluster), [Gate::Slot]);
}

#[test]
fn release_url_must_be_allowed() {
    let cluster = TestCluster::with_nodes(3);
    let url_rejection = |url: String| {
        let mut spec = spec(Strategy::default());
        spec.release = Some(Release { url, ..release() });
        match create_rejection(&cluster, spec) {
            Some(Refusal::UrlNotAllowed { why, .. }) => Some(why),
            other => {
                assert_eq!(other, None);
                None
            }
        }
    };
    assert!(url_rejection("https://b.example/new".to_owned()).is_some());
    // The suggested command must omit the secret query string.
    let signed = "https://b.example/new?sig=horse".to_owned();
    let command = "`aegis-updates cluster set --url-allow https://a.example/,https://b.example/`";
    assert!(url_rejection(signed).is_some_and(|why| why.ends_with(command)));
    let longest = format!(
        "{ALLOWED_URL}{}",
        "x".repeat(URL_LENGTH_MAX - ALLOWED_URL.len())
    );
    assert_eq!(url_rejection(longest.clone()), None);
    assert_eq!(
        url_rejection(longest + "x").as_deref(),
        Some("it is too long")
    );
}

#[test]
fn downgrade_and_drift_must_be_allowed_explicitly() {
    let cluster_running = |version: &str| {
        let mut cluster = TestCluster::with_nodes(3);
        cluster.node(2).database = Database {
            version: Some(version.to_owned()),
            ..healthy(old_binary())
        };
        cluster
    };
    let try_create = |cluster: &TestCluster, allow_downgrade| {
        let refused = create_rejection(
            cluster,
            spec_with(Strategy {
                allow_downgrade,
                ..Strategy::default()
            }),
        );
        assert!(matches!(refused, None | Some(Refusal::Downgrade { .. })));
        refused.is_none()
    };
    // The release is version 1.1.0. The second argument is `allow_downgrade`.
    assert!(
        try_create(&cluster_running("1.0.9"), false)
            && try_create(&cluster_running(&new_binary().version), false)
    );
    assert!(
        !try_create(&cluster_running("1.1.1"), false)
            && try_create(&cluster_running("1.1.1"), true)
    );
    // A `v` prefix and build metadata are ignored.
    assert!(
        !try_create(&cluster_running("v1.3.0"), false)
            && try_create(&cluster_running("v1.1.0+build5"), false)
    );
    let mut drifted = TestCluster::with_nodes(3);
    drifted.node(2).database.installed = Some(Digest::of(b"by hand"));
    let try_create = |allow_drift| {
        create_rejection(
            &drifted,
            spec_with(Strategy {
                allow_drift,
                ..Strategy::default()
            }),
        )
    };
    assert!(matches!(try_create(false), Some(Refusal::Drift { .. })));
    assert_eq!(try_create(true), None);
}

#[test]
fn swap_by_the_active_plan_is_not_drift() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.start_update(2);
    cluster.node(2).database.installed = Some(new_binary().digest);
    let is_drift = |cluster: &TestCluster| {
        let rejection = create_rejection(cluster, spec(Strategy::default()));
        matches!(rejection, Some(Refusal::Drift { .. }))
    };

    assert_eq!(create_rejection(&cluster, spec(Strategy::default())), None);
    // The plan has not reached this node.
    cluster.node(3).database.installed = Some(Digest::of(b"by hand"));
    assert!(is_drift(&cluster));
}

#[test]
fn budget_must_preserve_quorum_and_min_available() {
    let try_create = |nodes, max_unavailable, min_available, allow_downtime| {
        create_rejection(
            &TestCluster::with_nodes(nodes),
            spec_with(Strategy {
                max_unavailable,
                min_available,
                allow_downtime,
                ..Strategy::default()
            }),
        )
    };
    let is_unsafe = |refused| matches!(refused, Some(Refusal::QuorumUnsafe { .. }));
    // The arguments are the node count, `max_unavailable`, `min_available` and `allow_downtime`.
    assert_eq!(try_create(3, 1, None, false), None);
    assert!(is_unsafe(try_create(3, 0, None, false)));
    assert_eq!(try_create(3, 1, Some(2), false), None);
    assert!(is_unsafe(try_create(3, 1, Some(3), false)));
    // Two of three voters down would lose the majority. With only two voters, the rule does not
    // apply.
    assert!(is_unsafe(try_create(3, 2, Some(1), false)));
    assert_eq!(try_create(5, 2, None, false), None);
    assert!(is_unsafe(try_create(5, 3, Some(2), false)));
    // Five of twelve hosts are voters. The budget may cover any number of hosts that can leave
    // three voters up.
    let mut large = TestCluster::with_nodes(12);
    let voters = &mut large.state.head.membership.voters;
    voters.retain(|member| member.0 <= 5);
    let rejection_for_budget = |max_unavailable| {
        let strategy = Strategy {
            max_unavailable,
            min_available: Some(1),
            ..Strategy::default()
        };
        create_rejection(&large, spec_with(strategy))
    };
    assert_eq!(rejection_for_budget(9), None);
    assert!(is_unsafe(rejection_for_budget(10)));
    assert_eq!(try_create(2, 1, Some(1), false), None);
    assert_eq!(try_create(2, 2, Some(1), false), None);
    // A count that was probably meant as a percentage must not be reported as needing
    // `--allow-downtime`.
    assert!(is_unsafe(try_create(3, 50, None, false)));
    // A plan that may leave no database running needs `allow_downtime`.
    assert_eq!(try_create(1, 1, None, false), Some(Refusal::NoSecondNode));
    assert_eq!(try_create(1, 1, None, true), None);
    assert_eq!(
        try_create(3, 1, Some(0), false),
        Some(Refusal::NoSecondNode)
    );
    assert_eq!(try_create(3, 1, Some(0), true), None);
}

#[test]
fn allow_list_change_is_applied_and_journaled() {
    let mut cluster = TestCluster::with_nodes(3);
    let mut elsewhere = spec(Strategy::default());
    let url = "https://new.example/database".to_owned();
    elsewhere.release = Some(Release { url, ..release() });
    let create = || Command::CreatePlan(elsewhere.clone());
    let refused = cluster.apply_as_operator(create());
    assert!(matches!(refused, Err(Refusal::UrlNotAllowed { .. })));
    let list = vec!["https://new.example/".to_owned()];
    let change = Command::ChangeSettings(ChangeSettings {
        url_allow: Some(list.clone()),
        ..ChangeSettings::default()
    });
    assert_eq!(cluster.apply_as_operator(change), Ok(Reply::Done));
    let last_fact = cluster.facts.last();
    assert!(
        matches!(last_fact, Some(Fact::SettingsChanged { url_allow, .. }) if *url_allow == list)
    );
    assert!(cluster.apply_as_operator(create()).is_ok());
}
