//! Cuts the power at each step of the move to private binaries and of the shared file's replacement.
//! No node may come back on a binary older than the one that its clients wrote to, and the shared
//! file must be whole. The scripts are in `tests/lab/relocation.sh`.
//!
//! The host runs the test build, which has fail points, on an XFS disk that loses unsynced writes.
//! The test syncs Aegis's data before the cut. That also commits earlier renames, so it can detect
//! a missing sync of a file, but not of a directory.

use super::one_host::layout::{Layout, Manager};

/// `step` is a fail point, `swapped` or `serving`.
fn cut_power_at(step: &str, manager: Manager) {
    let machine = Layout::boot_with_operator(manager, None);
    machine.load("relocation.sh");
    let host = &machine.host;
    // A packaged binary has no fail points.
    let binary = env!("CARGO_BIN_EXE_aegis-updates");
    host.copy(binary.as_ref(), "/usr/bin/aegis-updates");
    machine.run("shut_down");
    host.reboot_on_own_disk();
    machine.run(&format!("all_serve $OLD; roll_until {step}"));
    host.cut_power();
    host.power_on();
    machine.run("recover");
}

macro_rules! power_cuts {
    ($($name:ident: $step:literal,)*) => {$(
        mod $name {
            #[test]
            #[ignore = "needs the package and root: cargo xtask lab setups"]
            fn host_setups_power_cut_under_pm2() {
                super::cut_power_at($step, super::Manager::Pm2);
            }

            #[test]
            #[ignore = "needs the package and root: cargo xtask lab setups"]
            fn host_setups_power_cut_under_systemd() {
                super::cut_power_at($step, super::Manager::Systemd);
            }
        }
    )*};
}

power_cuts! {
    move_copied: "move.copied",
    move_saved: "move.saved",
    swapped: "swapped",
    serving: "serving",
    shared_written: "shared.written",
    shared_synced: "shared.synced",
    shared_renamed: "shared.renamed",
}
