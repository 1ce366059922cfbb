//! Runs the patch script of `docs/guides/reboot.md` over SSH, against three hosts that replicate SQL.
//!
//! The scripts are in `tests/lab/patching.sh` and `tests/lab/patch_controller.sh`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use tempfile::TempDir;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::alarms::cluster::hosts::Hosts;
use crate::rounds::alarms::cluster::script::Settings;

const CONTROLLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/patch_controller.sh");
const HOST: Settings = Settings {
    clock_lag_seconds: 0,
    binds_nonlocal: false,
    resolves_ipv6: false,
    has_secret: true,
};
/// The lines that an operator sees when the script has ended.
const SCREEN_LINES: usize = 24;

/// Each client runs on its node's host and stops just before the database, so no secret may be lost.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn patch_script_ends_with_ok_if_sql_writes_are_stopped() {
    let lab = Lab::boot();
    lab.hosts
        .run("start_client store_secret; within 20 test -s stored");
    let run = lab.patch();
    lab.hosts
        .run("stop_client store_secret; has_stored_secrets");
    assert!(run.has_succeeded, "the script failed");
    assert_eq!(run.rebooted, [1, 2, 3]);
    lab.hosts.run("expect_ok; has_no_alarm");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn patch_script_stops_at_the_first_gap_if_sql_writes_go_on() {
    let lab = Lab::boot();
    let writer = lab.hosts.get(2);
    writer.run("start_client store_order");
    let run = lab.patch();
    assert!(!run.has_succeeded, "the script ignored the missed writes");
    assert_eq!(run.rebooted, [1]);
    writer.run("stop_client store_order; reports_gap_of_first_node");
    let screen = Vec::from_iter(run.output.lines().rev().take(SCREEN_LINES)).join("\n");
    assert!(
        screen.contains("db1") && screen.contains("replicated"),
        "the script's last lines do not name the gap"
    );
}

struct Lab {
    hosts: Hosts,
    /// The controller's files.
    directory: TempDir,
}

struct Run {
    has_succeeded: bool,
    /// The hosts' numbers, in the order of their reboots.
    rebooted: Vec<u16>,
    output: String,
}

impl Lab {
    fn boot() -> Self {
        let lab = Self {
            hosts: Hosts::form(Manager::Systemd, &[HOST; 3]),
            directory: TempDir::new().unwrap(),
        };
        assert!(lab.controller("prepare").status().unwrap().success());
        let key = lab.directory.path().join("id.pub");
        lab.hosts.each(|machine| {
            machine.host.copy(&key, "/run/controller.pub");
            machine.load("patching.sh");
            machine.run("allow_controller");
        });
        lab
    }

    fn controller(&self, action: &str) -> Command {
        let mut bash = Command::new("bash");
        bash.arg(CONTROLLER).arg(self.directory.path()).arg(action);
        bash
    }

    /// Runs the script. A lab host only shuts down when it is told to reboot, so this boots it again.
    #[expect(
        clippy::disallowed_methods,
        reason = "polls real processes outside a runtime"
    )]
    fn patch(&self) -> Run {
        let log = self.directory.path().join("output");
        let mut init_processes = self.hosts.each(|machine| machine.host.init_process());
        let mut command = self.controller("run");
        let mut script = command.stdout(File::create(&log).unwrap()).spawn().unwrap();
        let mut rebooted = Vec::new();
        while script.try_wait().unwrap().is_none() {
            for (number, init) in (1..).zip(&mut init_processes) {
                if !Path::new(&format!("/proc/{init}")).exists() {
                    let host = &self.hosts.get(number).host;
                    host.power_on();
                    *init = host.init_process();
                    rebooted.push(number);
                }
            }
            sleep(Duration::from_millis(200));
        }
        let output = fs::read_to_string(log).unwrap();
        println!("{output}");
        Run {
            has_succeeded: script.wait().unwrap().success(),
            rebooted,
            output,
        }
    }
}
