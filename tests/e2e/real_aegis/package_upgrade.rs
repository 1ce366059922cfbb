//! Upgrades the package on one machine with three nodes, which the previous release set up and
//! rolled. The machine then rolls back with that release's copies, rolls again, and is started from
//! the operator's own files. The scripts are in `tests/lab/package_upgrade.sh`.

use super::one_host::layout::{Layout, Manager};

fn rolled_by_previous_release(manager: Manager) -> Layout {
    let package = std::env::var("PREVIOUS_PACKAGE").expect("run `cargo xtask lab upgrade`");
    let machine = Layout::boot_with_operator(manager, None);
    machine.load("package_upgrade.sh");
    machine.host.copy(package.as_ref(), "/var/tmp/previous.deb");
    machine.run("roll_with_previous_package");
    machine
}

fn upgrade_and_use(machine: &Layout) {
    machine.run("upgrade_package");
    machine.run("roll_back_and_forward");
    machine.reboot();
    machine.run("expect_version $NEW");
}

#[test]
#[ignore = "needs two packages and root: cargo xtask lab upgrade"]
fn unedited_ecosystem_file_starts_the_rolled_version() {
    upgrade_and_use(&rolled_by_previous_release(Manager::Pm2));
}

#[test]
#[ignore = "needs two packages and root: cargo xtask lab upgrade"]
fn edited_ecosystem_file_keeps_working() {
    let machine = rolled_by_previous_release(Manager::Pm2);
    machine.run("edit_ecosystem_file");
    upgrade_and_use(&machine);
}

#[test]
#[ignore = "needs two packages and root: cargo xtask lab upgrade"]
fn units_start_the_rolled_version() {
    upgrade_and_use(&rolled_by_previous_release(Manager::Systemd));
}
