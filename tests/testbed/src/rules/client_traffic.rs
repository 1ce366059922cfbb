//! Checks invariant I18 on a trace: acknowledged writes are never lost, and no client request fails
//! unless a fault or a bad release takes down a serving database.
//!
//! It is also a violation if the run had no traffic, or if some writes were not read back.

use crate::trace::{Trace, TraceEvent, Traffic};

pub fn check(trace: &Trace) -> Vec<String> {
    let failures_allowed = trace.faults().any(|fault| !fault.databases.is_empty())
        || trace.plans().any(|plan| plan.harms_clients);
    let mut violations = Vec::new();
    let mut sent = 0;
    for event in &trace.events {
        let TraceEvent::Traffic(traffic) = event else {
            continue;
        };
        sent += traffic.sent;
        if !failures_allowed {
            violations.extend(check_requests(traffic).err());
        }
        violations.extend(check_read_back(traffic).err());
        violations.extend(check_no_loss(traffic).err());
    }
    if sent == 0 {
        violations.push("there was no traffic".to_owned());
    }
    violations
}

/// Checks that no request failed.
pub(super) fn check_requests(traffic: &Traffic) -> Result<(), String> {
    if traffic.failed == 0 {
        return Ok(());
    }
    Err(format!(
        "{} of {} requests failed: {}",
        traffic.failed,
        traffic.sent,
        traffic.failure_samples.join(", ")
    ))
}

/// Checks that the test read back every acknowledged write.
pub(super) fn check_read_back(traffic: &Traffic) -> Result<(), String> {
    if traffic.read_back == traffic.acknowledged {
        return Ok(());
    }
    Err(format!(
        "{} of {} acknowledged writes were read back",
        traffic.read_back, traffic.acknowledged
    ))
}

/// Checks that no acknowledged write was lost.
pub(super) fn check_no_loss(traffic: &Traffic) -> Result<(), String> {
    let Some(first) = traffic.lost.first() else {
        return Ok(());
    };
    let count = traffic.lost.len();
    Err(format!(
        "an acknowledged write was lost: {first} ({count} in total)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{fault, valid_trace};

    fn trace_with_traffic(change: impl Fn(&mut crate::trace::Traffic)) -> Trace {
        let mut trace = valid_trace();
        for event in &mut trace.events {
            if let TraceEvent::Traffic(traffic) = event {
                change(traffic);
            }
        }
        trace
    }

    #[test]
    fn detects_failed_requests_and_lost_writes() {
        assert_eq!(check(&valid_trace()), Vec::<String>::new());
        let mut failed = trace_with_traffic(|traffic| traffic.failed = 1);
        assert!(check(&failed)[0].contains("requests failed"));
        failed.events.push(fault("kill", &[], &["n1"]));
        assert_eq!(check(&failed), Vec::<String>::new());
        let mut lost = trace_with_traffic(|traffic| traffic.lost.push("key".to_owned()));
        lost.events.push(fault("kill", &[], &["n1"]));
        assert!(check(&lost)[0].contains("was lost"));
        let unread = trace_with_traffic(|traffic| traffic.read_back = 0);
        assert!(check(&unread)[0].contains("read back"));
        let no_traffic = trace_with_traffic(|traffic| *traffic = Default::default());
        assert!(check(&no_traffic)[0].contains("no traffic"));
    }
}
