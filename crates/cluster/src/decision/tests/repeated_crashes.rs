//! Tests that `explain` begins with the crashes of a database, and with the command that ends them.

use aegis_updates_model::data::COPY_KEPT_MS;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;

use super::data_advice::{
    PAUSED, cluster, commands, fail, first_granted, rollback, sample, set_running,
};
use super::fixture::{Fixture, NOW, name};
use crate::advice::attention::{explain, start_warnings};
use crate::advice::wait::{Wait, WaitKind};

/// Returns three healthy nodes that `p-1` has updated to 1.1.0, with these numbers of recent crashes.
fn updated(status: Status, crashes: [u32; 3]) -> Fixture {
    let ended_wall_ms = status.is_final().then_some(NOW - 60_000);
    let mut fixture = cluster(3, status);
    fixture.plan().ended_wall_ms = ended_wall_ms;
    fixture.mark_updated([1, 2, 3]);
    for (number, count) in (1..).zip(crashes) {
        set_running(&mut fixture, number, "new");
        sample(&mut fixture, number).remarks.recent_crashes = count;
    }
    fixture
}

fn first_wait(fixture: &Fixture) -> Wait {
    explain(&fixture.state, &fixture.view).remove(0)
}

fn is_reported(fixture: &Fixture) -> bool {
    let waits = explain(&fixture.state, &fixture.view);
    waits.iter().any(|it| it.code == "repeated_crashes")
}

#[test]
fn second_crash_of_a_healthy_database_needs_an_operator() {
    assert!(!is_reported(&updated(Status::Completed, [1, 1, 1])));
    let wait = first_wait(&updated(Status::Completed, [1, 2, 0]));
    assert_eq!(wait.kind, WaitKind::NeedsPerson);
    assert_eq!(
        wait.detail,
        "n2 has crashed twice on 1.1.0 in the last hour"
    );
    assert_eq!(
        commands(&wait),
        ["rollback p-1", "node logs n2", "roll VERSION"]
    );
}

#[test]
fn crashes_of_every_node_are_one_item_that_precedes_their_losses() {
    let mut fixture = updated(Status::Completed, [2, 3, 2]);
    for number in 1..=3 {
        fixture.node(number).losses = vec![LostData::new("vault", None, LossCause::Restart)];
    }
    let waits = explain(&fixture.state, &fixture.view);
    assert_eq!(
        waits[0].detail,
        "n1, n2, n3 have crashed a total of 7 times on 1.1.0 in the last hour"
    );
    assert!((1..=3).all(|number| waits[0].is_about(&name(number))));
    assert_eq!(commands(&waits[0])[..2], ["rollback p-1", "node logs n1"]);
    assert_eq!(waits[1].code, "data_lost");
}

#[test]
fn crashes_do_not_block_the_suggested_rollback() {
    let mut fixture = updated(Status::Completed, [2, 2, 2]);
    assert_eq!(
        start_warnings(&fixture.state, &fixture.view, false),
        [""; 0]
    );
    fixture.commit(rollback());
    assert!(first_granted(&mut fixture).is_some());
    assert!(!is_reported(&fixture));
}

#[test]
fn log_comes_first_if_no_rollback_applies() {
    let mut old_release = updated(Status::Completed, [0, 2, 0]);
    old_release.plan().ended_wall_ms = Some(NOW - COPY_KEPT_MS);
    let mut irreversible = updated(Status::Completed, [0, 2, 0]);
    irreversible.plan().past_point_of_no_return = true;
    let mut previous_binary = updated(Status::Completed, [0, 2, 0]);
    set_running(&mut previous_binary, 2, "old");
    for fixture in [old_release, irreversible, previous_binary] {
        let wait = first_wait(&fixture);
        assert_eq!(commands(&wait)[0], "node logs n2");
        assert!(wait.help.iter().all(|help| !help.rolls_back), "{wait:#?}");
    }
}

#[test]
fn crashes_in_a_plan_are_reported_unless_it_will_restart_the_node() {
    for status in [Status::InProgress, PAUSED] {
        let wait = first_wait(&updated(status, [0, 2, 0]));
        assert_eq!(commands(&wait), ["rollback p-1", "node logs n2"]);
    }
    let mut awaiting_update = updated(Status::InProgress, [0, 2, 0]);
    awaiting_update.progress(2).status = progress::Status::Staged;
    assert!(!is_reported(&awaiting_update));
    let mut rolling_back = updated(Status::InProgress, [0, 2, 0]);
    rolling_back.begin_rollback();
    assert!(!is_reported(&rolling_back));
}

#[test]
fn node_that_is_not_rolled_back_is_reported_once() {
    let mut fixture = updated(Status::Failed, [0, 0, 0]);
    fail(&mut fixture, 2, "new");
    fixture.set_unhealthy(2, 60_000);
    sample(&mut fixture, 2).remarks.recent_crashes = 3;
    assert_eq!(first_wait(&fixture).code, "not_rolled_back");
    assert!(!is_reported(&fixture));
}
