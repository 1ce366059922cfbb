//! Tests timeouts and retry delays: exactly when each wait ends, and the reason that it reports.

use super::rig::{Rig, new, rollback, stage, update};
use crate::base::limits::PERMIT_WAIT;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::Answer;
use crate::host_machine::{Failure, FailureKind, Input, advance};
use crate::plans::progress::Step;

#[test]
fn a_try_that_waits_is_made_when_its_time_comes_and_not_before() {
    let mut rig = Rig::new();
    rig.failures = vec![("stage", Failure::new(FailureKind::Passing, "no"))];
    rig.intend(stage(Some("http://origin/db")));
    assert_eq!(rig.acts, ["stage"]);
    let retry_at_ms = rig.host.memory.retry_at_ms;
    rig.now.ms = retry_at_ms - 1;
    assert_eq!(rig.host.due_ms(rig.now.ms), Some(retry_at_ms));
    rig.tell(Input::Tick);
    assert_eq!(rig.acts.len(), 1);
    rig.now.ms = retry_at_ms;
    assert_eq!(rig.host.due_ms(rig.now.ms), None, "the retry is due");
    rig.tell(Input::Tick);
    assert_eq!(rig.acts.len(), 2);
}

#[test]
fn staging_waits_half_a_minute_for_the_digest_of_what_is_installed() {
    for (waited_ms, ends) in [(29_999, false), (30_000, true)] {
        let mut rig = Rig::new();
        let mut probe = rig.probe();
        probe.database.installed = None;
        rig.host.memory.probe = Some(probe);
        rig.give(stage(None));
        advance(&mut rig.host, Input::Applied(rig.applied), rig.now);
        assert_eq!(rig.host.ledger.step(), Some(Step::Staging));
        rig.now.ms += waited_ms;
        advance(&mut rig.host, Input::Tick, rig.now);
        let ended = rig.host.ledger.work.is_some_and(|work| work.is_answered());
        assert_eq!(ended, ends, "{waited_ms}");
    }
}

#[test]
fn a_begin_that_runs_out_says_what_that_begin_was_refused_for() {
    let expired = |refused: PermitKind, unheard: PermitKind| {
        let mut rig = Rig::new();
        rig.grants.remove(&refused);
        rig.intend(update());
        rig.pass(3_000);
        rig.grants.insert(refused);
        rig.unanswered = Some(unheard);
        let Answer::Returned { reason } = rig.finish() else {
            panic!("expected a `Returned` answer");
        };
        reason
    };
    assert_eq!(
        expired(PermitKind::Drain, PermitKind::Drain),
        "gates are shut"
    );
    let unheard = expired(PermitKind::Drain, PermitKind::Restart);
    assert!(unheard.contains("no reason was given"), "{unheard}");
}

#[test]
fn a_rollback_whose_plan_ended_leaves_a_database_that_runs_and_brings_back_one_that_does_not() {
    for down in [false, true] {
        let mut rig = Rig::new();
        (rig.running, rig.installed) = (Some(new().digest), new().digest);
        rig.crash();
        rig.pass(1_000);
        rig.running = rig.running.filter(|_| !down);
        rig.applied.live = false;
        rig.intend(rollback(down));
        rig.pass(PERMIT_WAIT.0 + 5_000);
        assert_eq!(rig.asked.is_empty(), !down);
        let answered = rig.applied.answered.map(|answered| answered.answer);
        let back = matches!(answered, Some(Answer::RolledBack { .. }));
        assert_eq!((back, rig.acts.is_empty()), (down, !down));
    }
}

#[test]
fn a_released_slot_leaves_a_node_that_had_failed_as_it_is() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    let acts = rig.acts.len();
    rig.applied.generation = rig.applied.generation.next();
    (rig.applied.intent, rig.applied.answered) = (None, None);
    rig.pass(5_000);
    assert_eq!(rig.host.ledger.newest, rig.applied.generation);
    assert_eq!((rig.acts.len(), rig.ready), (acts, false));
}

#[test]
fn staging_waits_twice_as_long_after_each_try_and_up_to_a_quarter_more() {
    let mut rig = Rig::new();
    let passing = || Failure::new(FailureKind::Passing, "no");
    rig.failures = (0..4).map(|_| ("stage", passing())).collect();
    rig.intend(stage(Some("http://origin/db")));
    let mut waits = Vec::new();
    while rig.applied.answered.is_none() {
        let before = rig.host.memory.retry_at_ms;
        rig.pass(250);
        let at = rig.host.memory.retry_at_ms;
        if at != before && at > rig.now.ms {
            waits.push(at - rig.now.ms);
        }
    }
    let bases: [u64; 3] = [2_000, 4_000, 8_000];
    assert_eq!(waits.len(), bases.len(), "after the first: {waits:?}");
    let fits = |(wait, base): (&u64, u64)| (base..=base + base / 4).contains(wait);
    assert!(waits.iter().zip(bases).all(fits), "{waits:?}");
    let more = |(wait, base): (&u64, u64)| *wait > base + 255;
    assert!(waits.iter().zip(bases).any(more), "{waits:?}");
    let less = |(wait, base): (&u64, u64)| *wait < base + base / 4;
    assert!(waits.iter().zip(bases).any(less), "{waits:?}");
}
