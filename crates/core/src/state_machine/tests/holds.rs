//! Tests holds, which block all updates for a limited time.

use crate::fleet::intent::PermitKind;
use crate::plans::gates::Gate;
use crate::plans::plan::Status;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{
    Command, HoldRolls, Purpose, ReleaseHold, RollBackPlan, Tick,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, PLAN};

const HOUR: u64 = 3_600_000;

fn held() -> Log {
    let mut log = Log::rolling(3, Strategy::default());
    log.update(2);
    let hold = Command::HoldRolls(HoldRolls { ttl_ms: HOUR });
    log.order(hold).unwrap();
    log
}

#[test]
fn it_holds_up_what_goes_forward_for_its_time_and_no_longer() {
    let mut log = held();
    let grant = |log: &Log| log.grant(3, Purpose::Update, &[]);
    assert_eq!(log.shut(grant(&log)), Some(Gate::Hold));
    log.wall_ms += HOUR;
    assert_eq!(log.shut(grant(&log)), None);
}

#[test]
fn the_way_back_stays_open() {
    let mut log = held();
    let (plan, nodes) = (PLAN, None);
    log.order(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    log.lead(log.grant(2, Purpose::Rollback { marked: false }, &[]));
    log.permit(2, PermitKind::Drain).unwrap();
}

#[test]
fn who_else_ends_it_must_mean_it() {
    let mut log = held();
    let release = |all| Command::ReleaseHold(ReleaseHold { all, of: None });
    let other = log.member_says(1, release(false));
    assert!(
        matches!(other, Err(Refusal::HeldByOthers { .. })),
        "{other:?}"
    );
    assert_eq!(log.again().member_says(1, release(true)), Ok(Reply::Done));
    assert_eq!(log.order(release(false)), Ok(Reply::Done));
    assert_eq!(log.order(release(false)), Ok(Reply::Unchanged));
}

/// The hold lasts longer than the plan's progress deadline.
#[test]
fn a_plan_that_waits_for_it_does_not_run_out_of_time() {
    let mut log = held();
    log.state.head.clock.run_ms += 2 * log.plan().strategy.progress_deadline.0;
    let tick = || Command::Tick(Tick { previous_ms: 1 });
    log.lead(tick());
    assert_eq!(log.status(), Status::InProgress);
    log.wall_ms += HOUR;
    log.lead(tick());
    assert_eq!(log.status(), Status::InProgress);
}
