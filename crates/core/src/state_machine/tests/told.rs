//! Tests the journal's human-readable output: one sentence per stage of an update, and recognizable
//! actor names.

use crate::access::principal::{Principal, Role};
use crate::base::ids::MemberId;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{Answer, Report};
use crate::journal::fact::Fact;
use crate::plans::progress::Step;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::Purpose;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, healthy, new, old, updated};

#[test]
fn journal_night_each_moment_of_a_roll_is_told_once() {
    let mut log = Log::staging(3, Strategy::default());
    let mut told = Vec::new();
    let mut tell = |log: &Log| told.extend(log.facts.iter().filter_map(Fact::sentence));
    tell(&log);
    for number in [1, 3, 2] {
        let rollback_target = old();
        log.report(number, Report::Preflight { rollback_target })
            .unwrap();
        log.answer(number, Answer::Staged, false).unwrap();
    }
    tell(&log);
    log.lead(log.grant(2, Purpose::Update, &[]));
    tell(&log);
    for step in Step::TAKEN {
        match step {
            Step::Draining => log.permit(2, PermitKind::Drain),
            Step::Swapping => log.permit(2, PermitKind::Restart),
            _ => Ok(Reply::Unchanged),
        }
        .unwrap();
        log.report(2, Report::Entered(step)).unwrap();
        tell(&log);
    }
    log.node(2).database = healthy(new());
    log.answer(2, updated(), true).unwrap();
    tell(&log);
    let expected = [
        "plan p-1 started",
        "n2 is staged and ready",
        "n2 is draining",
        "n2 is restarting",
        "n2 is being verified",
        "n2 is returning to rotation",
        "n2 is soaking",
        "n2 is running 1.1.0",
    ];
    assert_eq!(told, expected);
}

#[test]
fn journal_night_who_acts_has_a_name_that_people_know() {
    let log = Log::of(2);
    let member = MemberId(2);
    let token = Principal::Token {
        id: "alice".to_owned(),
        role: Role::Operator,
    };
    let named = [
        token,
        Principal::Host {
            member,
            person: None,
        },
        Principal::Host {
            member,
            person: Some("anna".to_owned()),
        },
        Principal::Member { member },
    ];
    let named = named.map(|actor| log.state.name_of(&actor));
    assert_eq!(
        named,
        ["token alice", "host n2", "person anna@n2", "member n2"]
    );
}
