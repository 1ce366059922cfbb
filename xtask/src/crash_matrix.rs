//! `cargo xtask crash-matrix`: kills a real daemon, its database or both at each step of an update,
//! and prints a table of the outcomes. `tests/e2e/crash_matrix.rs` defines the combinations (cells)
//! and their expected outcomes.

use crate::executables::ignored_tests;
use crate::setup;
use crate::shell::{Failure, run};

pub const TEST: &str = "crash_matrix::every_cell";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "crash-matrix takes no arguments, got {argument:?}"
        )));
    }
    let build_env = setup::test_env()?;
    run(ignored_tests(&build_env, "e2e")?.args(["--exact", TEST]))
}
