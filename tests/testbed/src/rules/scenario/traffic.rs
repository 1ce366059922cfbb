//! Checks that a scenario had enough client load, and applies the `client_traffic` rules to it.
//!
//! A control run disables a protection on purpose, so it tolerates failed requests and lost writes.

use super::Verdict;
use crate::rules::client_traffic::{check_no_loss, check_read_back, check_requests};
use crate::scenario_result::{FailurePolicy, ScenarioResult};
use crate::trace::Traffic;

pub(super) fn requests(scenario: &ScenarioResult) -> Verdict {
    let traffic = Traffic::summarize(&scenario.load, &scenario.read_back);
    let no_failures = format!("0 of {} failed", traffic.sent);
    let (ok, detail) = match (check_requests(&traffic), scenario.expected.failures) {
        (Ok(()), FailurePolicy::Forbidden) => (true, no_failures),
        (Err(why), FailurePolicy::Forbidden) => (false, why),
        (Ok(()), FailurePolicy::Tolerated) => (
            true,
            no_failures + "; this control run produced no failures",
        ),
        (Err(why), FailurePolicy::Tolerated) => {
            (true, why + "; failures are expected in this control run")
        }
    };
    Verdict {
        name: "requests",
        ok,
        detail,
    }
}

/// Checks that the load was heavy enough and spanned the whole plan. Otherwise the absence of
/// failures would prove nothing.
pub(super) fn load_was_sufficient(scenario: &ScenarioResult) -> Verdict {
    let (first, last) = (scenario.load.sent.first(), scenario.load.sent.last());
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
        && scenario.connections >= expected.connections_min
        && covers_plan;
    let mut detail = format!(
        "{} requests on {} connections (minimum: {} on {})",
        scenario.load.sent.len(),
        scenario.connections,
        expected.requests_min,
        expected.connections_min
    );
    if !covers_plan {
        let load_us = first
            .zip(last)
            .map(|(first, last)| first.start_us..last.end_us);
        let steps = [scenario.facts.first(), scenario.facts.last()];
        detail +=
            &format!("; the load ({load_us:?} µs) did not cover every step of the plan: {steps:?}");
    }
    Verdict {
        name: "load",
        ok,
        detail,
    }
}

/// Checks the request rate. It is separate from `load`, because a busy machine can fall short of it.
pub(super) fn rate(scenario: &ScenarioResult) -> Verdict {
    let sent = &scenario.load.sent;
    let rate = match sent.as_slice() {
        [first, .., last] if last.start_us > first.start_us => {
            sent.len() as f64 * 1e6 / (last.start_us - first.start_us) as f64
        }
        _ => 0.0,
    };
    let minimum = scenario.expected.rate_min_per_s;
    Verdict {
        name: "rate",
        ok: rate >= minimum,
        detail: format!("{rate:.0} requests/s (minimum: {minimum:.0})"),
    }
}

/// Checks that enough writes were acknowledged and read back, and that none was lost.
pub(super) fn writes(scenario: &ScenarioResult) -> Verdict {
    let traffic = Traffic::summarize(&scenario.load, &scenario.read_back);
    let expected = &scenario.expected;
    let loss = check_no_loss(&traffic).err();
    let ok = traffic.acknowledged >= expected.writes_min
        && check_read_back(&traffic).is_ok()
        && (loss.is_none() || expected.failures == FailurePolicy::Tolerated);
    let detail = format!(
        "{} of {} acknowledged writes (minimum: {}) read back from the node that accepted them, {}",
        traffic.read_back,
        traffic.acknowledged,
        expected.writes_min,
        loss.as_deref().unwrap_or("0 lost")
    );
    Verdict {
        name: "writes",
        ok,
        detail,
    }
}
