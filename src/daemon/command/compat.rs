//! Released entry points whose commands have since gained options.

use std::path::Path;

use crate::cli::{Exit, Globals};

/// Runs `cluster init` with a newly generated CA.
pub fn init(path: &Path, globals: &Globals) -> Exit {
    super::init_with_ca(path, None, globals)
}

/// Runs `run-database` without `--detach` or `--foreground`.
pub async fn run_database(path: &Path) -> Exit {
    super::run_supervisor(path, false, false).await
}
