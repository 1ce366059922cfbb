//! Checks invariant I18 on a trace (the recorded events of a test run): acknowledged writes are
//! never lost, and no client request fails unless a fault or a bad release takes down a serving
//! database.
//!
//! It is also a violation if the run had no traffic, or if some writes were not read back.

use crate::trace::{Trace, TraceEvent};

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
        if traffic.failed > 0 && !failures_allowed {
            violations.push(format!(
                "{} of {} requests failed: {:?}",
                traffic.failed, traffic.sent, traffic.failure_samples
            ));
        }
        if traffic.read_back != traffic.acknowledged {
            violations.push(format!(
                "{} of {} acknowledged writes were read back",
                traffic.read_back, traffic.acknowledged
            ));
        }
        let lost = traffic.lost.iter();
        violations.extend(lost.map(|lost| format!("an acknowledged write was lost: {lost}")));
    }
    if sent == 0 {
        violations.push("there was no traffic".to_owned());
    }
    violations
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
