//! Tests the validation of a plan when it is created, and again when it is executed.

use crate::base::digest::Digest;
use crate::base::ids::{MemberId, PlanId};
use crate::base::limits::{PENDING_EXPIRY, PENDING_PLANS_MAX, URL_LENGTH_MAX};
use crate::fleet::observation::Database;
use crate::journal::fact::Fact;
use crate::plans::gates::Gate;
use crate::plans::plan::Status;
use crate::plans::spec::{Release, Spec};
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{
    CancelPlan, Change, ChangeSettings, Command, ExecutePlan, OpenMembership,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{
    ALLOWED, Log, PLAN, execute, healthy, new, old, release, spec,
};

fn asked(log: &Log, spec: Spec) -> Option<Refusal> {
    log.again().order(Command::CreatePlan(spec)).err()
}

fn with(strategy: Strategy) -> Spec {
    spec(strategy)
}

#[test]
fn pending_plans_are_few_and_those_that_expired_do_not_count() {
    let mut log = Log::of(3);
    let create = || Command::CreatePlan(spec(Strategy::default()));
    for _ in 0..PENDING_PLANS_MAX {
        log.order(create()).unwrap();
    }
    let limit = PENDING_PLANS_MAX;
    let full = Refusal::TooManyPending { limit };
    assert_eq!(log.order(create()), Err(full.clone()));
    log.wall_ms += PENDING_EXPIRY.0;
    assert_eq!(log.order(create()), Err(full));
    assert_eq!(log.status(), Status::Pending);
    let mut executed = log.again();
    executed.order(execute()).unwrap();
    log.wall_ms += 1;
    let expired = matches!(log.order(execute()), Err(Refusal::WrongStatus { .. }));
    assert!(expired);
    log.order(create()).unwrap();
    assert_eq!(log.status(), Status::Cancelled);
    let newest = PlanId(PENDING_PLANS_MAX as u64 + 1);
    assert_eq!(log.state.plans[&newest].status, Status::Pending);
}

#[test]
fn a_plan_is_executed_once_and_beside_no_other() {
    let mut log = Log::of(3);
    for _ in 0..2 {
        let create = Command::CreatePlan(spec(Strategy::default()));
        log.order(create).unwrap();
    }
    let given = Some(2);
    let revised = log.again().order(Command::ExecutePlan(ExecutePlan {
        plan: PLAN,
        revision: given,
        basis: None,
    }));
    assert!(matches!(revised, Err(Refusal::RevisionMismatch { .. })));
    log.order(execute()).unwrap();
    assert_eq!(log.order(execute()), Ok(Reply::Unchanged));
    let second = log.order(Command::ExecutePlan(ExecutePlan {
        plan: PlanId(2),
        revision: None,
        basis: None,
    }));
    assert_eq!(second, Err(Refusal::PlanLive { plan: PLAN }));
    log.order(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(log.status(), Status::Cancelled);
    let again = log.order(execute());
    assert!(matches!(again, Err(Refusal::WrongStatus { .. })));
}

#[test]
fn nothing_starts_during_a_membership_change_or_while_a_slot_is_held() {
    let mut log = Log::of(3);
    log.order(Command::CreatePlan(spec(Strategy::default())))
        .unwrap();
    let blocked = |log: &mut Log| match log.order(execute()) {
        Err(Refusal::NotReady { blocked }) => blocked.iter().map(|blocked| blocked.gate).collect(),
        _ => Vec::new(),
    };
    let member = MemberId(9);
    let change = Change::Add { member };
    let mut changing = log.again();
    changing
        .order(Command::OpenMembership(OpenMembership { change }))
        .unwrap();
    assert_eq!(blocked(&mut changing), [Gate::Membership]);
    let mut rolling = Log::rolling(3, Strategy::default());
    rolling.works(2);
    let slot = rolling.node(2).slot.clone();
    log.node(2).slot = slot;
    assert_eq!(blocked(&mut log), [Gate::Slot]);
}

#[test]
fn a_release_is_fetched_from_where_the_cluster_allows() {
    let log = Log::of(3);
    let of = |url: String| {
        let mut spec = spec(Strategy::default());
        spec.release = Some(Release { url, ..release() });
        match asked(&log, spec) {
            Some(Refusal::UrlNotAllowed { why, .. }) => Some(why),
            other => {
                assert_eq!(other, None);
                None
            }
        }
    };
    assert!(of("https://b.example/new".to_owned()).is_some());
    let signed = "https://b.example/new?sig=horse".to_owned();
    let command = "`aegis-updates cluster set --url-allow https://a.example/,https://b.example/`";
    assert!(of(signed).is_some_and(|why| why.ends_with(command)));
    let longest = format!("{ALLOWED}{}", "x".repeat(URL_LENGTH_MAX - ALLOWED.len()));
    assert_eq!(of(longest.clone()), None);
    assert_eq!(of(longest + "x").as_deref(), Some("it is too long"));
}

#[test]
fn a_node_that_runs_a_newer_version_or_another_file_is_refused_unless_the_plan_allows_it() {
    let runs = |version: &str| {
        let mut log = Log::of(3);
        log.node(2).database = Database {
            version: Some(version.to_owned()),
            ..healthy(old())
        };
        log
    };
    let ask = |log: &Log, allow_downgrade| {
        let refused = asked(
            log,
            with(Strategy {
                allow_downgrade,
                ..Strategy::default()
            }),
        );
        assert!(matches!(refused, None | Some(Refusal::Downgrade { .. })));
        refused.is_none()
    };
    assert!(ask(&runs("1.0.9"), false) && ask(&runs(&new().version), false));
    assert!(!ask(&runs("1.1.1"), false) && ask(&runs("1.1.1"), true));
    // A `v` prefix and build metadata are ignored.
    assert!(!ask(&runs("v1.3.0"), false) && ask(&runs("v1.1.0+build5"), false));
    let mut drifted = Log::of(3);
    drifted.node(2).database.installed = Some(Digest::of(b"by hand"));
    let ask = |allow_drift| {
        asked(
            &drifted,
            with(Strategy {
                allow_drift,
                ..Strategy::default()
            }),
        )
    };
    assert!(matches!(ask(false), Some(Refusal::Drift { .. })));
    assert_eq!(ask(true), None);
}

#[test]
fn a_budget_leaves_a_majority_and_its_own_floor_standing() {
    let ask = |nodes, max_unavailable, min_available, allow_downtime| {
        asked(
            &Log::of(nodes),
            with(Strategy {
                max_unavailable,
                min_available,
                allow_downtime,
                ..Strategy::default()
            }),
        )
    };
    let is_unsafe = |refused| matches!(refused, Some(Refusal::QuorumUnsafe { .. }));
    assert_eq!(ask(3, 1, None, false), None);
    assert!(is_unsafe(ask(3, 0, None, false)));
    assert_eq!(ask(3, 1, Some(2), false), None);
    assert!(is_unsafe(ask(3, 1, Some(3), false)));
    // Two of three voters down would lose the majority. With only two voters, the rule does not
    // apply.
    assert!(is_unsafe(ask(3, 2, Some(1), false)));
    assert_eq!(ask(5, 2, None, false), None);
    assert!(is_unsafe(ask(5, 3, Some(2), false)));
    // Five of twelve hosts are voters. The budget may cover any number of hosts that can leave
    // three voters up.
    let mut large = Log::of(12);
    let voters = &mut large.state.head.membership.voters;
    voters.retain(|member| member.0 <= 5);
    let down = |max_unavailable| {
        let strategy = Strategy {
            max_unavailable,
            min_available: Some(1),
            ..Strategy::default()
        };
        asked(&large, with(strategy))
    };
    assert_eq!(down(9), None);
    assert!(is_unsafe(down(10)));
    assert_eq!(ask(2, 1, Some(1), false), None);
    assert_eq!(ask(2, 2, Some(1), false), None);
    // A count that was probably meant as a percentage must not be reported as needing
    // `--allow-downtime`.
    assert!(is_unsafe(ask(3, 50, None, false)));
    assert_eq!(ask(1, 1, None, false), Some(Refusal::NoSecondNode));
    assert_eq!(ask(1, 1, None, true), None);
    assert_eq!(ask(3, 1, Some(0), false), Some(Refusal::NoSecondNode));
    assert_eq!(ask(3, 1, Some(0), true), None);
}

#[test]
fn allow_list_is_changed_by_a_command_and_the_journal_tells() {
    let mut log = Log::of(3);
    let mut elsewhere = spec(Strategy::default());
    let url = "https://new.example/database".to_owned();
    elsewhere.release = Some(Release { url, ..release() });
    let create = || Command::CreatePlan(elsewhere.clone());
    let refused = log.order(create());
    assert!(matches!(refused, Err(Refusal::UrlNotAllowed { .. })));
    let list = vec!["https://new.example/".to_owned()];
    let change = Command::ChangeSettings(ChangeSettings {
        url_allow: Some(list.clone()),
        ..ChangeSettings::default()
    });
    assert_eq!(log.order(change), Ok(Reply::Done));
    let told = log.facts.last();
    assert!(matches!(told, Some(Fact::SettingsChanged { url_allow, .. }) if *url_allow == list));
    assert!(log.order(create()).is_ok());
}
