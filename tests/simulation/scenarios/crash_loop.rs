//! A release that keeps exiting fails within seconds, however long its deadlines are and however
//! soon the process manager restarts it.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::{add_release, fixed_config};
use aegis_updates_testbed::simulation::world::host::Behaviour;

use super::{assert_plan_ends, diagnostics, form_cluster, run_until_step};

#[test]
fn release_that_keeps_exiting_fails_long_before_its_deadlines() {
    // The second release passes verification, and exits before it has caught up.
    for behaviour in [
        Behaviour::CrashesAtStart,
        Behaviour::DiesAfter { ms: 1_500 },
    ] {
        for delay_ms in [None, Some(100), Some(2_000), Some(600_000)] {
            let mut config = fixed_config(3);
            add_release(&mut config.catalog, "1.1.0", behaviour, [].into());
            config.releases.truncate(1);
            config.replicates = true;
            config.restart_delay_ms = delay_ms;
            config.strategy.on_node_failure = OnNodeFailure::RollbackAll;
            config.strategy.deadlines.verify = Millis(60_000);
            config.strategy.deadlines.rejoin = Millis(60_000);
            let mut world = form_cluster(1, config);
            run_until_step(&mut world, Step::Verifying);
            let is_quarantined =
                world.run_until(15_000, |it| !it.oracle.state.quarantine.is_empty());
            assert!(
                is_quarantined,
                "{behaviour:?}, {delay_ms:?}\n{}",
                diagnostics(&world)
            );
            assert_plan_ends(&mut world, &Status::RolledBack);
        }
    }
}

#[test]
fn slow_process_manager_does_not_stall_the_rollback() {
    for restart_delay_ms in [None, Some(2_000), Some(600_000)] {
        let mut config = fixed_config(3);
        let behaviour = Behaviour::CrashesAtStart;
        add_release(&mut config.catalog, "1.1.0", behaviour, [].into());
        config.releases.truncate(1);
        config.restart_delay_ms = restart_delay_ms;
        config.strategy.on_node_failure = OnNodeFailure::RollbackAll;
        let mut world = form_cluster(1, config);
        for member in &mut world.members {
            member.host.manager_delay_ms = 1_500;
        }
        assert_plan_ends(&mut world, &Status::RolledBack);
    }
}
