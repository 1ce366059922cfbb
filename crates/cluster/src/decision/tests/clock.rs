//! Tests of update windows and of `explain` while the cluster's clock and the hosts' clocks differ.

use aegis_updates_model::plans::gates::Gate;

use super::fixture::{Fixture, NOW};
use crate::advice::attention::explain;
use crate::advice::wait::{Wait, WaitKind};
use crate::state_machine::commands::{Command, Tick};

const HOUR: u64 = 3_600_000;
const EARLIER: u64 = NOW - 3 * HOUR;
const RESET: u64 = HOUR;
const LATER: u64 = NOW + 3 * HOUR;

/// Returns a cluster whose plan's window is open by the cluster's clock.
fn inside_window(node_count: u64, clocks: &[u64]) -> Fixture {
    let mut fixture = Fixture::with_nodes(node_count);
    fixture.state.head.clock.wall_ms = NOW;
    fixture.plan().strategy.window = Some("wed 11:00-12:00".parse().unwrap());
    fixture.plan().strategy.allow_downtime = node_count == 1;
    fixture.set_clocks(clocks);
    fixture
}

fn find_wait(fixture: &Fixture, code: &str) -> Option<Wait> {
    let waits = explain(&fixture.state, &fixture.view);
    waits.into_iter().find(|wait| wait.code == code)
}

#[test]
fn window_opens_only_if_a_majority_has_reached_the_cluster_time() {
    let cases: [(u64, &[u64], bool, bool); 13] = [
        // The next entry corrects the cluster's clock, so there is nothing to report.
        (3, &[EARLIER; 3], false, false),
        (3, &[NOW - 10_001; 3], false, false),
        (3, &[NOW - 10_000; 3], true, false),
        (3, &[NOW, EARLIER, EARLIER], false, false),
        // The cluster does not follow clocks that have been reset.
        (3, &[RESET; 3], false, true),
        // Only the leader's clock is wrong.
        (3, &[EARLIER, NOW, NOW], true, false),
        (3, &[LATER, NOW, NOW], true, false),
        // Some clocks are unknown.
        (3, &[NOW, NOW], true, false),
        (3, &[NOW, EARLIER], false, true),
        (3, &[NOW], false, false),
        (1, &[EARLIER], false, false),
        (1, &[RESET], false, true),
        (1, &[NOW], true, false),
    ];
    for (node_count, clocks, opens, is_reported) in cases {
        let fixture = inside_window(node_count, clocks);
        assert_eq!(fixture.next_granted_node().is_some(), opens, "{clocks:?}");
        let wait = find_wait(&fixture, "clock_ahead");
        assert_eq!(wait.is_some(), is_reported, "{clocks:?}");
    }
}

#[test]
fn clock_ahead_names_the_hosts_and_its_end() {
    let wait = find_wait(&inside_window(3, &[NOW, EARLIER]), "clock_ahead").unwrap();
    assert!(wait.detail.contains("3 h ahead of the time on n2,"));
    assert_eq!(wait.kind, WaitKind::NeedsPerson);
    assert_eq!(wait.left_ms, Some(3 * HOUR));
}

#[test]
fn clock_ahead_blocks_only_plans_that_wait_for_a_window() {
    let mut fixture = inside_window(3, &[EARLIER; 3]);
    fixture.plan().overridden.insert(Gate::Window);
    assert!(fixture.next_granted_node().is_some());
    let mut fixture = inside_window(3, &[EARLIER; 3]);
    fixture.plan().strategy.window = None;
    assert!(fixture.next_granted_node().is_some());
}

#[test]
fn opening_time_is_not_forecast_by_a_wrong_clock() {
    let mut fixture = inside_window(3, &[EARLIER; 3]);
    fixture.plan().strategy.window = Some("wed 12:00-13:00".parse().unwrap());
    assert_eq!(fixture.waits().len(), 1);
    let wait = find_wait(&fixture, "gate_window").unwrap();
    assert!(wait.detail.contains("3 h ahead"), "{}", wait.detail);
}

#[test]
fn cluster_formed_behind_follows_its_hosts_at_the_next_entry() {
    let mut fixture = inside_window(3, &[NOW; 3]);
    fixture.state.head.clock.wall_ms = EARLIER;
    fixture.plan().strategy.window = Some("wed 08:00-09:00".parse().unwrap());
    assert!(find_wait(&fixture, "clock_ahead").is_none());
    let grant = fixture.decide().proposal.unwrap();
    assert!(fixture.try_commit(grant).is_err());
    assert_eq!(fixture.state.head.clock.wall_ms, NOW);
    assert!(find_wait(&fixture, "gate_window").is_some());
}

#[test]
fn jump_that_the_next_entry_undoes_is_not_reported() {
    let mut fixture = inside_window(3, &[EARLIER; 3]);
    fixture.state.head.clock.wall_ms = EARLIER;
    fixture.commit(Command::Tick(Tick::after(0)));
    assert!(find_wait(&fixture, "gate_window").is_some());
    assert!(find_wait(&fixture, "clock_ahead").is_none());
}
