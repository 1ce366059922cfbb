//! Checks the result of a scenario (one rolling update run under client load) against its
//! expectations, with one function per check. The `report` module prints the verdicts.
//!
//! A result combines the clients' request log, the cluster's audit events (`facts`) and the data of
//! an observer that polls the database processes. A control run disables a protection on purpose,
//! so it tolerates failed requests and lost writes.

use std::collections::BTreeSet;

use super::load::Outcome;
use crate::node_updates::{NodeUpdate, node_updates};
use crate::observations::Health;
use crate::scenario_result::{ExpectedDatabase, FailurePolicy, ScenarioResult, UpdateOrder};

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub name: &'static str,
    pub ok: bool,
    /// What was observed and, for a failed check, what was expected.
    pub detail: String,
}

/// Runs every check on a scenario, in the order of the report.
pub fn check_all(scenario: &ScenarioResult) -> Vec<Verdict> {
    vec![
        status(scenario),
        updated_nodes(scenario),
        order(scenario),
        requests(scenario),
        load_was_sufficient(scenario),
        writes(scenario),
        availability(scenario),
        starts(scenario),
        final_digests(scenario),
        only_allowed_binaries(scenario),
        versions(scenario),
        observer_coverage(scenario),
    ]
}

/// A longer gap between process scans could hide a short-lived process.
const SCAN_GAP_MS_MAX: u64 = 1_000;

fn status(scenario: &ScenarioResult) -> Verdict {
    let ok = scenario.status == scenario.expected.status;
    let detail = if ok {
        format!("the plan ended as {}", scenario.status)
    } else {
        format!(
            "the plan ended as {}, expected {}",
            scenario.status, scenario.expected.status
        )
    };
    Verdict {
        name: "outcome",
        ok,
        detail,
    }
}

fn updated_nodes(scenario: &ScenarioResult) -> Verdict {
    let updated_nodes: BTreeSet<String> = node_updates(&scenario.facts)
        .into_iter()
        .map(|update| update.node)
        .collect();
    let ok = updated_nodes == scenario.expected.updated_nodes;
    let list = |nodes: &BTreeSet<String>| nodes.iter().cloned().collect::<Vec<_>>().join(", ");
    let detail = if ok && updated_nodes.is_empty() {
        "no node was updated".to_owned()
    } else if ok {
        format!("updated {}", list(&updated_nodes))
    } else {
        format!(
            "updated [{}], expected [{}]",
            list(&updated_nodes),
            list(&scenario.expected.updated_nodes)
        )
    };
    Verdict {
        name: "nodes",
        ok,
        detail,
    }
}

/// Checks that no node was updated while it was the leader and, if expected, that the initial
/// leader was updated last.
fn order(scenario: &ScenarioResult) -> Verdict {
    let all_updates = node_updates(&scenario.facts);
    // Ignore rollbacks unless there is nothing else. They depend on the node's own state and can
    // happen at any time.
    let updates: Vec<&NodeUpdate> = all_updates
        .iter()
        .filter(|update| !update.is_rollback())
        .collect();
    let updates = if updates.is_empty() {
        all_updates.iter().collect()
    } else {
        updates
    };
    let mut problems: Vec<String> = updates
        .iter()
        .filter(|update| update.is_leader)
        .map(|update| {
            format!(
                "{} was updated while it was the leader (term {})",
                update.node, update.term
            )
        })
        .collect();
    if scenario.expected.order == UpdateOrder::LeaderLast {
        match (&scenario.initial_leader, updates.last()) {
            (Some(leader), Some(last)) => {
                let leader_was_updated = updates.iter().any(|update| update.node == *leader);
                if leader_was_updated && last.node != *leader {
                    problems.push(format!(
                        "the initial leader {leader} was updated before {}",
                        last.node
                    ));
                }
            }
            (None, _) => problems.push("the initial leader is unknown".to_owned()),
            (Some(_), None) => problems.push("no node was updated".to_owned()),
        }
    }
    let ok = problems.is_empty();
    let detail = if ok {
        "followers first, and no node while it was the leader".to_owned()
    } else {
        problems.join("; ")
    };
    Verdict {
        name: "order",
        ok,
        detail,
    }
}

fn requests(scenario: &ScenarioResult) -> Verdict {
    let failed: Vec<&str> = scenario
        .load
        .sent
        .iter()
        .filter_map(|sent| match &sent.outcome {
            Outcome::Failed { why: detail } => Some(detail.as_str()),
            Outcome::Done { .. } => None,
        })
        .collect();
    let mut detail = match failed.first() {
        None => format!("0 of {} failed", scenario.load.sent.len()),
        Some(first) => format!(
            "{} of {} failed; first failure: {first}",
            failed.len(),
            scenario.load.sent.len()
        ),
    };
    let is_control_run = scenario.expected.failures == FailurePolicy::Tolerated;
    match (is_control_run, failed.is_empty()) {
        (true, false) => detail.push_str("; failures are expected in this control run"),
        (true, true) => detail.push_str("; this control run produced no failures"),
        (false, _) => {}
    }
    Verdict {
        name: "requests",
        ok: failed.is_empty() || is_control_run,
        detail,
    }
}

/// Checks that the load was heavy enough and spanned the whole plan. Otherwise the absence of
/// failures would prove nothing.
fn load_was_sufficient(scenario: &ScenarioResult) -> Verdict {
    let (first, last) = (scenario.load.sent.first(), scenario.load.sent.last());
    let span_us = first
        .zip(last)
        .map_or(0, |(first, last)| last.start_us - first.start_us);
    let rate = if span_us == 0 {
        0.0
    } else {
        scenario.load.sent.len() as f64 * 1e6 / span_us as f64
    };
    let fact_times_us = || scenario.facts.iter().map(|fact| fact.at_ms * 1_000);
    let covers_plan = first
        .zip(fact_times_us().min())
        .is_some_and(|(first, fact)| first.start_us <= fact)
        && last
            .zip(fact_times_us().max())
            // The journal's timestamps have a resolution of 1 ms.
            .is_some_and(|(last, fact)| last.end_us + 1_000 >= fact);
    let expected = &scenario.expected;
    let ok = scenario.load.sent.len() >= expected.requests_min
        && rate >= expected.rate_min_per_s
        && scenario.connections >= expected.connections_min
        && covers_plan;
    let mut detail = format!(
        "{} requests, {rate:.0}/s on {} connections (minimum: {}, {:.0}/s, {})",
        scenario.load.sent.len(),
        scenario.connections,
        expected.requests_min,
        expected.rate_min_per_s,
        expected.connections_min
    );
    if !covers_plan {
        detail.push_str("; the load did not cover every step of the plan");
    }
    Verdict {
        name: "load",
        ok,
        detail,
    }
}

/// Checks that every acknowledged write was read back, and that none was lost.
fn writes(scenario: &ScenarioResult) -> Verdict {
    let acknowledged = scenario.load.acknowledged.len();
    let complete =
        scenario.read_back.checked == acknowledged && acknowledged >= scenario.expected.writes_min;
    let mut detail = format!(
        "{} of {acknowledged} acknowledged writes (minimum: {}) read back from the node that accepted them, {} lost",
        scenario.read_back.checked,
        scenario.expected.writes_min,
        scenario.read_back.lost.len()
    );
    if let Some(first) = scenario.read_back.lost.first() {
        detail.push_str(&format!("; first loss: {first}"));
    }
    Verdict {
        name: "writes",
        ok: complete
            && (scenario.read_back.lost.is_empty()
                || scenario.expected.failures == FailurePolicy::Tolerated),
        detail,
    }
}

/// Checks that no more databases were unhealthy at once than the plan allows.
fn availability(scenario: &ScenarioResult) -> Verdict {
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
fn starts(scenario: &ScenarioResult) -> Verdict {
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

fn final_digests(scenario: &ScenarioResult) -> Verdict {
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

fn only_allowed_binaries(scenario: &ScenarioResult) -> Verdict {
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

fn versions(scenario: &ScenarioResult) -> Verdict {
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
fn observer_coverage(scenario: &ScenarioResult) -> Verdict {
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

/// Returns the first 12 characters of a digest, which is enough to distinguish test releases.
pub fn short_digest(digest: &str) -> &str {
    digest.get(..12).unwrap_or(digest)
}
