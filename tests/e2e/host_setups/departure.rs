//! What remains on a host between plans, and after the package is removed (R21). `rounds::habits`
//! covers the ordinary departures. The scripts are in `tests/lab/departure.sh`.

use crate::real_aegis::one_host::layout::{Layout, Manager};

fn boot(manager: Manager) -> Layout {
    let machine = Layout::boot_with_operator(manager, None);
    machine.load("departure.sh");
    machine
}

/// The removal waits for the restart. If the daemon is gone, it prints steps that start the node.
fn remove_during_restarts(manager: Manager) {
    let machine = boot(manager);
    machine.run("remove_during_restart");
    machine.run("remove_after_interrupted_restart");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn saved_list_is_restored_before_a_partial_roll_returns() {
    boot(Manager::Pm2).run("stop_daemons_right_after_partial_roll");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn links_become_copies_when_the_daemons_return() {
    let machine = boot(Manager::Pm2);
    machine.run("roll_and_roll_back");
    for departure in ["remove_package", "leave", "purge_package"] {
        machine.run(&format!("return_after {departure}"));
    }
    machine.run("roll_all; all_serve $NEW; check_records");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn removal_during_a_restart_keeps_a_pm2_node_serving() {
    remove_during_restarts(Manager::Pm2);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn removal_during_a_restart_keeps_a_unit_serving() {
    remove_during_restarts(Manager::Systemd);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn rollback_returns_the_nodes_that_drifted_to_the_release() {
    boot(Manager::Pm2).run("roll_back_after_restart_in_soak");
}
