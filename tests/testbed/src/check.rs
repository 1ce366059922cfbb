//! `cargo xtask demo --check FILE`: checks the invariants on a saved trace, without running any
//! daemons.

use std::path::Path;

use aegis_updates_cli::Exit;

use super::live::say;
use super::rules;
use super::tape::Tape;

/// Prints the violations of each invariant. Succeeds only if the trace is readable and has none.
pub fn run(path: &Path) -> Exit {
    let tape = match Tape::read(path) {
        Ok(tape) => tape,
        Err(error) => {
            say(&format!("failed to read the trace: {error}"));
            return Exit::Internal;
        }
    };
    let mut bad = 0;
    for (name, found) in rules::judge(&tape) {
        say(&format!("{name}: {} violations", found.len()));
        for violation in &found {
            say(&format!("  {violation}"));
        }
        bad += found.len();
    }
    if bad == 0 {
        Exit::Reached
    } else {
        Exit::Internal
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::fabricated;
    use super::*;

    #[test]
    fn a_record_without_a_violation_alone_is_good() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("tape");
        let mut tape = fabricated::good();
        tape.write(&path).unwrap();
        assert_eq!(run(&path), Exit::Reached);
        tape.lines.push(fabricated::rest(8_000, "InProgress"));
        tape.write(&path).unwrap();
        assert_eq!(run(&path), Exit::Internal);
        assert_eq!(run(&place.path().join("none")), Exit::Internal);
    }
}
