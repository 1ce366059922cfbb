//! Tests the rollback of a completed plan while one of its databases is down. That creates a second
//! plan, which must include the node that is down.
//!
//! The test applies commands to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, RollBackPlan};
use aegis_updates_model::fleet::observation::{Notice, Observation, Report};
use aegis_updates_model::plans::plan::Status;

use super::{apply_as, apply_as_leader, assert_plan_ends, three_nodes};

/// A node whose database is down reports no running binary. If the rollback left it out for that
/// reason, it would end `Completed` with mixed versions.
#[test]
fn rollback_includes_node_whose_database_is_down() {
    for installed_is_known in [true, false] {
        let mut world = three_nodes(1);
        assert_plan_ends(&mut world, &Status::Completed);
        let mut state = world.oracle.state.clone();
        let plan = *state.plans.keys().next().expect("there was a plan");
        let (name, node) = state.nodes.iter().next().expect("there are nodes");
        let (name, node) = (name.clone(), node.clone());
        let mut database = node.database.clone();
        (database.digest, database.version, database.healthy) = (None, None, false);
        if !installed_is_known {
            database.installed = None;
        }
        let down_report = Command::Observe(Observation {
            node: name.clone(),
            generation: node.generation,
            sequence: node.sequence + 1,
            database,
            report: Report::Noticed(Notice::Changed),
            outlook: None,
        });
        assert_eq!(apply_as(&mut state, node.member, down_report), Ok(()));
        let rollback = Command::RollBackPlan(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        });
        assert_eq!(apply_as_leader(&mut state, rollback), Ok(()));
        let rollback = state.active_plan().expect("the rollback plan is active");
        assert!(rollback.nodes.contains_key(&name), "{name} was left out");
        assert_eq!(rollback.nodes.len(), 3);
    }
}
