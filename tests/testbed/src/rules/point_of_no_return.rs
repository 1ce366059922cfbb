//! Checks invariant I21 on a trace: a rollback is possible until the plan's point of no return.
//! After it, a rollback request is rejected before it starts, and no rollback happens
//! automatically.
//!
//! A plan that is marked irreversible passes that point when it may first restart a database, which
//! the journal records as `Fact::NoReturn`. `Fact::Granted` is the leader's decision to update or
//! roll back a node.

use std::collections::BTreeSet;

use aegis_updates_cluster::journal::fact::Fact;

use crate::trace::{Trace, TraceEvent};

pub fn check(trace: &Trace) -> Vec<String> {
    let (mut past_no_return, mut violations) = (BTreeSet::new(), Vec::new());
    for entry in trace.all_facts() {
        match &entry.fact {
            Fact::NoReturn { plan, .. } => drop(past_no_return.insert(*plan)),
            Fact::PlanStatus { plan, to, .. }
                if to == "RollingBack" && past_no_return.contains(plan) =>
            {
                violations.push(format!(
                    "{plan} started a rollback after its point of no return"
                ));
            }
            Fact::Granted {
                plan, node, goal, ..
            } if goal == "rollback" && past_no_return.contains(plan) => {
                violations.push(format!(
                    "{node} was granted a rollback after the point of no return of {plan}"
                ));
            }
            _ => {}
        }
    }
    for event in &trace.events {
        let TraceEvent::RollbackRequested { plan, error_code } = event else {
            continue;
        };
        match (past_no_return.contains(plan), error_code.as_deref()) {
            (true, Some("past_no_return")) | (false, None) => {}
            (true, other) => violations.push(format!(
                "{plan} is past its point of no return, but a rollback request returned {other:?}"
            )),
            (false, Some(why)) => violations.push(format!(
                "the rollback of {plan} was rejected before its point of no return: {why}"
            )),
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::ids::PlanId;

    use super::*;
    use crate::rules::fixtures::{all_healthy, fact, granted, node, valid_trace};

    #[test]
    fn detects_rollback_rejected_early_or_allowed_late() {
        let plan = PlanId(1);
        let past_no_return = || {
            fact(
                50,
                2,
                Fact::NoReturn {
                    plan,
                    node: node("n2"),
                },
            )
        };
        let rollback_request = |error_code: Option<&str>| TraceEvent::RollbackRequested {
            plan,
            error_code: error_code.map(str::to_owned),
        };
        let rolling_back = Fact::PlanStatus {
            plan,
            from: "InProgress".to_owned(),
            to: "RollingBack".to_owned(),
            detail: None,
        };
        let rollback_grant = || granted(51, "n2", 2, "rollback", all_healthy());
        for (extra_events, expected_count) in [
            (vec![rollback_grant(), rollback_request(None)], 0),
            (
                vec![past_no_return(), rollback_request(Some("past_no_return"))],
                0,
            ),
            (vec![rollback_request(Some("past_no_return"))], 1),
            (vec![past_no_return(), rollback_request(None)], 1),
            (vec![past_no_return(), rollback_grant()], 1),
            (vec![past_no_return(), fact(51, 2, rolling_back)], 1),
        ] {
            let mut trace = valid_trace();
            trace.events.extend(extra_events.clone());
            assert_eq!(check(&trace).len(), expected_count, "{extra_events:?}");
        }
    }
}
