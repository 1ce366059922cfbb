//! Tests of update windows with the forecasts that hosts report.

use std::sync::Arc;

use aegis_updates_model::fleet::view::{Liveness, Remarks};
use aegis_updates_model::plans::gates::Gate;

use super::fixture::{Fixture, NOW};
use crate::decision::gates;

/// Returns a cluster whose window has 200 seconds left. Apart from its restart, a node needs 42.
fn closing_window() -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    fixture.state.head.clock.wall_ms = NOW;
    fixture.plan().strategy.window = Some("wed 11:00-11:10".parse().unwrap());
    fixture
}

fn remarks(fixture: &mut Fixture, number: u64) -> &mut Remarks {
    let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness else {
        panic!("the host should have a recent sample");
    };
    &mut Arc::make_mut(sample).remarks
}

/// Returns why the window blocks `n2`, or nothing.
fn blockage(fixture: &mut Fixture) -> String {
    let plan = fixture.plan().clone();
    let node = fixture.node(2).clone();
    let blocked = gates::for_update(&fixture.state, &fixture.view, &plan, &node);
    let of_window = blocked.into_iter().filter(|it| it.gate == Gate::Window);
    of_window.map(|it| it.detail).collect()
}

#[test]
fn node_starts_only_if_its_forecast_fits() {
    let mut fixture = closing_window();
    remarks(&mut fixture, 2).restart_ms = Some(158_000);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    remarks(&mut fixture, 2).restart_ms = Some(158_001);
    assert_eq!(fixture.waits(), ["gate_window"]);
    assert!(blockage(&mut fixture).contains("closes in 3 min 20 s"));
    remarks(&mut fixture, 2).restart_ms = Some(600_000);
    assert!(blockage(&mut fixture).ends_with("is too short for that"));
    fixture.plan().overridden.insert(Gate::Window);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
}

#[test]
fn closed_window_is_reported_as_too_short_for_any_remaining_node() {
    let mut fixture = closing_window();
    fixture.plan().strategy.window = Some("sat 02:00-02:10".parse().unwrap());
    remarks(&mut fixture, 3).restart_ms = Some(558_000);
    assert!(blockage(&mut fixture).contains("opens in"));
    remarks(&mut fixture, 3).restart_ms = Some(558_001);
    let why = blockage(&mut fixture);
    assert!(
        why.starts_with("the update of n3") && why.ends_with("is too short for that"),
        "{why}"
    );
}

#[test]
fn sample_from_during_the_rehearsal_is_no_forecast() {
    let mut fixture = closing_window();
    remarks(&mut fixture, 2).rehearsing = true;
    assert_eq!(fixture.waits(), ["gate_window"]);
}

#[test]
fn hard_fork_needs_time_for_its_slowest_node() {
    let mut fixture = closing_window();
    remarks(&mut fixture, 3).restart_ms = Some(300_000);
    assert_eq!(blockage(&mut fixture), "");
    fixture.plan().strategy.hard_fork = true;
    assert!(blockage(&mut fixture).starts_with("the update of n3"));
}
