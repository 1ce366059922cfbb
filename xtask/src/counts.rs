//! Prints how many tests passed, failed, were skipped or were ignored in each suite.
//!
//! The counts come from nextest's JUnit report and test listing. A test that skipped itself fails
//! the run.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::shell::{Failure, error_at};

/// Suites that always get a row, even with no tests, so that a missing suite is noticed.
const SUITES: [&str; 13] = [
    "unit",
    "raft",
    "simulation",
    "cluster",
    "api",
    "host",
    "e2e",
    "crash",
    "fuzz",
    "compat",
    "interfaces",
    "library",
    "docs",
];

/// The JUnit file that nextest writes for the profile in use.
pub struct Report {
    path: PathBuf,
}

#[derive(Debug, Default, PartialEq)]
struct Count {
    passed: usize,
    failed: usize,
    /// Tests that printed `skipped: <reason>` and returned, because the machine lacks a
    /// requirement.
    skipped: usize,
    /// Tests that never started, because of `#[ignore]`, the level or the profile's filter.
    ignored: usize,
}

type Counts = BTreeMap<String, Count>;

impl Report {
    /// Locates the report. Nextest writes it inside the workspace, regardless of the target
    /// directory.
    pub fn locate(workspace: &Path) -> Self {
        let profile = std::env::var("NEXTEST_PROFILE").unwrap_or_else(|_| "default".to_owned());
        Self {
            path: workspace
                .join("target/nextest")
                .join(profile)
                .join("junit.xml"),
        }
    }

    /// Deletes the previous report, so that it is not counted if this run fails before writing one.
    pub fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }

    pub fn read(&self) -> Result<String, Failure> {
        fs::read_to_string(&self.path).map_err(error_at(self.path.display()))
    }

    /// Fails if a test skipped itself.
    pub fn check_skips(&self) -> Result<(), Failure> {
        match &unexpected_skips(&self.read()?)[..] {
            [] => Ok(()),
            skips => Err(Failure(format!(
                "these selected tests did not run:\n{}",
                skips.join("\n")
            ))),
        }
    }
}

/// Prints the table. `listed` is the output of `cargo nextest list`, which has the ignored tests.
pub fn print(junit: &str, listed: &Value) {
    let mut counts = Counts::from(SUITES.map(|name| (name.to_owned(), Count::default())));
    count_run(junit, &mut counts);
    count_ignored(listed, &mut counts);
    print!("{}", table(&counts));
}

/// Returns the listed tests that have `#[ignore]`, as (binary, test).
pub fn ignored_tests(listed: &Value) -> Vec<(&str, &str)> {
    let mut tests = Vec::new();
    for (id, suite) in listed["rust-suites"].as_object().into_iter().flatten() {
        let binary = id.rsplit("::").next().unwrap_or(id);
        let cases = suite["testcases"].as_object().into_iter().flatten();
        let ignored = cases.filter(|(_, case)| case["ignored"] == true);
        tests.extend(ignored.map(|(name, _)| (binary, name.as_str())));
    }
    tests
}

fn unexpected_skips(junit: &str) -> Vec<String> {
    let mut skips = Vec::new();
    for case in junit.split("<testcase ").skip(1) {
        let name = attribute(case, "name").unwrap_or_default();
        skips.extend(skip_reasons(case).map(|reason| format!("{name}: {reason}")));
    }
    skips
}

fn count_run(junit: &str, counts: &mut Counts) {
    for case in junit.split("<testcase ").skip(1) {
        let Some(binary) = attribute(case, "classname") else {
            continue;
        };
        let count = counts.entry(suite_name(binary).to_owned()).or_default();
        if case.contains("<failure") || case.contains("<error") {
            count.failed += 1;
        } else if skip_reasons(case).next().is_some() {
            count.skipped += 1;
        } else {
            count.passed += 1;
        }
    }
}

fn attribute<'a>(element: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) = element.split_once(&format!("{name}=\""))?;
    value.split_once('"').map(|(value, _)| value)
}

/// Returns what the test printed after `skipped: ` at the start of a line. An XML tag or libtest's
/// `test NAME ... ` prefix may precede it.
pub fn skip_reasons(case: &str) -> impl Iterator<Item = &str> {
    let texts = case.lines().flat_map(|line| line.split('>'));
    let texts = texts.filter_map(|text| text.rsplit(" ... ").next());
    texts.filter_map(|text| text.trim_start().strip_prefix("skipped: "))
}

fn count_ignored(listed: &Value, counts: &mut Counts) {
    let suites = listed.get("rust-suites").and_then(Value::as_object);
    for (binary, suite) in suites.into_iter().flatten() {
        let cases = suite
            .get("testcases")
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        let filtered_out = cases.filter(|(_, case)| {
            case.pointer("/filter-match/status").and_then(Value::as_str) == Some("mismatch")
        });
        counts
            .entry(suite_name(binary).to_owned())
            .or_default()
            .ignored += filtered_out.count();
    }
}

/// Maps a nextest binary ID (`package`, `package::test` or `package::kind/name`) to its suite.
fn suite_name(binary: &str) -> &str {
    let (package, target) = binary.split_once("::").unwrap_or((binary, ""));
    match package {
        "aegis-updates" if !target.is_empty() && !target.contains('/') => target,
        "aegis-updates-library-tests" => "library",
        "aegis-updates-raft" => "raft",
        "aegis-updates-simulation" => "simulation",
        "aegis-updates-testbed" => "testbed",
        "xtask" => "xtask",
        _ => "unit",
    }
}

fn table(counts: &Counts) -> String {
    let mut text = format!(
        "{:<12}{:>8}{:>8}{:>9}{:>9}\n",
        "suite", "passed", "failed", "skipped", "ignored"
    );
    let known_suites = SUITES
        .into_iter()
        .filter_map(|suite_name| counts.get_key_value(suite_name));
    let other_suites = counts
        .iter()
        .filter(|(suite_name, _)| !SUITES.contains(&suite_name.as_str()));
    for (
        suite_name,
        Count {
            passed,
            failed,
            skipped,
            ignored,
        },
    ) in known_suites.chain(other_suites)
    {
        text.push_str(&format!(
            "{suite_name:<12}{passed:>8}{failed:>8}{skipped:>9}{ignored:>9}\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn binary_id_maps_to_suite() {
        assert_eq!(suite_name("aegis-updates-core"), "unit");
        assert_eq!(suite_name("aegis-updates::bin/aegis-updates"), "unit");
        assert_eq!(suite_name("aegis-updates::example/reference-node"), "unit");
        assert_eq!(suite_name("aegis-updates::e2e"), "e2e");
        assert_eq!(suite_name("aegis-updates-raft"), "raft");
        assert_eq!(suite_name("aegis-updates-raft::suite"), "raft");
        assert_eq!(
            suite_name("aegis-updates-library-tests::library"),
            "library"
        );
        assert_eq!(
            suite_name("aegis-updates-simulation::simulation"),
            "simulation"
        );
        assert_eq!(suite_name("xtask::bin/xtask"), "xtask");
    }

    #[test]
    fn junit_cases_are_counted_by_outcome() {
        let junit = r#"<testsuite name="aegis-updates::docs" tests="3">
            <testcase name="a" classname="aegis-updates::docs" time="0.1"/>
            <testcase name="b" classname="aegis-updates::docs" time="0.1">
                <failure type="test failure">it said skipped: in the middle of a line</failure>
            </testcase>
            <testcase name="d" classname="aegis-updates::compat"><system-out>
test d ... skipped: needs /dev/fuse
ok</system-out></testcase>
            <testcase name="c" classname="aegis-updates::docs"><system-err>skipped: needs root
</system-err></testcase>"#;
        let mut counts = Counts::new();
        count_run(junit, &mut counts);
        assert_eq!(
            counts["docs"],
            Count {
                passed: 1,
                failed: 1,
                skipped: 1,
                ignored: 0
            }
        );
        assert_eq!(counts["compat"].skipped, 1);
        assert_eq!(
            unexpected_skips(junit),
            ["d: needs /dev/fuse", "c: needs root"]
        );
    }

    #[test]
    fn filtered_tests_count_as_ignored() {
        let listed = json!({"rust-suites": {"aegis-updates::cluster": {"testcases": {
            "long": {"ignored": true, "filter-match": {"status": "mismatch", "reason": "ignored"}},
            "short": {"ignored": false, "filter-match": {"status": "matches"}}
        }}}});
        let mut counts = Counts::new();
        count_ignored(&listed, &mut counts);
        assert_eq!(counts["cluster"].ignored, 1);
        assert_eq!(ignored_tests(&listed), [("cluster", "long")]);
    }

    #[test]
    fn table_includes_empty_and_unknown_suites() {
        let mut counts = Counts::new();
        counts.insert("compat".into(), Count::default());
        counts.insert(
            "new".into(),
            Count {
                passed: 2,
                ..Count::default()
            },
        );
        let table = table(&counts);
        let rows: Vec<_> = table
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>())
            .collect();
        assert_eq!(rows[1], ["compat", "0", "0", "0", "0"]);
        assert_eq!(rows[2], ["new", "2", "0", "0", "0"]);
    }
}
