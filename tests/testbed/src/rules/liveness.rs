//! Checks invariant I11 on a trace: once faults stop, every plan ends or pauses for an operator
//! within the trace's deadline, and no node with a healthy database stays drained.

use crate::trace::Trace;

const SETTLED_STATUSES: [&str; 5] = ["Completed", "Failed", "RolledBack", "Cancelled", "Paused"];

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = Vec::new();
    for plan in trace.plans() {
        if !trace.final_states().any(|state| state.plan == plan.id) {
            violations.push(format!("{} never ended or paused", plan.id));
        }
    }
    for state in trace.final_states() {
        if !SETTLED_STATUSES.contains(&state.status.as_str()) {
            violations.push(format!("{} is still {}", state.plan, state.status));
        }
        // The deadline counts from the end of the last fault, or from the start of the run.
        let earlier_faults = trace.faults().filter(|fault| fault.from_ms <= state.at_ms);
        let last_fault_end_ms = earlier_faults.map(|fault| fault.until_ms).max();
        let since_ms = last_fault_end_ms
            .unwrap_or_default()
            .max(trace.header.from_ms);
        let elapsed_ms = state.at_ms.saturating_sub(since_ms);
        if elapsed_ms > trace.header.settle_within_ms {
            violations.push(format!("{} settled only after {elapsed_ms} ms", state.plan));
        }
        for (name, ready) in &state.ready {
            // A database has a version only while it is healthy.
            if !ready && trace.version_at(name, state.at_ms).is_some() {
                violations.push(format!("{name} is healthy but out of rotation"));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{final_state, valid_trace};
    use crate::trace::TraceEvent;

    #[test]
    fn detects_unfinished_or_late_plan() {
        assert_eq!(check(&valid_trace()), Vec::<String>::new());
        let mut without_final_state = valid_trace();
        without_final_state
            .events
            .retain(|event| !matches!(event, TraceEvent::FinalState(_)));
        assert!(check(&without_final_state)[0].contains("never ended or paused"));
        let mut unfinished = valid_trace();
        unfinished.events.push(final_state(8_000, "InProgress"));
        assert!(check(&unfinished)[0].contains("still InProgress"));
        let mut late = valid_trace();
        late.events.push(final_state(1_000_000, "Completed"));
        assert!(check(&late)[0].contains("after 999000 ms"));
    }

    #[test]
    fn detects_node_left_drained() {
        let mut trace = valid_trace();
        for event in &mut trace.events {
            if let TraceEvent::FinalState(state) = event {
                state.ready.insert("n2".to_owned(), false);
            }
        }
        assert!(check(&trace)[0].contains("out of rotation"));
    }
}
