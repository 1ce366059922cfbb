//! Checks the database processes and the health that the observer recorded.

use super::Verdict;
use crate::observations::Health;
use crate::releases::short_digest;
use crate::scenario_result::{ExpectedDatabase, ScenarioResult};

/// A longer gap between process scans could hide a short-lived process.
pub(super) const SCAN_GAP_MS_MAX: u64 = 1_000;

/// Checks that no more databases were unhealthy at once than the plan allows.
pub(super) fn availability(scenario: &ScenarioResult) -> Verdict {
    let (peak, at_ms) = scenario
        .observations
        .max_unavailable(scenario.from_ms, scenario.to_ms);
    let limit = scenario.expected.max_unavailable;
    let at = format!(
        "+{:.2} s",
        at_ms.saturating_sub(scenario.from_ms) as f64 / 1_000.0
    );
    let detail = match peak {
        0 => "every database stayed healthy".to_owned(),
        _ => format!("at most {peak} unhealthy at once (first at {at}; limit: {limit})"),
    };
    Verdict {
        name: "availability",
        ok: peak <= limit,
        detail,
    }
}

/// Checks how often each database was started.
pub(super) fn starts(scenario: &ScenarioResult) -> Verdict {
    let verdict = check_each_database(scenario, |name, expected| {
        let starts = scenario.observations.starts(name, scenario.from_ms);
        (
            starts == expected.starts,
            format!("{name} {starts}"),
            format!("{}", expected.starts),
        )
    });
    Verdict {
        name: "starts",
        ..verdict
    }
}

pub(super) fn final_digests(scenario: &ScenarioResult) -> Verdict {
    let verdict = check_each_database(scenario, |name, expected| {
        let digest = scenario
            .observations
            .running(name)
            .and_then(|process| process.digest.as_deref())
            .unwrap_or("unknown");
        (
            digest == expected.digest,
            format!("{name} {}", short_digest(digest)),
            short_digest(&expected.digest).to_owned(),
        )
    });
    Verdict {
        name: "digests",
        ..verdict
    }
}

pub(super) fn only_allowed_binaries(scenario: &ScenarioResult) -> Verdict {
    let allowed = &scenario.expected.digests_allowed;
    let unexpected: Vec<String> = scenario
        .observations
        .processes
        .iter()
        .filter(|process| {
            process
                .ended_at_ms
                .is_none_or(|ended| ended >= scenario.from_ms)
        })
        .filter(|process| {
            !process
                .digest
                .as_ref()
                .is_some_and(|digest| allowed.contains(digest))
        })
        .map(|process| {
            let digest = process
                .digest
                .as_deref()
                .map_or("an unknown binary", short_digest);
            format!(
                "{} ran {digest} (pid {})",
                process.database, process.instance.pid
            )
        })
        .collect();
    let ok = unexpected.is_empty();
    let detail = if ok {
        "only expected binaries ran".to_owned()
    } else {
        unexpected.join("; ")
    };
    Verdict {
        name: "binaries",
        ok,
        detail,
    }
}

pub(super) fn versions(scenario: &ScenarioResult) -> Verdict {
    let verdict = check_each_database(scenario, |name, expected| {
        let version = match scenario.observations.health_at(name, scenario.to_ms) {
            Some(Health::Healthy { version }) => version.clone(),
            Some(Health::Unhealthy { response: body }) => format!("unhealthy ({body})"),
            Some(Health::Unreachable) | None => "unreachable".to_owned(),
        };
        (
            version == expected.version,
            format!("{name} {version}"),
            expected.version.clone(),
        )
    });
    Verdict {
        name: "versions",
        ..verdict
    }
}

/// Checks that the observer scanned often enough to see every process.
pub(super) fn observer_coverage(scenario: &ScenarioResult) -> Verdict {
    let gap_ms = scenario.observations.scan_gap_ms_max;
    let ok = scenario.observations.scans > 0 && gap_ms <= SCAN_GAP_MS_MAX;
    let detail = format!(
        "{} scans of the process list, longest gap {gap_ms} ms",
        scenario.observations.scans
    );
    Verdict {
        name: "observer",
        ok,
        detail,
    }
}

/// Combines a check on each database into one verdict, whose name the caller fills in. `check`
/// returns whether it passed, the observed value and the expected value.
fn check_each_database(
    scenario: &ScenarioResult,
    check: impl Fn(&str, &ExpectedDatabase) -> (bool, String, String),
) -> Verdict {
    let mut ok = !scenario.expected.databases.is_empty();
    let mut parts = Vec::new();
    for (name, expected) in &scenario.expected.databases {
        let (passed, actual_value, expected_value) = check(name, expected);
        ok &= passed;
        parts.push(if passed {
            actual_value
        } else {
            format!("{actual_value} instead of {expected_value}")
        });
    }
    Verdict {
        name: "",
        ok,
        detail: parts.join(", "),
    }
}
