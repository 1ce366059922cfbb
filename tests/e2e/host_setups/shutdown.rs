//! Stops the real Aegis outside a plan. An orderly stop must keep its secrets, and `status` must
//! report every loss.
//!
//! The scripts are in `tests/lab/shutdown.sh`. `ONLY=reboot,hung` selects cases by prefix.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::real_aegis::one_host::layout::{Layout, Manager};

/// Shorter than the 90 s after which systemd kills a unit that hangs.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Each line is a case: its name, and a script in which `REBOOT` is an orderly reboot.
const SYSTEMD: &str = "\
    reboots: REBOOT expect_secrets; each_node delete_secret first REBOOT expect_kept
    restart: restart_units; expect_kept
    crash-after-import: await_poll; restart_units; expect_kept; await_poll; crash 9090; expect_loss vault 9090
    stop: stop_and_start_later
    daemon-restart: restart_daemons
    no-daemon: each_node delete_secret first; daemons disable REBOOT within 60 all_up REBOOT enable_daemons; expect_kept
    other-value: daemons disable REBOOT set_other_value_before_import
    hung: kill -STOP $(pid_of 7001) REBOOT check_stop_delay; expect_loss vault 7001
    deletion-in-stop: delete_secret_during_stop 3 REBOOT expect_kept
    late-deletion: delete_secret_during_stop 18; daemons disable REBOOT within 60 all_up; set_secret third 7001; enable_daemons; expect_kept_or_reported
    full-at-shutdown: use_small_disk; fill_disk REBOOT free_disk; expect_loss vault 7001
    full-at-start: use_small_disk; daemons disable REBOOT fill_disk; enable_daemons || true; free_disk; expect_kept
    soak: change_secrets_in_soak REBOOT finish_interrupted_plan";

const PM2: &str = "\
    reboot: REBOOT expect_kept
    restart: restart_units; expect_kept
    pm2-restart: pm2_restart 7001; expect_loss vault 7001; write_key_in_memory; pm2_restart 9090; expect_loss key 9090
    crash: await_poll; crash 7001; expect_lost_names 7001; expect_loss vault 7001; write_key_in_memory; crash 9090; expect_loss key 9090
    scope: move_pm2_to_scope; each_node delete_secret first REBOOT expect_kept
    no-quorum: systemctl disable $DAEMON REBOOT import_without_quorum";

/// The database runs in the supervisor's unit only after the first reboot.
const SUPERVISOR: &str = "\
    reboots: REBOOT expect_kept; grep aegis-updates-database /proc/$(pid_of 7001)/cgroup; delete_secret first 7001 REBOOT expect_kept
    sealed: vault 7001 seal -X POST REBOOT expect_loss vault 7001
    forbidden: turn_off carry_secrets; systemctl disable $DAEMON REBOOT expect_no_export";

const WITHOUT_SET_UP: &str = "\
    default: REBOOT expect_kept; rejects_failed_search
    first-ok: systemctl disable $DAEMON REBOOT within 60 all_up; enable_daemons; expect_secrets_at_first_ok; expect_kept
    off: turn_off export_at_shutdown; systemctl disable $DAEMON REBOOT expect_no_export
    on-again: restore_default REBOOT expect_kept
    leave: leave_and_check";

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn secrets_survive_under_systemd() {
    let machine = boot(Manager::Systemd, 2);
    machine.run("set_up");
    run_cases(&machine, SYSTEMD);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn secrets_survive_under_pm2() {
    let machine = boot(Manager::Pm2, 2);
    machine.run("set_up");
    run_cases(&machine, PM2);
}

/// This needs a host of its own. A lab host keeps its boot ID, so an earlier case's crash would still count.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn restarts_without_secrets_raise_no_alarm_for_the_vault() {
    let machine = boot(Manager::Pm2, 2);
    machine.run("set_up");
    run_case(&machine, "restart_twice_and_crash_twice");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn secrets_survive_under_the_supervisor_with_a_login() {
    let machine = boot(Manager::Systemd, 1);
    machine.run("start_by_hand_with_login; set_up");
    run_cases(&machine, SUPERVISOR);
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_without_the_set_up_exports_unless_that_is_turned_off() {
    let machine = boot(Manager::Systemd, 1);
    machine.run("adopt_without_set_up");
    run_cases(&machine, WITHOUT_SET_UP);
}

/// The second node has no `--data-dir`.
fn boot(manager: Manager, nodes: usize) -> Layout {
    boot_with(manager, nodes, Some(9090))
}

/// Boots a host with a node on port 7001, and a second on 9090 unless `nodes` is 1.
pub fn boot_with(manager: Manager, nodes: usize, in_memory: Option<u16>) -> Layout {
    let machine = Layout::boot_with_operator(manager, in_memory);
    if nodes == 1 {
        machine.run("touch single-node");
    }
    machine.load("shutdown.sh");
    machine.run("shrink_layout");
    machine
}

fn run_cases(machine: &Layout, cases: &str) {
    let only = std::env::var("ONLY").unwrap_or_default();
    let mut failed = Vec::new();
    for case in cases.lines() {
        let (name, script) = case.trim().split_once(": ").unwrap();
        if !only.split(',').any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        if catch_unwind(AssertUnwindSafe(|| run_case(machine, script))).is_ok() {
            println!("case {name} passed");
        } else {
            println!("case {name} FAILED");
            failed.push(name);
            machine.run("recover_from_failure");
        }
    }
    assert!(failed.is_empty(), "failed cases: {}", failed.join(","));
}

fn run_case(machine: &Layout, script: &str) {
    for (index, part) in format!("begin_case; {script}").split("REBOOT").enumerate() {
        if index > 0 {
            reboot(machine);
        }
        machine.run(part);
    }
}

/// Unlike `Layout::reboot`, this leaves the order of the stops to systemd.
pub fn reboot(machine: &Layout) {
    power_off(machine);
    machine.host.power_on();
}

#[expect(
    clippy::disallowed_methods,
    reason = "polls real processes outside a runtime"
)]
pub fn power_off(machine: &Layout) {
    let namespace = machine.run("readlink /proc/1/ns/pid");
    let is_on_host = |process: &PathBuf| {
        fs::read_link(process.join("ns/pid")).is_ok_and(|it| it == Path::new(namespace.trim()))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path());
    let processes = Vec::from_iter(processes.filter(is_on_host));
    let began = Instant::now();
    machine.run("systemctl --no-block exit");
    while processes.iter().any(is_on_host) {
        assert!(began.elapsed() < SHUTDOWN_TIMEOUT, "the shutdown hangs");
        sleep(Duration::from_millis(100));
    }
    println!("the shutdown took {:.1?}", began.elapsed());
}
