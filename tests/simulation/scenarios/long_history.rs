//! The cluster state keeps every plan ever created. Applying an entry must not scan or rewrite the
//! finished ones.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, Tick};
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{apply_as_leader, form_cluster, run_until_step};

const FINISHED_PLAN_COUNT: u64 = 100_000;

#[test]
fn apply_does_not_scan_finished_plans() {
    let mut world = form_cluster(1, fixed_config(3));
    run_until_step(&mut world, Step::Draining);
    let mut state = world.oracle.state.clone();
    let active = state.active_plan().expect("a plan is active").clone();
    let mut finished = active.clone();
    finished.status = Status::Completed;
    for number in 1..=FINISHED_PLAN_COUNT {
        finished.id = PlanId(active.id.0 + number);
        state.plans.insert(finished.clone());
    }
    // Discard the changes so far, so that only those of the next entry are counted.
    persistence::take_changed_rows(&mut state).expect("rows can be written");
    let tick = Command::Tick(Tick { previous_ms: 1 });
    assert_eq!(apply_as_leader(&mut state, tick), Ok(()));
    let scanned: Vec<PlanId> = state.plans.open().map(|plan| plan.id).collect();
    assert_eq!(scanned, [active.id]);
    let written = persistence::take_changed_rows(&mut state).expect("rows can be written");
    assert!(written.len() < 10, "{} rows written", written.len());
}
