//! Decides whether a test caught a seeded bug. A test can fail for other reasons, so a failure counts
//! only if the same run passes without the bug.

use super::list::{Detector, TestRun};
use crate::counts::skip_reasons;
use crate::shell::Failure;

/// The result of one test process.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Passed,
    Failed(String),
    /// The test does not exist, or skipped itself.
    NotRun(String),
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Caught(String),
    Missed,
    /// The test did not run, or also fails without the bug.
    Inconclusive(String),
}

/// Runs a detector until it fails. `execute` runs a test with the given bug, or with none.
pub fn judge(
    bug: &str,
    detector: &Detector,
    mut execute: impl FnMut(&TestRun, Option<&str>) -> Result<Outcome, Failure>,
) -> Result<Verdict, Failure> {
    for run in detector.runs() {
        let not_run = |reason| Verdict::Inconclusive(format!("{run} did not run: {reason}"));
        let message = match execute(&run, Some(bug))? {
            Outcome::Passed => continue,
            Outcome::Failed(message) => message,
            Outcome::NotRun(reason) => return Ok(not_run(reason)),
        };
        return Ok(match execute(&run, None)? {
            Outcome::Passed => Verdict::Caught(format!("{}: {message}", run.test)),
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
        if let Some(reason) = skip_reasons(output).next() {
            return Self::NotRun(reason.to_owned());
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
    if let Some(violation) = after.lines().find(|line| is_violation(line)) {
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

/// Returns true for a line such as `seed 7: I2: description`, where `I2` names the violated
/// invariant.
fn is_violation(line: &str) -> bool {
    let parse_seed = |rest: &str| rest.split_once(": ").map(|(seed, _)| seed.parse::<u64>());
    matches!(line.strip_prefix("seed ").and_then(parse_seed), Some(Ok(_)))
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
        let second = detector.runs().remove(1);
        let verdict = judge("bug", &detector, |run, bug| {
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
            Verdict::Caught("seeds: I2".to_owned())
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
    fn missing_or_skipped_test_does_not_pass() {
        assert_eq!(Outcome::parse(true, "running 1 test\nok"), Outcome::Passed);
        for output in [
            "running 0 tests",
            "running 1 test\ntest x ... skipped: needs root",
        ] {
            assert!(matches!(Outcome::parse(true, output), Outcome::NotRun(_)));
        }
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
