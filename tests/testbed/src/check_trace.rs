//! `cargo xtask demo --check FILE`: checks the invariants on a saved trace, without running any
//! daemons.

use std::path::Path;

use aegis_updates_cli::Exit;

use super::rules;
use crate::console::print_line;
use crate::trace::Trace;

/// Prints the violations of each invariant. Returns `Exit::Reached` (exit code 0) if the trace is
/// readable and has none, and `Exit::Internal` (exit code 1) otherwise.
pub fn run(path: &Path) -> Exit {
    let trace = match Trace::read(path) {
        Ok(trace) => trace,
        Err(error) => {
            print_line(&format!("failed to read the trace: {error}"));
            return Exit::Internal;
        }
    };
    let mut violation_count = 0;
    for (name, violations) in rules::check_all(&trace) {
        print_line(&format!("{name}: {} violations", violations.len()));
        for violation in &violations {
            print_line(&format!("  {violation}"));
        }
        violation_count += violations.len();
    }
    if violation_count == 0 {
        Exit::Reached
    } else {
        Exit::Internal
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures;

    #[test]
    fn succeeds_only_for_readable_trace_without_violations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tape");
        let mut trace = fixtures::valid_trace();
        trace.write(&path).unwrap();
        assert_eq!(run(&path), Exit::Reached);
        trace
            .events
            .push(fixtures::final_state(8_000, "InProgress"));
        trace.write(&path).unwrap();
        assert_eq!(run(&path), Exit::Internal);
        assert_eq!(run(&dir.path().join("none")), Exit::Internal);
    }
}
