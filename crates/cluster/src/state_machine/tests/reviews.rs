//! Tests when a plan pauses for a risk that its hosts have found.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::spec::{Kind, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{CancelPlan, Command, PausePlan, ResumePlan};
use crate::state_machine::test_log::{
    PLAN, TestCluster, execute, healthy, name, new_binary, old_binary, spec, updated,
};

fn start(change: impl FnOnce(&mut Spec)) -> TestCluster {
    let mut request = spec(Strategy::default());
    change(&mut request);
    let mut cluster = TestCluster::with_nodes(3);
    let create = Command::CreatePlan(request);
    cluster.apply_as_operator(create).unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    cluster
}

fn report(cluster: &mut TestCluster, number: u64, risk: Risk) {
    let finding = NodeFinding::new(FindingKind::NeedsReview { risk }, format!("{risk:?}"));
    let report = Report::data(vec![finding], false);
    cluster.report(number, report).unwrap();
}

/// Stages these nodes, whose rehearsals each find `risks`.
fn stage(cluster: &mut TestCluster, numbers: &[u64], risks: &[Risk]) {
    for &number in numbers {
        let rollback_target = old_binary();
        let preflight = Report::Preflight { rollback_target };
        cluster.report(number, preflight).unwrap();
        for &risk in risks {
            report(cluster, number, risk);
        }
        let staged = IntentResult::Staged;
        cluster.report_result(number, staged, false).unwrap();
    }
}

fn resume(cluster: &mut TestCluster) {
    let resume = ResumePlan {
        plan: PLAN,
        direction: None,
    };
    cluster.apply_as_operator(resume.into()).unwrap();
}

#[test]
fn rollback_loss_pauses_once_after_the_last_rehearsal() {
    let mut cluster = start(|_| {});
    stage(&mut cluster, &[1], &[Risk::RollbackLoss]);
    stage(&mut cluster, &[2], &[]);
    assert_eq!(cluster.status(), Status::InProgress);
    stage(&mut cluster, &[3], &[]);
    assert_eq!(cluster.plan().paused_for(), [Risk::RollbackLoss]);
    let why = Risk::describe(&[Risk::RollbackLoss]);
    assert_eq!(cluster.plan().detail, Some(why));

    let mut declined = cluster.fork();
    let cancel = CancelPlan { plan: PLAN };
    declined.apply_as_operator(cancel.into()).unwrap();
    assert_eq!(declined.status(), Status::Cancelled);
    assert!(declined.plan().paused_for().is_empty());

    resume(&mut cluster);
    report(&mut cluster, 3, Risk::RollbackLoss);
    cluster.update(2);
    assert_eq!(cluster.status(), Status::InProgress);
}

#[test]
fn rollback_loss_does_not_pause_a_plan_that_expects_it() {
    let flags: [fn(&mut Spec); 2] = [
        |it| it.release.as_mut().unwrap().back_up_data = true,
        |it| it.release.as_mut().unwrap().irreversible = true,
    ];
    for flag in flags {
        let mut cluster = start(flag);
        stage(&mut cluster, &[1, 2, 3], &[Risk::RollbackLoss]);
        assert_eq!(cluster.status(), Status::InProgress);
    }
    let mut rehearsal = start(|it| it.data.rehearse_only = true);
    stage(&mut rehearsal, &[1, 2, 3], &[Risk::RollbackLoss]);
    assert_eq!(rehearsal.status(), Status::Cancelled);
}

#[test]
fn resuming_another_pause_is_no_consent() {
    let mut cluster = start(|_| {});
    stage(&mut cluster, &[1, 2], &[Risk::RollbackLoss]);
    let pause = PausePlan { plan: PLAN };
    cluster.apply_as_operator(pause.into()).unwrap();
    stage(&mut cluster, &[3], &[]);
    assert!(cluster.plan().paused_for().is_empty());
    resume(&mut cluster);
    assert_eq!(cluster.plan().paused_for(), [Risk::RollbackLoss]);
}

/// Ends the update that `TestCluster::start_update` has begun.
fn finish_update(cluster: &mut TestCluster, number: u64) {
    cluster.node(number).database = healthy(new_binary());
    cluster.report_result(number, updated(), true).unwrap();
}

/// Returns a plan whose first node, n2, has refused its clients and is still in progress.
fn refusing(nodes: u64) -> TestCluster {
    let mut cluster = TestCluster::rolling(nodes, Strategy::default());
    cluster.start_update(2);
    report(&mut cluster, 2, Risk::ClientsRefused);
    cluster
}

#[test]
fn refused_clients_pause_before_the_next_node_and_only_once() {
    let mut cluster = refusing(4);
    assert_eq!(cluster.status(), Status::InProgress);
    finish_update(&mut cluster, 2);
    assert_eq!(cluster.plan().paused_for(), [Risk::ClientsRefused]);
    assert!(cluster.plan().acts_on_failures());

    resume(&mut cluster);
    cluster.start_update(3);
    report(&mut cluster, 3, Risk::ClientsRefused);
    finish_update(&mut cluster, 3);
    assert_eq!(cluster.status(), Status::InProgress);
}

#[test]
fn refused_clients_delay_no_rollback() {
    let mut cluster = refusing(3);
    let failed = IntentResult::Failed {
        step: Step::Soaking,
        class: Class::HealthGateFailed,
        detail: "it exited".to_owned(),
    };
    cluster.node(2).database.healthy = false;
    cluster.node(2).database.digest = Some(new_binary().digest);
    cluster.report_result(2, failed, true).unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn refused_clients_of_the_last_node_do_not_pause() {
    let mut cluster = start(|it| it.nodes = Some([name(2), name(3)].into()));
    stage(&mut cluster, &[2, 3], &[]);
    cluster.update(2);
    cluster.start_update(3);
    report(&mut cluster, 3, Risk::ClientsRefused);
    finish_update(&mut cluster, 3);
    assert_eq!(cluster.status(), Status::Completed);
}

#[test]
fn repair_of_a_node_that_was_refusing_clients_does_not_pause() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.start_update(2);
    // The node has kept its slot since an earlier grant.
    let intent = cluster.node(2).intent.as_mut().unwrap();
    intent.grant.as_mut().unwrap().run_ms += 1;
    report(&mut cluster, 2, Risk::ClientsRefused);
    finish_update(&mut cluster, 2);
    assert_eq!(cluster.status(), Status::InProgress);
}

#[test]
fn accepted_forecast_covers_refused_clients_but_accepted_data_risk_does_not() {
    for (risk, is_covered) in [(Risk::RequestsWillFail, true), (Risk::RollbackLoss, false)] {
        let mut cluster = start(|_| {});
        stage(&mut cluster, &[1, 2, 3], &[risk]);
        assert_eq!(cluster.plan().paused_for(), [risk]);
        resume(&mut cluster);
        cluster.start_update(2);
        report(&mut cluster, 2, Risk::ClientsRefused);
        finish_update(&mut cluster, 2);
        assert_eq!(cluster.status() == Status::InProgress, is_covered);
    }
}

#[test]
fn forecast_pauses_a_restart_but_no_rollback_or_single_node() {
    for (kind, pauses) in [(Kind::Restart, true), (Kind::Rollback, false)] {
        let mut cluster = start(|_| {});
        cluster.plan().kind = kind;
        stage(&mut cluster, &[1, 2, 3], &[Risk::RequestsWillFail]);
        assert_eq!(cluster.status() != Status::InProgress, pauses);
    }
    let mut single = start(|it| it.nodes = Some([name(2)].into()));
    stage(&mut single, &[2], &[Risk::RequestsWillFail]);
    assert_eq!(single.status(), Status::InProgress);
}

#[test]
fn hard_fork_pauses_for_failing_requests_only_before_it_starts() {
    let mut waiting = start(|_| {});
    waiting.plan().strategy.hard_fork = true;
    stage(&mut waiting, &[1, 2, 3], &[Risk::RequestsWillFail]);
    assert_eq!(waiting.plan().paused_for(), [Risk::RequestsWillFail]);

    let mut started = refusing(3);
    started.plan().strategy.hard_fork = true;
    finish_update(&mut started, 2);
    assert_eq!(started.status(), Status::InProgress);
}
