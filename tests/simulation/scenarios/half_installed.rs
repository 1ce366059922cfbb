//! The new binary is installed, but the old process ignored the stop signal and is still running.
//! The node frees its slot, but still needs a rollback.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Step;

use super::{apply_as, run_until_step, three_nodes};

/// The node is healthy on its old binary, but must not count as rolled back. After its next crash,
/// the supervisor would start the new binary.
#[test]
fn node_with_new_binary_installed_is_not_rolled_back() {
    let mut world = three_nodes(1);
    run_until_step(&mut world, Step::Restarting);
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").clone();
    let restarting = progress::Status::Updating {
        step: Some(Step::Restarting),
    };
    let mut nodes = plan.nodes.iter();
    let restarting_node = nodes.find(|(_, node)| node.status == restarting);
    let (name, node_progress) = restarting_node.expect("a node is restarting");
    let old = node_progress
        .rollback_target
        .clone()
        .expect("the node has a rollback target");
    // The host reports the failure: the old binary is running, and the new one is installed.
    let node = state.nodes[name].clone();
    let mut database = node.database.clone();
    database.digest = Some(old.digest);
    database.version = Some(old.version);
    database.installed = plan.target_of(name).map(|target| target.digest);
    (database.healthy, database.drained) = (true, false);
    let failure = IntentResult::Failed {
        step: Step::Restarting,
        class: Class::LauncherActivationFailed,
        detail: "it ignores SIGTERM".to_owned(),
    };
    let failed = Command::Observe(Observation {
        node: name.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Finished {
            outcome: failure,
            used_restart_permit: true,
        },
        outlook: None,
    });
    assert_eq!(apply_as(&mut state, node.member, failed), Ok(()));
    assert!(
        state.nodes[name].slot.is_none(),
        "a healthy node frees its slot"
    );
    let plan = &state.plans[&plan.id];
    assert_eq!(plan.status, Status::RollingBack);
    let status = &plan.nodes[name].status;
    assert!(
        matches!(status, progress::Status::Failed { .. }),
        "{}: the old binary would never be restored",
        status.name()
    );
}
