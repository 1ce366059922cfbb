//! Decides whether a test caught a seeded bug. A test can fail for other reasons, so a failure counts
//! only if the same run passes without the bug.

use super::list::{Detector, TestRun};
use crate::shell::Failure;

/// The result of one test process.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Passed,
    Failed(String),
    /// The test does not exist.
    NotRun(String),
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    /// The failure, and the seed that it names.
    Caught(String, Option<u64>),
    Missed,
    /// The test did not run, or also fails without the bug.
    Inconclusive(String),
}

/// Runs a detector until it fails. `execute` runs a test with the given bug, or with none.
pub fn judge(
    bug: &str,
    detector: &Detector,
    known_seed: Option<u64>,
    mut execute: impl FnMut(&TestRun, Option<&str>) -> Result<Outcome, Failure>,
) -> Result<Verdict, Failure> {
    for run in detector.runs(known_seed) {
        let not_run = |reason| Verdict::Inconclusive(format!("{run} did not run: {reason}"));
        let message = match execute(&run, Some(bug))? {
            Outcome::Passed => continue,
            Outcome::Failed(message) => message,
            Outcome::NotRun(reason) => return Ok(not_run(reason)),
        };
        return Ok(match execute(&run, None)? {
            Outcome::Passed => {
                Verdict::Caught(format!("{}: {message}", run.test), failed_seed(&message))
            }
            Outcome::Failed(message) => {
                Verdict::Inconclusive(format!("{run} also fails without the bug: {message}"))
            }
            Outcome::NotRun(reason) => not_run(reason),
        });
    }
    Ok(Verdict::Missed)
}

impl Outcome {
    pub fn parse(succeeded: bool, output: &str) -> Self {
        if !output.contains("running 1 test") {
            return Self::NotRun("the binary did not start this test".to_owned());
        }
        if succeeded {
            return Self::Passed;
        }
        Self::Failed(failure_message(output))
    }
}

/// Returns the violation in the last panic message, or the start of that message. Earlier panics
/// may come from tasks that the test aborted.
fn failure_message(output: &str) -> String {
    let Some((_, after)) = output.rsplit_once("panicked at") else {
        return "failed".to_owned();
    };
    if let Some(violation) = after.lines().find(|line| failed_seed(line).is_some()) {
        return violation.to_owned();
    }
    let mut lines = after.lines().skip(1).map(str::trim);
    let first = lines.next().unwrap_or("failed");
    // The cause follows a heading such as `seed 7:`, or the bracket that opens a list.
    match lines.next() {
        Some(next) if first.ends_with([':', '[']) => format!("{first} {next}"),
        _ => first.to_owned(),
    }
}

/// Returns the seed in a line such as `seed 7: I2: description`, where `I2` names the violated
/// invariant.
fn failed_seed(line: &str) -> Option<u64> {
    line.strip_prefix("seed ")?.split_once(": ")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::list::simulation;
    use super::*;

    fn failed(message: &str) -> Outcome {
        Outcome::Failed(message.to_owned())
    }

    /// Judges a detector whose second batch has these outcomes.
    fn verdict(with_bug: &Outcome, without_bug: &Outcome) -> Verdict {
        let detector = simulation("seeds");
        let second = detector.runs(None).remove(1);
        let verdict = judge("bug", &detector, None, |run, bug| {
            Ok(match (*run == second, bug) {
                (true, Some(_)) => with_bug.clone(),
                (true, None) => without_bug.clone(),
                (false, Some(_)) => Outcome::Passed,
                (false, None) => panic!("{run} passed, so it needs no second run"),
            })
        });
        verdict.unwrap()
    }

    #[test]
    fn failure_counts_only_if_the_run_passes_without_the_bug() {
        let (pass, fail) = (Outcome::Passed, failed("I2"));
        let skip = Outcome::NotRun("needs root".to_owned());
        assert_eq!(
            verdict(&fail, &pass),
            Verdict::Caught("seeds: I2".to_owned(), None)
        );
        assert_eq!(verdict(&pass, &pass), Verdict::Missed);
        for (with_bug, without_bug) in [(&fail, &fail), (&fail, &skip), (&skip, &pass)] {
            assert!(matches!(
                verdict(with_bug, without_bug),
                Verdict::Inconclusive(_)
            ));
        }
    }

    #[test]
    fn known_seed_runs_first_and_a_search_follows_if_it_passes() {
        for (failing, expected) in [("77", vec!["77"]), ("31", vec!["77", "1", "31"])] {
            let mut tried = Vec::new();
            let verdict = judge("bug", &simulation("seeds"), Some(77), |run, bug| {
                let from = &run.variables["FROM"];
                tried.extend(bug.map(|_| from.clone()));
                Ok(match bug {
                    Some(_) if from == failing => failed(&format!("seed {from}: I2: down")),
                    _ => Outcome::Passed,
                })
            });
            assert!(
                matches!(verdict, Ok(Verdict::Caught(_, seed)) if seed == failing.parse().ok())
            );
            assert_eq!(tried, expected);
        }
    }

    #[test]
    fn missing_test_does_not_pass() {
        assert_eq!(Outcome::parse(true, "running 1 test\nok"), Outcome::Passed);
        assert!(matches!(
            Outcome::parse(true, "running 0 tests"),
            Outcome::NotRun(_)
        ));
    }

    #[test]
    fn parses_violations_and_panic_messages() {
        for (output, message) in [
            (
                "panicked at y\nseed x: y\nseed 7: I2: down\nmore",
                "seed 7: I2: down",
            ),
            (
                "panicked at y\nI5: a foreign binary\nmore",
                "I5: a foreign binary",
            ),
            (
                "panicked at y\na task\npanicked at y\nseed 7:\nI13: stale",
                "seed 7: I13: stale",
            ),
            ("killed", "failed"),
        ] {
            let output = format!("running 1 test\n{output}");
            assert_eq!(Outcome::parse(false, &output), failed(message));
        }
    }
}
