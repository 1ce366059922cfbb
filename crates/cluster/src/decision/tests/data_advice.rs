//! Tests the waits for missing and lost data, and that the cluster acts on the suggested commands.
//!
//! In the fixture, node 2 is named `n2`, and node 1 is the leader. The plan `p-1` updates from 1.0.0
//! to 1.1.0.

use std::sync::Arc;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::node::ReportedResult;
use aegis_updates_model::fleet::observation::{Database, IntentResult};
use aegis_updates_model::fleet::problem::ProblemKind;
use aegis_updates_model::fleet::view::{Liveness, Sample};
use aegis_updates_model::plans::data_policy::{DataPolicy, REPLICATED_WRITES};
use aegis_updates_model::plans::plan::{Direction, Status};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_model::plans::spec::{Kind, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use super::fixture::{Fixture, PLAN, name};
use crate::advice::attention::{explain, start_warnings};
use crate::advice::data_advice::add_rollback_flags;
use crate::advice::remedy::Remedy;
use crate::advice::wait::{Wait, WaitKind};
use crate::state_machine::commands::{CancelPlan, Command, ExecutePlan, RollBackPlan};

pub(super) const PAUSED: Status = Status::Paused {
    direction: Direction::Forward,
    quorum_lost: false,
};

pub(super) fn sample(fixture: &mut Fixture, number: u64) -> &mut Sample {
    let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
        panic!("the host should have a recent sample");
    };
    Arc::make_mut(sample)
}

pub(super) fn set_running(fixture: &mut Fixture, number: u64, binary: &str) {
    let digest = Some(Digest::of(binary.as_bytes()));
    let version = Some(if binary == "old" { "1.0.0" } else { "1.1.0" }.to_owned());
    let sample = sample(fixture, number);
    (sample.digest, sample.version) = (digest, version.clone());
    fixture.node(number).database = Database {
        digest,
        installed: digest,
        version,
        healthy: true,
        drained: false,
    };
}

pub(super) fn cluster(nodes: u64, status: Status) -> Fixture {
    let mut fixture = Fixture::with_nodes(nodes);
    fixture.state.head.plans_created = 1;
    fixture.plan().status = status;
    fixture.plan().strategy.allow_downtime = nodes == 1;
    for number in 1..=nodes {
        set_running(&mut fixture, number, "old");
    }
    fixture
}

/// Leaves the node failed on `binary`, with a slot and an idle host.
pub(super) fn fail(fixture: &mut Fixture, number: u64, binary: &str) {
    set_running(fixture, number, binary);
    fixture.give_slot(number);
    fixture.progress(number).permitted = true;
    fixture.progress(number).status = progress::Status::Failed {
        class: Class::HealthGateFailed,
        detail: String::new(),
    };
    fixture.node(number).database.drained = true;
    fixture.node(number).result = Some(ReportedResult {
        outcome: IntentResult::Reverted,
        used_restart_permit: true,
    });
}

fn lose_documents(fixture: &mut Fixture, number: u64, binary: &str) {
    fail(fixture, number, binary);
    let sample = sample(fixture, number);
    sample.ready = false;
    sample.remarks.problem = Some("data is missing".to_owned());
    sample.remarks.data.missing = ["documents".to_owned()].into();
}

/// Leaves the node down on the new release, after its host refused the rollback.
fn refuse_rollback(fixture: &mut Fixture, number: u64, model: &str) {
    fail(fixture, number, "new");
    fixture.set_unhealthy(number, 60_000);
    fixture.node(number).database.healthy = false;
    let sample = sample(fixture, number);
    sample.digest = None;
    sample.remarks.problem = Some("the rollback would lose data".to_owned());
    sample.remarks.data.rollback_loses = [model.to_owned()].into();
}

fn wait(fixture: &Fixture, code: &str) -> Wait {
    let waits = explain(&fixture.state, &fixture.view);
    let found = waits.iter().find(|wait| wait.code == code);
    found.unwrap_or_else(|| panic!("{waits:#?}")).clone()
}

pub(super) fn commands(wait: &Wait) -> Vec<&str> {
    let commands = wait.help.iter().map(|help| help.command.as_str());
    commands
        .map(|command| command.trim_start_matches("aegis-updates "))
        .collect()
}

pub(super) fn rollback() -> Command {
    Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: DataPolicy::default(),
    })
}

/// Stages the second plan on all of its nodes, and returns the node that the leader then grants.
pub(super) fn first_granted(fixture: &mut Fixture) -> Option<String> {
    let plan = fixture.state.plans.get_mut(&PlanId(2)).unwrap();
    let names: Vec<_> = plan.nodes.keys().cloned().collect();
    for name in names {
        plan.nodes.get_mut(&name).unwrap().status = progress::Status::Staged;
    }
    fixture.next_granted_node()
}

#[test]
fn loss_needs_an_operator_beside_a_plan_and_other_waits() {
    let mut fixture = cluster(3, Status::InProgress);
    fixture.node(2).losses = vec![LostData {
        model: "vault".to_owned(),
        records: Some(23),
        cause: LossCause::Restart,
    }];
    fixture.give_slot(2);
    let step = Some(Step::Soaking);
    fixture.progress(2).status = progress::Status::Updating { step };
    let lost = wait(&fixture, "data_lost");
    assert_eq!(lost.kind, WaitKind::NeedsPerson);
    assert_eq!(
        lost.detail,
        "n2 lost data: a restart lost 23 records of vault"
    );
    assert_eq!(commands(&lost), ["node acknowledge-loss n2"]);
    assert_eq!(lost.help[0].when, "enter the lost secrets again, then");
    wait(&fixture, "host_working");

    fixture.plan().status = Status::Failed;
    fixture.set_unreachable(2, 60_000);
    assert_eq!(wait(&fixture, "data_lost"), lost);
    wait(&fixture, "daemon_silent");
}

#[test]
fn pending_loss_is_shown_without_advice_to_acknowledge_it() {
    for status in [Status::InProgress, Status::Completed] {
        let mut fixture = cluster(3, status);
        let losses = &mut sample(&mut fixture, 2).remarks.data.pending_losses;
        losses.push(LostData::new(
            REPLICATED_WRITES,
            None,
            LossCause::Interrupted,
        ));
        let pending = wait(&fixture, "data_loss_pending");
        assert!(pending.detail.starts_with("n2 may have lost data"));
        assert_eq!((pending.kind, pending.help), (WaitKind::Passing, vec![]));
    }
}

#[test]
fn hang_is_a_possible_loss_that_points_to_the_repair() {
    let mut fixture = cluster(3, Status::Completed);
    let loss = LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted);
    fixture.node(2).losses.push(loss);
    let lost = wait(&fixture, "data_lost");
    assert_eq!(
        lost.detail,
        "n2 may have lost data: some replicated writes may not have been applied"
    );
    assert!(lost.help[0].when.starts_with("compare and repair"));
}

#[test]
fn rollback_advice_tells_emptied_models_from_changed_ones() {
    let mut fixture = cluster(1, Status::Failed);
    refuse_rollback(&mut fixture, 1, "vault");
    let data = &mut sample(&mut fixture, 1).remarks.data;
    data.rollback_empties = ["keys", "vault"].map(str::to_owned).into();
    data.rollback_loses = ["keys", "sql", "vault"].map(str::to_owned).into();
    let when = &wait(&fixture, "not_rolled_back").help[0].when;
    let lost = "losing all secrets and all records of keys and changes to sql on n1";
    assert!(when.contains(lost), "{when}");
}

#[test]
fn rollback_advice_names_the_node_that_blocks_it() {
    let mut fixture = cluster(3, Status::Failed);
    refuse_rollback(&mut fixture, 1, "vault");
    let when = |fixture: &Fixture| wait(fixture, "not_rolled_back").help[0].when.clone();
    assert!(!when(&fixture).contains("to service"));
    fixture.give_slot(3);
    assert!(when(&fixture).ends_with("after you have returned n3 to service"));
}

/// `p-1` has updated n1, and `p-2` the others. `p-3` has rolled back `p-2`.
#[test]
fn rollback_of_the_other_roll_precedes_a_downgrade_and_a_new_roll() {
    let mut fixture = cluster(3, Status::Completed);
    fixture.mark_updated([1, 2, 3]);
    set_running(&mut fixture, 1, "new");
    let mut second = fixture.plan().clone();
    fixture.plan().nodes.remove(&name(2));
    fixture.plan().nodes.remove(&name(3));
    second.id = PlanId(2);
    second.nodes.remove(&name(1));
    let mut rollback = second.clone();
    rollback.id = PlanId(3);
    rollback.kind = Kind::Rollback;
    rollback.release = None;
    rollback.rolls_back = Some(second.id);
    fixture.state.plans.insert(second);
    fixture.state.plans.insert(rollback);
    let problem = "any wording";
    sample(&mut fixture, 2).remarks.problem_kind = Some(ProblemKind::SharedBinaryHeldBack);
    sample(&mut fixture, 2).remarks.problem = Some(problem.to_owned());
    let waits = explain(&fixture.state, &fixture.view);
    assert_eq!(commands(&waits[0]), ["rollback p-1", "roll 1.1.0"]);
    assert!(waits[1].detail.ends_with(problem), "{waits:#?}");
    for allows_downgrade in [false, true] {
        let warnings = start_warnings(&fixture.state, &fixture.view, allows_downgrade);
        let is_warned = warnings.iter().any(|it| it.ends_with(problem));
        assert_eq!(is_warned, !allows_downgrade, "{warnings:?}");
    }
}

#[test]
fn fence_is_explained_once() {
    for cause in [FenceCause::Unverified, FenceCause::Checking] {
        for healthy in [true, false] {
            let mut fixture = cluster(3, Status::Completed);
            sample(&mut fixture, 2).healthy = healthy;
            cause.add_to(sample(&mut fixture, 2));
            let waits = explain(&fixture.state, &fixture.view);
            let stated = waits
                .iter()
                .filter(|it| it.detail.contains(&cause.to_string()));
            assert_eq!(stated.count(), 1, "{waits:#?}");
        }
    }
}

#[test]
fn reported_cause_outranks_the_text_of_a_refusal() {
    let misleading = DataError::LoginRefused.to_string();
    for (needs_login, text, helps) in [(true, "any wording".to_owned(), 2), (false, misleading, 1)]
    {
        let mut fixture = cluster(1, Status::Failed);
        refuse_rollback(&mut fixture, 1, "vault");
        sample(&mut fixture, 1).remarks.data.rollback_needs_login = Some(needs_login);
        let refusal = Wait::needs_operator("rollback_failed", &name(1), text);
        let mut waits = [refusal.suggest("to roll back", Remedy::Rollback(Some(PLAN)))];
        add_rollback_flags(&fixture.state, &fixture.view, &mut waits);
        assert_eq!(waits[0].help.len(), helps);
    }
}

#[test]
fn rollback_refused_for_a_login_lists_the_plain_retry_first() {
    for why in [DataError::LoginRefused, DataError::LoginRequired] {
        let mut fixture = cluster(1, Status::Failed);
        refuse_rollback(&mut fixture, 1, "vault");
        sample(&mut fixture, 1).remarks.data.rollback_needs_login = Some(true);
        let refusal = Wait::needs_operator("rollback_failed", &name(1), why.to_string());
        let mut waits = [refusal.suggest("to roll back", Remedy::Rollback(Some(PLAN)))];
        add_rollback_flags(&fixture.state, &fixture.view, &mut waits);
        assert_eq!(
            commands(&waits[0]),
            ["rollback p-1", "rollback p-1 --accept-loss vault"]
        );
        let when = &waits[0].help[1].when;
        assert!(when.contains("losing all secrets on n1"), "{when}");
    }
}

#[test]
fn final_loss_of_stored_records_leaves_the_plan_resumable() {
    let mut fixture = cluster(3, PAUSED);
    fixture.plan().detail = Some("a loss of data was reported on n2".to_owned());
    fixture.mark_updated([2]);
    set_running(&mut fixture, 2, "new");
    fixture.node(2).losses = vec![LostData {
        model: "graph".to_owned(),
        records: Some(4),
        cause: LossCause::Restart,
    }];
    let lost = wait(&fixture, "data_lost");
    assert_eq!(commands(&lost), ["node acknowledge-loss n2"]);
    assert!(lost.help[0].when.contains("a rollback does not recover"));
    assert_eq!(
        commands(&wait(&fixture, "paused")),
        ["plan resume p-1", "rollback p-1"]
    );
}

#[test]
fn missing_data_is_restored_by_a_rollback_or_accepted_by_a_restart() {
    for (nodes, flag) in [(3, ""), (1, " --allow-downtime")] {
        let mut fixture = cluster(nodes, PAUSED);
        fixture.plan().strategy.on_node_failure =
            aegis_updates_model::plans::strategy::OnNodeFailure::Pause;
        lose_documents(&mut fixture, 1, "new");
        let missing = wait(&fixture, "data_missing");
        assert_eq!(missing.kind, WaitKind::NeedsPerson);
        let restart = format!("restart --nodes n1 --accept-loss documents{flag}");
        assert_eq!(
            commands(&missing),
            ["rollback p-1", "plan cancel p-1", &restart]
        );

        fixture.commit(CancelPlan { plan: PLAN }.into());
        let waits = explain(&fixture.state, &fixture.view);
        assert_eq!(commands(&waits[0]), ["rollback p-1", &restart]);
        assert!(waits.iter().all(|wait| wait.code != "host_trouble"));

        fixture.commit(Command::CreatePlan(Spec {
            release: None,
            drain_ms: None,
            nodes: Some([name(1)].into()),
            strategy: Strategy {
                allow_downtime: !flag.is_empty(),
                ..Strategy::default()
            },
            data: DataPolicy::new(&["documents".to_owned()], false).unwrap(),
            kept_waits: Default::default(),
        }));
        fixture.commit(Command::ExecutePlan(ExecutePlan {
            plan: PlanId(2),
            revision: None,
            preview_digest: None,
        }));
        assert_eq!(first_granted(&mut fixture).as_deref(), Some("n1"));
    }
}

#[test]
fn missing_data_needs_no_operator_during_its_rollback() {
    let mut fixture = cluster(3, Status::InProgress);
    lose_documents(&mut fixture, 2, "new");
    fixture.begin_rollback();
    let waits = explain(&fixture.state, &fixture.view);
    assert!(waits.iter().all(|wait| wait.kind == WaitKind::Passing));
    assert!(wait(&fixture, "data_missing").help.is_empty());
}

#[test]
fn rollback_is_suggested_only_if_it_would_be_accepted() {
    let restart = "restart --nodes n2 --accept-loss documents";
    let mut fixture = cluster(3, Status::Failed);
    lose_documents(&mut fixture, 2, "new");
    fixture.plan().past_point_of_no_return = true;
    assert_eq!(commands(&wait(&fixture, "data_missing")), [restart]);

    // An earlier rollback installed the old binary, which cannot read the documents.
    let mut fixture = cluster(3, Status::Failed);
    lose_documents(&mut fixture, 2, "old");
    let missing = wait(&fixture, "data_missing");
    assert_eq!(commands(&missing), ["rollback p-1", restart]);
    fixture.commit(rollback());
    assert_eq!(first_granted(&mut fixture).as_deref(), Some("n2"));
}

#[test]
fn lossy_rollback_gets_the_flags_of_all_hosts_and_comes_last() {
    let mut fixture = cluster(3, Status::Failed);
    for (number, model) in [(2, "sql"), (3, "documents")] {
        set_running(&mut fixture, number, "new");
        fixture.mark_updated([number]);
        sample(&mut fixture, number).remarks.data.rollback_loses = [model.to_owned()].into();
    }
    let data = &mut sample(&mut fixture, 3).remarks.data;
    data.rollback_needs_skip_rehearsal = true;
    let mixed = wait(&fixture, "mixed");
    let lossy = "rollback p-1 --skip-rehearsal --accept-loss documents,sql";
    assert_eq!(commands(&mixed), ["roll 1.1.0", lossy]);
    let when = &mixed.help[1].when;
    assert!(when.ends_with("losing changes to documents and sql on every node"));
    let data = &mut sample(&mut fixture, 3).remarks.data;
    data.rollback_needs_skip_rehearsal = false;
    let mixed = wait(&fixture, "mixed");
    let narrowed = "rollback p-1 --accept-loss documents,sql --accept-loss-on n2,n3";
    assert_eq!(commands(&mixed), ["roll 1.1.0", narrowed]);
    assert!(mixed.help[1].when.ends_with("on n2, n3"));
}

#[test]
fn refused_rollback_can_be_repeated_while_every_node_is_down() {
    for nodes in [1, 3] {
        let mut fixture = cluster(nodes, Status::Failed);
        for number in 1..=nodes {
            refuse_rollback(&mut fixture, number, "sql");
        }
        let down = wait(&fixture, "database_down");
        let roll = match nodes {
            1 => "roll VERSION --allow-downtime",
            _ => "roll VERSION --min-available 0 --allow-downtime --max-unavailable 3",
        };
        assert_eq!(
            commands(&down),
            ["doctor", roll, "rollback p-1 --accept-loss sql"]
        );
        fixture.commit(rollback());
        assert!(first_granted(&mut fixture).is_some());
    }
}

#[test]
fn roll_gets_the_flags_that_the_cluster_needs() {
    let mut fixture = cluster(1, PAUSED);
    fixture.plan().past_point_of_no_return = true;
    let expected = "roll VERSION --irreversible --instead --allow-downtime";
    assert!(commands(&wait(&fixture, "paused")).contains(&expected));

    let mut fixture = cluster(3, Status::Failed);
    fixture.set_unhealthy(1, 60_000);
    fixture.set_unhealthy(2, 60_000);
    set_running(&mut fixture, 3, "new");
    let expected = "roll 1.1.0 --min-available 1 --allow-downtime --max-unavailable 2";
    assert!(commands(&wait(&fixture, "database_down")).contains(&expected));
}

#[test]
fn malformed_model_name_never_reaches_a_command() {
    let mut fixture = cluster(3, Status::Failed);
    lose_documents(&mut fixture, 2, "new");
    sample(&mut fixture, 2).remarks.data.missing = ["a; b".to_owned()].into();
    let missing = wait(&fixture, "data_missing");
    assert_eq!(
        commands(&missing)[1],
        "restart --nodes n2 --accept-loss MODEL"
    );
}

#[test]
fn restore_waits_for_a_drain_of_another_node() {
    let restore = "restart --nodes n2 --restore-copy c-1 --accept-loss keys";
    let cancel = "plan cancel p-1";
    for (kind, first) in [(Kind::Restart, restore), (Kind::Drain, cancel)] {
        let mut fixture = cluster(3, PAUSED);
        fixture.plan().kind = kind;
        fixture.plan().nodes.remove(&name(2));
        let loss = LostData::new("keys", None, LossCause::Restart);
        fixture.node(2).losses.push(loss);
        let restorable = [("keys".to_owned(), "c-1".parse().unwrap())];
        sample(&mut fixture, 2).remarks.data.restorable = restorable.into();
        assert_eq!(commands(&wait(&fixture, "data_lost"))[0], first);
    }
}
