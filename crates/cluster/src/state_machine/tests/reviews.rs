//! Tests when a plan pauses for a risk that its hosts have found.

use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::review::{REVIEW_PAUSE, Risk};
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{CancelPlan, Command, PausePlan, ResumePlan};
use crate::state_machine::test_log::{PLAN, TestCluster, execute, old_binary, spec};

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
    assert_eq!(cluster.plan().detail.as_deref(), Some(REVIEW_PAUSE));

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
