//! `cargo xtask crash-matrix`: kills a real daemon, its database or both at each step of an update,
//! and prints a table of the outcomes. `tests/e2e/crash_matrix.rs` defines the combinations (cells)
//! and their expected outcomes.

use crate::shell::{Failure, run};
use crate::{selection, setup};

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "crash-matrix takes no arguments, got {argument:?}"
        )));
    }
    let build_env = setup::test_env()?;
    run(&mut selection::row("crash-matrix")?.test_command(&build_env)?)
}
