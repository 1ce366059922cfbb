//! Tests releases that change the data format. The data is copied while the database is down, and a
//! host never discards client writes automatically.

use super::rig::{Rig, new, old};
use crate::base::ids::PlanId;
use crate::fleet::intent::Goal;
use crate::fleet::observation::Answer;
use crate::host_machine::{Failure, FailureKind, With};

fn update() -> Goal {
    Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: true,
        returns: false,
        irreversible: false,
    }
}

#[test]
fn they_are_copied_between_stop_and_start() {
    let mut rig = Rig::new();
    rig.intend(update());
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    assert_eq!(rig.data_of, [old().digest]);
    rig.assert_clean();
}

/// A rollback after a finished update must not start the old binary with arguments that it does not
/// support.
#[test]
fn what_ran_before_starts_as_it_ran_then() {
    for returns in [false, true] {
        let mut rig = Rig::new();
        rig.intend(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            returns,
            irreversible: false,
        });
        assert!(matches!(rig.finish(), Answer::Updated { .. }));
        let plan = PlanId(1);
        let expected = if returns {
            With::Before { plan: Some(plan) }
        } else {
            With::Configured { plan }
        };
        assert_eq!(rig.with, Some(expected));
    }
}

#[test]
fn alone_a_host_goes_back_only_where_no_client_wrote() {
    for has_served in [false, true] {
        let mut rig = Rig::new();
        rig.intend(update());
        if has_served {
            assert!(matches!(rig.finish(), Answer::Updated { .. }));
        } else {
            while !rig.acts.contains(&"start") {
                rig.hold("start");
                rig.pass(250);
            }
        }
        rig.sick.insert(new().digest);
        rig.release();
        rig.contact = false;
        rig.running = rig.running.filter(|_| !has_served);
        rig.pass(300_000);
        let expected = if has_served { new() } else { old() };
        assert_eq!(rig.running, Some(expected.digest), "{has_served}");
    }
}

/// The cluster can start an automatic rollback without knowing that the node has served clients.
#[test]
fn only_a_person_has_a_host_give_up_what_clients_wrote() {
    for (has_served, keeps_writes) in [(true, true), (true, false), (false, true)] {
        let mut rig = Rig::new();
        rig.sick.extend((!has_served).then(|| new().digest));
        rig.intend(update());
        rig.finish();
        rig.intend(Goal::Rollback {
            target: old(),
            marked: false,
            keeps_writes,
        });
        let stays = has_served && keeps_writes;
        assert_eq!(matches!(rig.finish(), Answer::Failed { .. }), stays);
        assert_eq!(rig.running == Some(new().digest), stays);
        rig.assert_clean();
    }
}

#[test]
fn alone_a_host_never_goes_back_from_what_is_irreversible() {
    for (irreversible, installed) in [(false, old()), (true, old()), (true, new())] {
        let mut rig = Rig::new();
        rig.installed = installed.digest;
        rig.sick.insert(new().digest);
        rig.intend(Goal::Update {
            target: new(),
            rollback_target: old(),
            back_up_data: false,
            returns: false,
            irreversible,
        });
        assert!(matches!(rig.finish(), Answer::Failed { .. }));
        rig.contact = false;
        rig.pass(300_000);
        assert_eq!(rig.installed == new().digest, irreversible);
        assert_eq!(
            rig.host.ledger.startable().contains(&old().digest),
            !irreversible
        );
        // As a last resort, an operator installs the old binary manually.
        (rig.installed, rig.running) = (old().digest, Some(old().digest));
        rig.pass(300_000);
        assert_eq!(rig.host.ledger.good, Some(old()));
    }
}

fn ignores_its_stop(rig: &mut Rig) {
    let failure = Failure::new(FailureKind::TimedOut, "it ignores SIGTERM");
    rig.failures.push(("stop", failure));
    assert!(matches!(rig.finish(), Answer::Failed { .. }));
    rig.applied.live = false;
    rig.pass(60_000);
}

#[test]
fn a_way_back_that_failed_at_its_stop_is_not_taken_after_a_later_crash() {
    for contact in [true, false] {
        let mut rig = Rig::new();
        rig.intend(update());
        rig.finish();
        rig.intend(Goal::Rollback {
            target: old(),
            marked: false,
            keeps_writes: false,
        });
        ignores_its_stop(&mut rig);
        assert!(rig.ready && rig.installed == old().digest);
        (rig.running, rig.contact) = (None, contact);
        rig.pass(300_000);
        assert_eq!(rig.running, None, "{contact}");
    }
}

#[test]
fn no_copy_is_made_in_the_name_of_the_release_itself() {
    for (had_the_data, copies) in [(new(), vec![]), (old(), vec![old().digest])] {
        let mut rig = Rig::new();
        (rig.running, rig.installed) = (None, had_the_data.digest);
        rig.intend(Goal::Update {
            target: new(),
            rollback_target: new(),
            back_up_data: true,
            returns: false,
            irreversible: false,
        });
        rig.finish();
        assert_eq!((rig.starts, rig.data_of), (1, copies));
    }
}

#[test]
fn an_old_program_that_ignored_its_stop_is_no_way_back_from_what_is_irreversible() {
    let mut rig = Rig::new();
    rig.intend(Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: false,
        returns: false,
        irreversible: true,
    });
    ignores_its_stop(&mut rig);
    rig.sick.insert(new().digest);
    (rig.running, rig.contact) = (Some(new().digest), false);
    rig.pass(300_000);
    assert_eq!(rig.installed, new().digest);
}
