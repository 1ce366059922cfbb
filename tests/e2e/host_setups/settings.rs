//! Runs `tests/lab/settings.sh`, which edits the settings of the real Aegis (R16).
//!
//! A part continues after a failed check, and ends by searching the output and the logs for the
//! edited values.
//!
//! | Part | Checks |
//! |---|---|
//! | `release` | A release that needs a new variable, its preview and rollback, a removed variable, `pm2 resurrect`, and a node that PM2 has saved as stopped |
//! | `failures` | A mistyped flag, a changed port or data directory, and a variable that fails only on the live node |
//! | `edits` | An added `--data-dir`, and a broken or hanging ecosystem file |
//! | `by_hand` | The printed manual steps, and the manual's steps to move a node |

use std::process::Command;

use crate::real_aegis::{NEW, OLD, prebuilt_server};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/settings.sh");

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn edits_are_tried_and_applied_under_pm2() {
    run_parts("pm2");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn edits_are_tried_and_applied_under_systemd() {
    run_parts("systemd");
}

fn run_parts(manager: &str) {
    let package = std::env::var("PACKAGE").expect("run this with `cargo xtask lab setups`");
    let mut failed = Vec::new();
    for part in ["release", "failures", "edits", "by_hand"] {
        let status = Command::new("bash")
            .args([SCRIPT, manager, part, package.as_str()])
            .args([OLD, NEW].map(|version| prebuilt_server(version).path))
            .envs([("OLD", OLD), ("NEW", NEW)])
            .status()
            .unwrap();
        if !status.success() {
            failed.push(part);
        }
    }
    assert!(failed.is_empty(), "these parts failed: {failed:?}");
}
