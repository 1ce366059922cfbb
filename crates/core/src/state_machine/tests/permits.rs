//! Tests how `apply` validates a permit, the short lease that a host needs before a disruptive
//! step. It must come from the node's own host, and a drain permit also needs a recent grant from
//! the current term.

use crate::base::limits::GRANT_AGE_MAX;
use crate::fleet::intent::PermitKind;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, OpenTerm, PausePlan, Purpose};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{Log, PLAN, name};

fn granted() -> Log {
    let mut log = Log::rolling(3, Strategy::default());
    log.lead(log.grant(2, Purpose::Update, &[]));
    log
}

#[test]
fn nobody_begins_for_another_host() {
    let log = granted();
    let foreign = Refusal::ForeignReport { node: name(2) };
    assert_eq!(
        log.refuses(3, log.first(2, PermitKind::Drain)),
        Some(foreign)
    );
    assert_eq!(log.refuses(2, log.first(2, PermitKind::Drain)), None);
}

#[test]
fn a_first_begin_is_of_its_takes_term_and_comes_while_the_take_is_fresh() {
    let mut log = granted();
    log.state.head.clock.run_ms += GRANT_AGE_MAX.0;
    assert_eq!(log.refuses(2, log.first(2, PermitKind::Drain)), None);
    log.state.head.clock.run_ms += 1;
    let node = name(2);
    let too_old = Refusal::GrantTooOld { node };
    assert_eq!(
        log.refuses(2, log.first(2, PermitKind::Drain)),
        Some(too_old)
    );
    let mut log = granted();
    let mut permitted = log.again();
    permitted.permit(2, PermitKind::Drain).unwrap();
    for log in [&mut log, &mut permitted] {
        log.term += 1;
        log.lead(Command::OpenTerm(OpenTerm { idle_ms: None }));
    }
    let of_old_term = Refusal::GrantOfOldTerm { node: name(2) };
    assert_eq!(
        log.refuses(2, log.first(2, PermitKind::Drain)),
        Some(of_old_term)
    );
    // After the drain permit, the update continues under the next leader regardless of the grant's
    // age.
    permitted.state.head.clock.run_ms += GRANT_AGE_MAX.0 + 1;
    assert_eq!(
        permitted.refuses(2, permitted.first(2, PermitKind::Restart)),
        None
    );
}

#[test]
fn a_begin_is_in_order_new_and_of_a_plan_that_goes_on() {
    let mut log = granted();
    let node = || name(2);
    let out_of_order = Refusal::PermitOutOfOrder { node: node() };
    assert_eq!(
        log.refuses(2, log.first(2, PermitKind::Restart)),
        Some(out_of_order)
    );
    let mut paused = log.again();
    paused
        .order(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    let stopped = Refusal::PlanNotInProgress { plan: PLAN };
    assert_eq!(
        paused.refuses(2, paused.first(2, PermitKind::Drain)),
        Some(stopped)
    );
    log.permit(2, PermitKind::Drain).unwrap();
    let repeated = Refusal::PermitRepeated { node: node() };
    assert_eq!(
        log.refuses(2, log.first(2, PermitKind::Drain)),
        Some(repeated)
    );
}
