//! Checks invariant I18 on a trace (the recorded events of a test run): acknowledged writes are
//! never lost, and no client request fails unless a fault or a bad release takes down a serving
//! database.
//!
//! A run without traffic, or in which some writes were not read back, also counts as a violation.

use crate::trace::{Trace, TraceEvent};

pub fn check(trace: &Trace) -> Vec<String> {
    let failures_allowed = trace.faults().any(|fault| !fault.databases.is_empty())
        || trace.plans().any(|plan| plan.harms_clients);
    let mut found = Vec::new();
    let mut sent = 0;
    for line in &trace.events {
        let TraceEvent::Traffic(traffic) = line else {
            continue;
        };
        sent += traffic.sent;
        if traffic.failed > 0 && !failures_allowed {
            found.push(format!(
                "{} of {} requests failed: {:?}",
                traffic.failed, traffic.sent, traffic.quoted
            ));
        }
        if traffic.read_back != traffic.acknowledged {
            found.push(format!(
                "{} of {} acknowledged writes were looked for",
                traffic.read_back, traffic.acknowledged
            ));
        }
        let lost = traffic.lost.iter();
        found.extend(lost.map(|lost| format!("an acknowledged write is lost: {lost}")));
    }
    if sent == 0 {
        found.push("there was no traffic".to_owned());
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{fault, valid_trace};

    fn with(change: impl Fn(&mut crate::trace::Traffic)) -> Trace {
        let mut trace = valid_trace();
        for line in &mut trace.events {
            if let TraceEvent::Traffic(traffic) = line {
                change(traffic);
            }
        }
        trace
    }

    #[test]
    fn detects_failed_requests_and_lost_writes() {
        assert_eq!(check(&valid_trace()), Vec::<String>::new());
        let mut failed = with(|traffic| traffic.failed = 1);
        assert!(check(&failed)[0].contains("requests failed"));
        failed.events.push(fault("kill", &[], &["n1"]));
        assert_eq!(check(&failed), Vec::<String>::new());
        let mut lost = with(|traffic| traffic.lost.push("key".to_owned()));
        lost.events.push(fault("kill", &[], &["n1"]));
        assert!(check(&lost)[0].contains("is lost"));
        let unread = with(|traffic| traffic.read_back = 0);
        assert!(check(&unread)[0].contains("looked for"));
        let no_traffic = with(|traffic| *traffic = Default::default());
        assert!(check(&no_traffic)[0].contains("no traffic"));
    }
}
