//! A host reboots after swapping the binary and before starting it. At boot, a process manager
//! would normally start whichever binary is installed.
//!
//! The test runs on a simulated cluster (`World`), and power-cycles the first host that installs
//! the new binary.

use aegis_updates_model::plans::plan::Status;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_TIMEOUT_MS, assert_plan_ends, diagnostics, form_cluster};

/// The new binary must not start at boot in two cases. In a hard fork, it would run beside the old
/// release. With a data-directory copy, it would change data that has not been copied yet.
#[test]
fn reboot_does_not_start_new_binary_early() {
    for hard_fork in [true, false] {
        let mut config = fixed_config(3);
        config.strategy.hard_fork = hard_fork;
        config.releases[0].back_up_data = !hard_fork;
        let new_digest = config.releases[0].sha256;
        let mut world = form_cluster(1, config);
        let find_swapped_member = |world: &World| {
            let mut members = world.members.iter();
            members
                .find(|member| member.host.model.installed == new_digest)
                .map(|member| member.id)
        };
        assert!(world.run_until(PLAN_TIMEOUT_MS, |world| {
            find_swapped_member(world).is_some()
        }));
        let id = find_swapped_member(&world).unwrap();
        world.power_off(id, world.now + 1);
        assert!(world.run_until(PLAN_TIMEOUT_MS, |world| world.member(id).has_power()));
        assert!(
            world.member(id).host.model.running.is_none(),
            "{}",
            diagnostics(&world)
        );
        assert_plan_ends(&mut world, &Status::Completed);
    }
}
