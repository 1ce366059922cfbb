//! Cuts the power at each step of the first node's update and rollback, on a host where PM2 runs two
//! nodes from one file. The operator then starts the ecosystem file before the daemons run, and a
//! client writes. No acknowledged document may be lost (R15).
//!
//! The scripts are in `tests/lab/power_cuts.sh`. `ONLY=roll:stop.after,rollback:` selects cuts by prefix.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::real_aegis::one_host::layout::{Layout, Manager};

/// Each scenario with its steps. A step is a fail point, `soaking` or `ended`.
const SCENARIOS: [(&str, &str); 3] = [
    (
        "roll",
        "stop.before stop.after swap.before swap.after shared.renamed start.before start.after soaking ended",
    ),
    (
        "automatic-rollback",
        "stop.before stop.after swap.after start.before shared.renamed",
    ),
    (
        "rollback",
        "stop.before stop.after swap.before swap.after start.before start.after shared.synced shared.renamed ended",
    ),
];

/// At its first live start, this release arms the fail point and deletes the keys. It therefore
/// fails its verification after it has rewritten the documents.
const DROP_KEYS: &str = "grep -q eth0 /proc/net/dev && [ -e $DATA/../fail-point ] || exit 0
    cat $DATA/../fail-point > /opt/fail-point; rm -f $DATA/../fail-point $DATA/kv_store.json";

#[test]
#[ignore = "needs the package and root: cargo xtask suites shared-file-cuts"]
fn start_from_the_ecosystem_file_loses_no_document() {
    let only = std::env::var("ONLY").unwrap_or_default();
    let machine = prepare();
    let (mut runs, mut failed) = (0, Vec::new());
    for (scenario, steps) in SCENARIOS {
        for step in steps.split(' ') {
            let name = format!("{scenario}:{step}");
            if !only.split(',').any(|prefix| name.starts_with(prefix)) {
                continue;
            }
            let result = catch_unwind(AssertUnwindSafe(|| cut_power_at(&machine, scenario, step)));
            machine.host.cut_power();
            println!(
                "cut {name} {}",
                if result.is_ok() { "passed" } else { "FAILED" }
            );
            runs += 1;
            failed.extend(result.is_err().then_some(name));
        }
    }
    // `cargo xtask suites` parses this line.
    println!(
        "net shared-file-cuts: runs={runs} violations={}",
        failed.len()
    );
    assert!(runs > 0, "ONLY selects no cut");
    assert!(
        failed.is_empty(),
        "to repeat the failed cuts: ONLY={}",
        failed.join(",")
    );
}

fn prepare() -> Layout {
    let machine = Layout::boot_with_operator(Manager::Pm2, None);
    machine.load("power_cuts.sh");
    machine.add_release("drops-keys", DROP_KEYS);
    // A packaged binary has no fail points.
    let binary = env!("CARGO_BIN_EXE_aegis-updates");
    machine.host.copy(binary.as_ref(), "/usr/bin/aegis-updates");
    machine.run("shut_down");
    machine.host.reboot_on_own_disk();
    machine.run("prepare_host");
    save_disk(&machine);
    machine
}

fn save_disk(machine: &Layout) {
    machine.run("shut_down; sync -f .");
    machine.host.cut_power();
    machine.host.save_disk();
}

fn boot_saved_disk(machine: &Layout) {
    machine.host.restore_disk();
    machine.host.power_on();
}

fn cut_power_at(machine: &Layout, scenario: &str, step: &str) {
    boot_saved_disk(machine);
    machine.run(&format!("run_until {scenario} {step}"));
    machine.host.cut_power();
    machine.host.power_on();
    machine.run(&format!("recover {scenario}"));
}
