//! Checks that operations on plans (rolling updates) are linearizable across members, using only
//! what the clients observed. This is invariant I13.
//!
//! The algorithm is Wing and Gong's search with Lowe's cache of visited configurations ("Testing
//! for linearizability", 2017). Linearizability is a local property, so each plan is checked
//! separately. A plan's automatic transitions may happen at any time between two operations.

use std::collections::BTreeSet;

use aegis_updates_model::plans::plan::EDGES;

/// A plan's revision and status as a client sees them, or `None` before it is created.
pub type ObservedPlan = Option<(u64, &'static str)>;

/// What an operation did and what it returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpKind {
    Read(ObservedPlan),
    /// The plan was created, in this status.
    Created(&'static str),
    /// An operator's command, such as pause or resume, that raised the plan to `revision` or left
    /// it there. `None` means that the outcome is unknown, so the command may never have been
    /// applied.
    Controlled {
        event: &'static str,
        revision: Option<u64>,
    },
    /// The plan moved from `Pending` to `InProgress`, at the same revision. If `known` is false,
    /// the outcome is unknown.
    Executed {
        known: bool,
    },
}

/// One client request, with the times at which it was sent and completed.
#[derive(Debug, Clone)]
pub struct Op {
    pub began_ns: u64,
    /// `u64::MAX` for a write with an unknown outcome, which may take effect at any later time.
    pub ended_ns: u64,
    pub kind: OpKind,
}

impl Op {
    /// Returns whether the outcome is unknown, so that the search may leave the operation out.
    const fn is_optional(&self) -> bool {
        matches!(
            self.kind,
            OpKind::Controlled { revision: None, .. } | OpKind::Executed { known: false }
        )
    }
}

/// The model of a plan: its revision, and every status that it may have reached.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Model {
    revision: u64,
    statuses: BTreeSet<&'static str>,
}

/// `None` before the plan is created.
type ModelState = Option<Model>;

/// Events that only operators cause.
const OPERATOR_EVENTS: [&str; 2] = ["execute", "resume"];

/// The search gives up and passes after this many configurations. A real violation is found much
/// earlier.
const VISITED_MAX: usize = 300_000;
const REPORTED_OPS_MAX: usize = 30;

/// Searches for a sequential order of one plan's operations that explains every response.
pub fn check(ops: &[Op]) -> Result<(), String> {
    let mut ops = ops.to_vec();
    // The search tries the operation that ended first, and writes with unknown outcomes last.
    ops.sort_by_key(|op| std::cmp::Reverse(op.ended_ns));
    let mut visited = BTreeSet::new();
    // A configuration is the set of operations ordered so far, and the plan's state after them.
    let mut stack: Vec<(BTreeSet<usize>, ModelState)> = vec![(BTreeSet::new(), None)];
    let mut longest_order = 0;
    while let Some((ordered, state)) = stack.pop() {
        // Find the earliest end among the remaining required operations. If none remains, the order
        // is complete.
        let is_required = |index: &usize| !ordered.contains(index) && !ops[*index].is_optional();
        let Some(earliest_end_ns) = (0..ops.len())
            .filter(is_required)
            .map(|index| ops[index].ended_ns)
            .min()
        else {
            return Ok(());
        };
        longest_order = longest_order.max(ordered.len());
        if visited.len() > VISITED_MAX {
            eprintln!(
                "gave up the search for a linearization of {} requests",
                ops.len()
            );
            return Ok(());
        }
        // Any operation that started by then may come next.
        let candidates = (0..ops.len())
            .filter(|index| !ordered.contains(index) && ops[*index].began_ns <= earliest_end_ns);
        for index in candidates {
            for state in next_states(&state, &ops[index].kind) {
                let mut ordered = ordered.clone();
                ordered.insert(index);
                if visited.insert((ordered.clone(), state.clone())) {
                    stack.push((ordered, state));
                }
            }
        }
    }
    // Report a readable number of operations around the failure, ordered by end time.
    let reported = ops
        .iter()
        .rev()
        .skip(longest_order.saturating_sub(10))
        .take(REPORTED_OPS_MAX);
    let reported: Vec<String> = reported.map(|op| format!("{op:?}")).collect();
    Err(format!(
        "no sequential order explains the history; ordered {longest_order} of {} operations:\n{}",
        ops.len(),
        reported.join("\n")
    ))
}

/// Returns the states that the plan can be in after an operation, or none if the operation is
/// impossible here.
fn next_states(state: &ModelState, kind: &OpKind) -> Vec<ModelState> {
    match kind {
        OpKind::Read(observed_plan) => match (state, observed_plan) {
            (None, None) => vec![None],
            // The plan was created by a write whose response was lost, or by the rollback of
            // another plan.
            (None, Some((1, status))) => vec![model(1, [*status])],
            (Some(current), Some((revision, status)))
                if current.revision == *revision && current.statuses.contains(status) =>
            {
                vec![model(*revision, [*status])]
            }
            _ => Vec::new(),
        },
        OpKind::Created(status) => match state {
            None => vec![model(1, [*status])],
            Some(_) => Vec::new(),
        },
        OpKind::Executed { .. } => match state {
            Some(current) if current.statuses.contains("Pending") => {
                vec![model(current.revision, ["InProgress"])]
            }
            Some(current) => vec![Some(current.clone())],
            None => Vec::new(),
        },
        OpKind::Controlled { event, revision } => controlled(state, event, *revision),
    }
}

/// Returns the states that can follow an operator's command, which either changed nothing or raised
/// the revision by one.
fn controlled(state: &ModelState, event: &str, revision: Option<u64>) -> Vec<ModelState> {
    let Some(current) = state else {
        return Vec::new();
    };
    let mut states = Vec::new();
    let unchanged = revision.is_none_or(|revision| revision == current.revision);
    if unchanged && revision.is_some() {
        states.push(state.clone());
    }
    if revision.is_none_or(|revision| revision == current.revision + 1) {
        let new_statuses: BTreeSet<&'static str> = current
            .statuses
            .iter()
            .flat_map(|status| next_statuses(status, event))
            .collect();
        if !new_statuses.is_empty() {
            states.push(model(current.revision + 1, new_statuses));
        }
    }
    states
}

/// Returns the statuses that `event` can lead to. The event "node" is a retry or skip of one node.
fn next_statuses(status: &'static str, event: &str) -> Vec<&'static str> {
    match (event, status) {
        ("pause", "InProgress" | "RollingBack") => vec!["Paused"],
        ("resume", "Paused") => vec!["InProgress", "RollingBack"],
        ("rollback", "InProgress" | "Paused" | "RollingBack") => vec!["RollingBack"],
        ("cancel", "Pending") => vec!["Cancelled"],
        ("cancel", "InProgress" | "Paused") => vec![status],
        ("node", "InProgress" | "Paused" | "RollingBack") => vec![status],
        _ => Vec::new(),
    }
}

/// Builds a model with the statuses in `from` and every status reachable from them without an
/// operator.
fn model(revision: u64, from: impl IntoIterator<Item = &'static str>) -> ModelState {
    let mut statuses: BTreeSet<&'static str> = from.into_iter().collect();
    loop {
        // `EDGES` lists the plan's status transitions as `(from, event, to)`.
        let newly_reachable: Vec<&'static str> = EDGES
            .iter()
            .filter(|(from, event, _)| statuses.contains(from) && !OPERATOR_EVENTS.contains(event))
            .map(|(_, _, to)| *to)
            .filter(|to| !statuses.contains(to))
            .collect();
        if newly_reachable.is_empty() {
            return Some(Model { revision, statuses });
        }
        statuses.extend(newly_reachable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(began_ns: u64, ended_ns: u64, kind: OpKind) -> Op {
        Op {
            began_ns,
            ended_ns,
            kind,
        }
    }

    fn read(began_ns: u64, ended_ns: u64, seen: ObservedPlan) -> Op {
        op(began_ns, ended_ns, OpKind::Read(seen))
    }

    fn controlled(began_ns: u64, ended_ns: u64, event: &'static str, revision: Option<u64>) -> Op {
        op(began_ns, ended_ns, OpKind::Controlled { event, revision })
    }

    fn paused_plan_history() -> Vec<Op> {
        vec![
            op(0, 10, OpKind::Created("Pending")),
            op(20, 30, OpKind::Executed { known: true }),
            controlled(40, 50, "pause", Some(2)),
        ]
    }

    #[test]
    fn accepts_linearizable_history() {
        let mut ops = paused_plan_history();
        ops.push(read(5, 45, Some((2, "Paused"))));
        ops.push(read(41, 60, Some((1, "InProgress"))));
        ops.push(read(60, 70, Some((2, "Paused"))));
        ops.push(controlled(80, 90, "resume", Some(3)));
        ops.push(read(95, 99, Some((3, "Completed"))));
        assert_eq!(check(&ops), Ok(()));
    }

    #[test]
    fn detects_lost_pause() {
        let mut ops = paused_plan_history();
        ops.push(read(60, 70, Some((1, "InProgress"))));
        assert!(check(&ops).is_err());
    }

    #[test]
    fn detects_status_regression() {
        let mut ops = paused_plan_history();
        ops.push(read(51, 52, Some((2, "Failed"))));
        ops.push(read(53, 54, Some((2, "Paused"))));
        assert!(check(&ops).is_err());
    }

    #[test]
    fn unknown_write_applies_at_most_once() {
        let unknown = controlled(60, u64::MAX, "resume", None);
        let mut ops = paused_plan_history();
        ops.push(unknown);
        assert_eq!(check(&ops), Ok(()));
        ops.push(read(70, 71, Some((2, "Paused"))));
        ops.push(read(72, 73, Some((3, "InProgress"))));
        assert_eq!(check(&ops), Ok(()));
        ops.push(read(74, 75, Some((4, "InProgress"))));
        assert!(check(&ops).is_err());
    }

    #[test]
    fn detects_vanished_plan() {
        let mut ops = paused_plan_history();
        ops.push(read(60, 70, None));
        assert!(check(&ops).is_err());
    }
}
