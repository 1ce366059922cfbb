//! A release that fails on one node. With `OnNodeFailure::RollbackAll`, that node and the nodes
//! updated before it are rolled back.
//!
//! The test runs on a simulated cluster (`World`), once for each way in which the release can fail.

use std::collections::BTreeMap;

use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::{add_release, fixed_config};
use aegis_updates_testbed::simulation::world::host::Behaviour;

use super::{assert_plan_ends, diagnostics, form_cluster};

#[test]
fn rollback_all_restores_failed_and_updated_nodes() {
    for bad_behaviour in [
        Behaviour::NeverHealthy,
        Behaviour::CrashesAtStart,
        Behaviour::WrongVersion,
        Behaviour::DiesAfter { ms: 1_500 },
    ] {
        let mut config = fixed_config(3);
        // Member 1 is the leader and goes last, so member 3 (index 2) is updated second.
        add_release(
            &mut config.catalog,
            "1.1.0",
            Behaviour::Good,
            BTreeMap::from([(2, bad_behaviour)]),
        );
        config.strategy.on_node_failure = OnNodeFailure::RollbackAll;
        config.releases.truncate(1);
        let mut world = form_cluster(3, config);
        assert_plan_ends(&mut world, &Status::RolledBack);
        for member in &world.members {
            assert_eq!(
                member.host.model.installed,
                world.config.initial_binary,
                "{bad_behaviour:?}\n{}",
                diagnostics(&world)
            );
        }
        let start_counts = world
            .members
            .iter()
            .map(|member| member.host.start_count)
            .collect::<Vec<_>>();
        // Each count includes the database's initial start.
        assert_eq!(
            (start_counts[0], start_counts[1]),
            (1, 3),
            "{bad_behaviour:?}: n1 must be untouched, and n2 updated and rolled back\n{}",
            diagnostics(&world)
        );
    }
}
