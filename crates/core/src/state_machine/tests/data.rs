//! Tests releases that change the data format. Only an operator may start a rollback that discards
//! client writes.

use crate::base::failure::Class;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{Answer, Report};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::{OnNodeFailure, Strategy};
use crate::state_machine::commands::{Command, LoseQuorum, Purpose, RollBackPlan};
use crate::state_machine::test_log::{Log, PLAN, healthy, new};

fn rolling(strategy: Strategy) -> Log {
    let mut log = Log::rolling(3, strategy);
    let release = log.plan().release.as_mut().unwrap();
    release.back_up_data = true;
    log
}

fn fails(log: &mut Log, number: u64, step: Step) {
    log.works(number);
    let goal = log.node(number).intent.clone().unwrap().goal;
    assert!(matches!(
        goal,
        Goal::Update {
            back_up_data: true,
            ..
        }
    ));
    log.report(number, Report::Entered(step)).unwrap();
    log.node(number).database = healthy(new());
    log.node(number).database.healthy = false;
    let failed = Answer::Failed {
        step,
        class: Class::HealthGateFailed,
        detail: "it answered 503".to_owned(),
    };
    log.answer(number, failed, true).unwrap();
}

/// Asserts that the plan paused because of writes on `written`, and that an operator can still roll
/// it back.
fn waits_for_a_person(log: &mut Log, written: &str) {
    assert!(matches!(log.status(), Status::Paused { .. }));
    let detail = log.plan().detail.clone().unwrap();
    assert!(
        detail.ends_with(&format!("wrote on {written} since the update")),
        "{detail}"
    );
    let (plan, nodes) = (PLAN, None);
    log.order(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn a_node_that_no_client_reached_goes_back_by_itself() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    fails(&mut log, 3, Step::Verifying);
    assert_eq!(log.status(), Status::RollingBack);
    log.lead(log.grant(3, Purpose::Rollback { marked: true }, &[3]));
}

#[test]
fn one_that_clients_wrote_to_waits_for_a_person() {
    let mut log = rolling(Strategy::default());
    fails(&mut log, 3, Step::Soaking);
    waits_for_a_person(&mut log, "n3");
    let mut log = rolling(Strategy {
        on_node_failure: OnNodeFailure::RollbackAll,
        ..Strategy::default()
    });
    log.update(2);
    fails(&mut log, 3, Step::Verifying);
    waits_for_a_person(&mut log, "n2");
}

#[test]
fn neither_does_lost_quorum_give_up_what_was_written() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    let lost = vec!["n3".parse().unwrap()];
    log.lead(Command::LoseQuorum(LoseQuorum { plan: PLAN, lost }));
    let lost = Status::Paused {
        of: crate::plans::plan::Direction::Forward,
        quorum_lost: true,
    };
    assert_eq!(log.status(), lost);
}

/// One node is rolling back when another, which has accepted writes, also fails.
#[test]
fn what_stays_on_the_new_release_is_named_at_the_end() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    fails(&mut log, 3, Step::Verifying);
    log.node(2).database.digest = Some(crate::state_machine::test_log::old().digest);
    log.report(
        2,
        Report::Noticed(crate::fleet::observation::Notice::Changed),
    )
    .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    log.lead(log.grant(3, Purpose::Rollback { marked: true }, &[3]));
    log.permit(3, crate::fleet::intent::PermitKind::Drain)
        .unwrap();
    log.permit(3, crate::fleet::intent::PermitKind::Restart)
        .unwrap();
    log.node(3).database = healthy(crate::state_machine::test_log::old());
    let rejoin = crate::fleet::observation::Rejoin::Peers;
    log.answer(3, Answer::RolledBack { rejoin }, true).unwrap();
    assert_eq!(log.status(), Status::Failed);
    let detail = log.plan().detail.clone().unwrap();
    assert!(detail.ends_with("still on the new release: n2"), "{detail}");
}
