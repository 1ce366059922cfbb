//! `cargo xtask crash-matrix`: kills a real daemon, its database or both at each step of an update,
//! and prints a table of the outcomes. `tests/e2e/crash_matrix.rs` defines the combinations (cells)
//! and their expected outcomes.

use crate::setup::{self, FEATURES};
use crate::shell::{Failure, run};

pub const TEST: &str = "crash_matrix::every_cell";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "crash-matrix takes no arguments, got {argument:?}"
        )));
    }
    let build_env = setup::test_env()?;
    run(build_env
        .cargo()
        .args(["build", "--workspace", "--bins", "--examples"])
        .args(FEATURES))?;
    // Use `cargo test`, which prints rows as they finish. Nextest would time out a test that runs
    // this long.
    run(build_env
        .cargo()
        .args(["test", "--workspace", "--test", "e2e"])
        .args(FEATURES)
        .args(["--", "--ignored", "--exact", TEST])
        .arg("--nocapture"))
}
