//! Tests CA rotation. Each phase starts only after every member has completed the previous one.

use crate::base::digest::Digest;
use crate::fleet::ca_replacement::{Phase, Step};
use crate::state_machine::commands::{AdvanceAuthority, Command, ReplaceAuthority};
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, name};

fn replace(new: &str) -> Command {
    Command::ReplaceAuthority(ReplaceAuthority {
        certificate_pem: new.to_owned(),
        authority: Digest::of(new.as_bytes()),
    })
}

fn step(new: &str, phase: Phase) -> Step {
    let authority = Digest::of(new.as_bytes());
    Step { authority, phase }
}

fn advance(step: Step, ready: &[u64]) -> Command {
    let ready = ready.iter().map(|number| name(*number)).collect();
    Command::AdvanceAuthority(AdvanceAuthority { step, ready })
}

fn now(log: &Log) -> Option<Step> {
    log.state.head.authority.as_ref().map(|known| known.step)
}

#[test]
fn each_phase_begins_when_every_member_has_done_the_one_before() {
    let mut log = Log::of(3);
    assert_eq!(log.order(replace("a")), Ok(Reply::Done));
    for phase in [Phase::Trust, Phase::Show, Phase::Drop] {
        let step = step("a", phase);
        assert_eq!(now(&log), Some(step));
        // `n3` is missing, because it joined after the leader's check or was unreachable.
        assert!(log.is_stale(advance(step, &[1, 2])));
        log.lead(advance(step, &[1, 2, 3]));
        assert!(log.is_stale(advance(step, &[1, 2, 3])), "once");
    }
    assert_eq!(now(&log), None);
    assert_eq!(log.order(replace("b")), Ok(Reply::Done));
}

/// The new CA's key may be lost with the only host that held it, so it can be replaced at first.
/// Once members present its certificates, it cannot.
#[test]
fn a_new_ca_gives_way_to_another_only_while_nobody_shows_its_certificates() {
    let mut log = Log::of(3);
    log.order(replace("lost")).unwrap();
    assert_eq!(log.order(replace("a")), Ok(Reply::Done));
    assert!(log.is_stale(advance(step("lost", Phase::Trust), &[1, 2, 3])));
    assert_eq!(log.order(replace("a")), Ok(Reply::Unchanged));
    log.lead(advance(step("a", Phase::Trust), &[1, 2, 3]));
    assert_eq!(log.order(replace("b")), Ok(Reply::Unchanged));
    assert_eq!(now(&log), Some(step("a", Phase::Show)));
}
