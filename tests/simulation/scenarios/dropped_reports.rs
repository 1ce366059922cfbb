//! A host that cannot report for a long time drops its progress reports and keeps only its result.
//! The cluster must accept that result even though it has seen no other report for that generation.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::progress::Status;

use super::{PLAN_TIMEOUT_MS, apply_as, diagnostics, three_nodes};

#[test]
fn result_without_progress_reports_is_accepted() {
    let mut world = three_nodes(1);
    let plan_started = world.run_until(PLAN_TIMEOUT_MS, |world| {
        world.oracle.state.active_plan().is_some()
    });
    assert!(plan_started, "{}", diagnostics(&world));
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").clone();
    let (name, progress) = plan.nodes.iter().next().expect("the plan has nodes");
    assert_eq!(progress.status, Status::Pending);
    let node = &state.nodes[name];
    let target = plan.target_of(name).expect("an update has a target");
    let mut database = node.database.clone();
    (database.digest, database.version) = (Some(target.digest), Some(target.version));
    let report = Report::Finished {
        outcome: IntentResult::AlreadyOnTarget,
        used_restart_permit: false,
    };
    let observation = Observation {
        node: name.clone(),
        generation: node.generation,
        // The gap in the sequence stands for the dropped reports.
        sequence: node.sequence + 70,
        database,
        report,
        outlook: None,
    };
    let member = node.member;
    assert_eq!(
        apply_as(&mut state, member, Command::Observe(observation)),
        Ok(())
    );
    let status = &state.plans[&plan.id].nodes[name].status;
    assert_eq!(*status, Status::Updated);
}
