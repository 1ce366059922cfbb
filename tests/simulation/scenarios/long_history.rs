//! The cluster state keeps every plan ever created. Applying an entry must not scan or rewrite the
//! finished ones.

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_core::state_machine::commands::{Command, Tick};
use aegis_updates_core::state_machine::image;
use aegis_updates_testbed::simulation::setting::plain;

use super::{begun, by_the_leader, until_in};

const FINISHED: u64 = 100_000;

#[test]
fn an_entry_looks_at_no_finished_plan() {
    let mut world = begun(1, plain(3));
    until_in(&mut world, Step::Draining);
    let mut state = world.oracle.state.clone();
    let live = state.live_plan().expect("a plan is active").clone();
    let mut old = live.clone();
    old.status = Status::Completed;
    for number in 1..=FINISHED {
        old.id = PlanId(live.id.0 + number);
        state.plans.insert(old.clone());
    }
    image::changed(&mut state).expect("rows can be written");
    let tick = Command::Tick(Tick { previous_ms: 1 });
    assert_eq!(by_the_leader(&mut state, tick), Ok(()));
    let looked_at: Vec<PlanId> = state.plans.open().map(|plan| plan.id).collect();
    assert_eq!(looked_at, [live.id]);
    let written = image::changed(&mut state).expect("rows can be written");
    assert!(written.len() < 10, "{} rows written", written.len());
}
