//! Tests the barriers of a hard fork, in which two versions must never run together. All nodes stop
//! before any starts, and all are verified before any serves. Pausing midway rolls back.

use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{Answer, Report};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, PausePlan, Purpose};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{Log, PLAN, healthy, name, new, old};

/// Returns a hard fork in which every node has its drain permit.
fn drained() -> Log {
    let strategy = Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let mut log = Log::rolling(3, strategy);
    // Allow the leader's node to be granted too, because every other node holds a slot.
    log.state.head.term.handoff_failed = true;
    for number in 1..=3 {
        log.lead(log.grant(number, Purpose::Update, &[]));
        log.permit(number, PermitKind::Drain).unwrap();
    }
    log
}

/// Whether this permit would be rejected because other nodes have not reached the barrier.
fn waits(log: &mut Log, number: u64, kind: PermitKind) -> bool {
    let refused = log.again().permit(number, kind);
    matches!(refused, Err(Refusal::NotInStep { .. }))
}

fn stop(log: &mut Log, number: u64) {
    log.permit(number, PermitKind::Restart).unwrap();
    log.node(number).database.digest = None;
    log.report(number, Report::Stopped).unwrap();
}

#[test]
fn all_take_each_step_together() {
    let mut log = drained();
    for number in 1..=3 {
        assert!(waits(&mut log, 1, PermitKind::Restart));
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    for number in 1..=3 {
        assert!(number == 1 || waits(&mut log, 1, PermitKind::Start));
        stop(&mut log, number);
    }
    for number in 1..=3 {
        log.permit(number, PermitKind::Start).unwrap();
        log.node(number).database = healthy(new());
    }
    for number in 1..=3 {
        assert!(log.plan().has_others_behind(&name(1)));
        log.report(number, Report::Entered(Step::Rejoining))
            .unwrap();
    }
    assert!(!log.plan().has_others_behind(&name(1)));
}

/// `n1` may be starting the new release when `n2` gets its rollback.
#[test]
fn nobody_starts_the_old_one_while_another_may_run_the_new() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    (1..=3).for_each(|number| stop(&mut log, number));
    log.permit(1, PermitKind::Start).unwrap();
    let failed = Answer::Failed {
        step: Step::Restarting,
        class: Class::LauncherActivationFailed,
        detail: "it ended at once".to_owned(),
    };
    log.answer(2, failed, true).unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    for number in [2, 1, 3] {
        log.lead(log.grant(number, Purpose::Rollback { marked: true }, &[1, 2, 3]));
        log.permit(number, PermitKind::Drain).unwrap();
        log.permit(number, PermitKind::Restart).unwrap();
        log.report(number, Report::Stopped).unwrap();
        assert_eq!(waits(&mut log, 2, PermitKind::Start), number == 2);
    }
    log.permit(2, PermitKind::Start).unwrap();
    log.node(2).database = healthy(old());
}

/// The nodes ran two different versions before the fork. If each waited for the other to stop, none
/// would serve.
#[test]
fn what_ran_before_may_start_beside_other_old_ones() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    let older = Digest::of(b"older");
    log.progress(2).rollback_target.as_mut().unwrap().digest = older;
    (1..=2).for_each(|number| stop(&mut log, number));
    log.order(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    for number in 1..=2 {
        let rollback = Purpose::Rollback { marked: true };
        log.lead(log.grant(number, rollback, &[1, 2]));
        log.permit(number, PermitKind::Drain).unwrap();
        log.permit(number, PermitKind::Restart).unwrap();
        log.permit(number, PermitKind::Start).unwrap();
    }
}

#[test]
fn whoever_pauses_it_half_way_has_it_go_back() {
    let mut log = drained();
    log.order(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

/// A crashed database does not count as stopped, because its supervisor could restart the old
/// release beside the new one.
#[test]
fn a_database_that_crashed_may_be_back_any_moment() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    stop(&mut log, 1);
    stop(&mut log, 2);
    log.node(3).database.digest = None;
    assert!(waits(&mut log, 1, PermitKind::Start));
    stop(&mut log, 3);
    assert!(!waits(&mut log, 1, PermitKind::Start));
}
