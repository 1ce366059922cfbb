//! Tests the `Verifying`, `Rejoining` and `Soaking` steps: what passes, what fails, and exactly
//! when.

use std::collections::BTreeMap;

use super::rig::{Rig, new, old, rollback, update};
use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::base::limits::HEALTH_AGE_MAX;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{Answer, Rejoin};
use crate::host_machine::{Action, Effect, Failure, FailureKind, Input, advance};
use crate::plans::progress::Step;

fn soaking() -> Rig {
    let mut rig = Rig::new();
    rig.intend(update());
    while !rig.entered().contains(&Step::Soaking) {
        rig.pass(250);
    }
    rig
}

#[test]
fn another_version_at_the_last_moment_is_a_wrong_version_and_no_want_of_health() {
    let mut rig = Rig::new();
    rig.sick.insert(new().digest);
    let mut target = new();
    target.version = "1.2.0".to_owned();
    rig.intend(Goal::Update {
        target,
        rollback_target: old(),
        back_up_data: false,
        returns: false,
        irreversible: false,
    });
    while rig.host.ledger.step() != Some(Step::Verifying) {
        rig.pass(250);
    }
    let since_ms = rig.host.ledger.work.as_ref().expect("its work").since_ms;
    let ends_ms = since_ms + Rig::deadlines().verify.0;
    while rig.now.ms + 500 < ends_ms {
        rig.pass(250);
    }
    rig.sick.clear();
    let answer = rig.finish();
    let class = Class::VersionMismatch;
    assert!(
        matches!(&answer, Answer::Failed { class: of, .. } if *of == class),
        "{answer:?}"
    );
}

/// The database loads its data more slowly than expected, and an operator extends the timeout in
/// time.
#[test]
fn a_node_in_hand_gets_the_time_that_a_person_gives_it() {
    for (longer, is_enough) in [(false, false), (true, true)] {
        let mut rig = Rig::new();
        rig.sick.insert(new().digest);
        rig.intend(update());
        while rig.host.ledger.step() != Some(Step::Verifying) {
            rig.pass(250);
        }
        if longer {
            let intent = rig.applied.intent.as_mut().expect("its intent");
            intent.deadlines.verify = Millis::seconds(60);
        }
        rig.pass(Rig::deadlines().verify.0 + 5_000);
        rig.sick.clear();
        let updated = matches!(rig.finish(), Answer::Updated { .. });
        assert_eq!(updated, is_enough);
    }
}

#[test]
fn an_undrain_that_fails_is_tried_again_until_the_time_to_rejoin_is_over() {
    for (times, fails) in [(3, false), (30, true)] {
        let mut rig = Rig::new();
        let failure = Failure::new(FailureKind::Passing, "no");
        rig.failures = vec![("undrain", failure); times];
        rig.intend(update());
        while !rig.acts.contains(&"undrain") {
            rig.pass(250);
        }
        let since_ms = rig.now.ms;
        let answer = rig.finish();
        if !fails {
            assert!(matches!(answer, Answer::Updated { .. }), "{answer:?}");
            continue;
        }
        let (step, class) = (Step::Rejoining, Class::RejoinFailed);
        assert!(
            matches!(&answer, Answer::Failed { step: at, class: of, .. } if (*at, *of) == (step, class)),
            "{answer:?}"
        );
        let waited_ms = rig.now.ms - since_ms;
        let rejoin_ms = Rig::deadlines().rejoin.0;
        assert!((rejoin_ms - 1_000..rejoin_ms + 2_000).contains(&waited_ms));
        assert!(!rig.ready);
    }
}

#[test]
fn a_check_may_change_its_mind_and_silence_is_no_verdict() {
    let grace_ms = Rig::deadlines().health_grace.0;
    let asked = |kind, times| {
        let mut rig = soaking();
        rig.failures = vec![("check", Failure::new(kind, "0.7, and 0.5 is the most")); times];
        let since_ms = rig.now.ms;
        let answer = rig.finish();
        (answer, rig.now.ms - since_ms)
    };
    let (soon_right, _) = asked(FailureKind::Lasting, 2);
    assert!(
        matches!(soon_right, Answer::Updated { .. }),
        "{soon_right:?}"
    );
    let (wrong, after_ms) = asked(FailureKind::Lasting, 10_000);
    let class = Class::HealthGateFailed;
    assert!(
        matches!(&wrong, Answer::Failed { step: Step::Soaking, class: of, detail } if *of == class && detail.contains("0.7")),
        "{wrong:?}"
    );
    assert!(after_ms >= grace_ms, "{after_ms}");
    let (silent, after_ms) = asked(FailureKind::Passing, 40);
    assert!(matches!(silent, Answer::Updated { .. }), "{silent:?}");
    assert!(after_ms > 2 * grace_ms, "{after_ms}");

    let mut rig = soaking();
    let failure = |kind| ("check", Failure::new(kind, "no"));
    rig.failures = vec![failure(FailureKind::Lasting)];
    rig.failures.extend(vec![failure(FailureKind::Passing); 40]);
    let outage_and_one_no = rig.finish();
    assert!(
        matches!(outage_and_one_no, Answer::Updated { .. }),
        "{outage_and_one_no:?}"
    );
}

#[test]
fn where_no_peer_ever_lists_a_node_its_own_health_is_the_evidence_soon() {
    let mut rig = Rig::new();
    rig.peers = BTreeMap::from([("node-2".to_owned(), None)]);
    rig.intend(update());
    while !rig.entered().contains(&Step::Rejoining) {
        rig.pass(250);
    }
    rig.pass(9_000);
    assert!(!rig.ready, "a peer may list it yet");
    rig.pass(2_000);
    assert!(
        rig.ready,
        "the node should stop waiting for peers that never list it"
    );
    let rejoin = Rejoin::Own;
    assert_eq!(rig.finish(), Answer::Updated { rejoin });
}

#[test]
fn a_node_that_went_back_does_not_soak() {
    let mut rig = soaking();
    rig.finish();
    rig.reports.clear();
    rig.intend(rollback(false));
    while !rig.entered().contains(&Step::Soaking) {
        rig.pass(250);
    }
    let work = rig.host.ledger.work.as_ref().expect("its work");
    assert!(
        work.is_answered(),
        "a rollback should finish without soaking"
    );
    let rejoin = Rejoin::Own;
    assert_eq!(rig.finish(), Answer::RolledBack { rejoin });
}

#[test]
fn a_host_that_slept_looks_again_before_it_says_that_its_node_soaked() {
    for (age_ms, ends) in [(HEALTH_AGE_MAX.0, true), (HEALTH_AGE_MAX.0 + 1, false)] {
        let mut rig = soaking();
        let probe = rig.host.memory.probe.as_ref().expect("a probe");
        rig.now.ms = probe.at_ms + age_ms;
        let actions = advance(&mut rig.host, Input::Tick, rig.now);
        let checks = |action: &Action| {
            matches!(
                action,
                Action::Run {
                    act: Effect::Check { .. },
                    ..
                }
            )
        };
        let ended = actions.iter().any(checks);
        assert_eq!(
            (ended, actions.contains(&Action::HealthProbe)),
            (ends, !ends)
        );
    }
}

#[test]
fn sickness_longer_than_its_grace_and_no_shorter_one_fails_a_node() {
    let grace_ms = Rig::deadlines().health_grace.0;
    for (sick_ms, fails) in [(grace_ms, false), (grace_ms + 1, true)] {
        let mut rig = soaking();
        rig.sick.insert(new().digest);
        rig.pass(250);
        let since_ms = rig.host.memory.unhealthy_since_ms;
        rig.now.ms = since_ms.expect("the database is unhealthy") + sick_ms;
        rig.tell(Input::HealthProbe(rig.probe()));
        let step = rig.host.ledger.step();
        assert_eq!(step.is_none(), fails, "{sick_ms}");
    }
}

/// The node still keeps its slot until a peer sees it.
#[test]
fn who_serves_without_peers_is_back_with_its_clients_before_they_see_it() {
    let mut rig = Rig::new();
    (rig.serves_alone, rig.unseen) = (true, true);
    rig.intend(update());
    while !rig.entered().contains(&Step::Rejoining) {
        rig.pass(250);
    }
    assert!(rig.ready && !rig.host.ledger.drained);
    assert_eq!(rig.applied.answered, None);
    rig.unseen = false;
    let peers = Rejoin::Peers;
    assert_eq!(rig.finish(), Answer::Updated { rejoin: peers });
    assert_eq!(rig.acts.iter().filter(|act| **act == "undrain").count(), 1);
}
