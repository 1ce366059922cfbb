//! Takes the package from its installation to its removal, with the real Aegis under each process
//! manager. CI packages the test build for these tests.
//!
//! The steps are in `tests/lab/lifecycle.sh`.

use std::time::Duration;

use crate::host_setups::shutdown::{boot_with, reboot};
use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::harness::isolation;

const TEST_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn under_systemd() {
    run("package_lifecycle::under_systemd", Manager::Systemd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn under_pm2() {
    run("package_lifecycle::under_pm2", Manager::Pm2).await;
}

async fn run(test: &str, manager: Manager) {
    // Each lab needs its own network, because its addresses are fixed.
    if isolation::rerun(test, TEST_TIMEOUT, &[]).await.is_none() {
        return;
    }
    let machine = boot_with(manager, 2, None);
    machine.load("lifecycle.sh");
    machine.run("set_up_and_roll");
    reboot(&machine);
    machine.run("expect_serving $NEW");
    machine.run("roll_back; expect_serving $OLD");
    machine.run("purge_without_restart");
    reboot(&machine);
    machine.run("all_serve $OLD; check_records");
}
