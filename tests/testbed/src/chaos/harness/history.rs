//! Records the clients' requests in a chaos round, with their times and responses. At the end of
//! the round, the history is checked for lost writes (invariant I12) and linearizability (invariant
//! I13). Clients read the state, create tokens and control plans (rolling updates).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::PlanId;
use tokio::time::Instant;

use super::checks::durability::WriteOutcome;
use super::checks::linearizability::{ObservedPlan, Op, OpKind};
use super::checks::real_time_order::IndexedRequest;
use super::checks::{durability, linearizability, real_time_order};

pub struct History {
    start: Instant,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    is_incomplete: bool,
    /// Every successful read and write, with its log index.
    requests: Vec<IndexedRequest>,
    reads: Vec<Read>,
    /// The writes that control a plan.
    writes: Vec<(PlanId, Op)>,
    /// The outcome of each write that creates a token, by the token's name.
    tokens: BTreeMap<String, WriteOutcome>,
}

/// A read's start and end times, and the revision and status that it saw for each plan.
type Read = (u64, u64, BTreeMap<PlanId, (u64, &'static str)>);

impl Default for History {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            records: Mutex::default(),
        }
    }
}

impl History {
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub fn record_read(&self, began_ns: u64, state: &State) {
        let ended_ns = self.now_ns();
        let plans = state.plans.iter();
        let plans = plans.map(|(id, plan)| (*id, (plan.revision, plan.status.name())));
        let mut records = self.records.lock().unwrap();
        records.reads.push((began_ns, ended_ns, plans.collect()));
        records.requests.push(IndexedRequest {
            description: "a read".to_owned(),
            began_ns,
            ended_ns,
            index: state.head.applied,
            is_write: false,
        });
    }

    /// Records an acknowledged write and its log index, for the real-time order check.
    pub fn record_index(&self, request_name: &str, began_ns: u64, index: u64) {
        let ended_ns = self.now_ns();
        self.records.lock().unwrap().requests.push(IndexedRequest {
            description: request_name.to_owned(),
            began_ns,
            ended_ns,
            index,
            is_write: true,
        });
    }

    /// Records a write to a plan. If its outcome is not `known`, it has no end time and may take
    /// effect at any later point.
    pub fn record_write(&self, plan: PlanId, began_ns: u64, known: bool, kind: OpKind) {
        let ended_ns = if known { self.now_ns() } else { u64::MAX };
        let op = Op {
            began_ns,
            ended_ns,
            kind,
        };
        self.records.lock().unwrap().writes.push((plan, op));
    }

    /// Notes a write that is not recorded. No order of the recorded ones then has to explain a plan.
    pub fn mark_incomplete(&self) {
        self.records.lock().unwrap().is_incomplete = true;
    }

    pub fn record_token(&self, name: String, outcome: WriteOutcome) {
        self.records.lock().unwrap().tokens.insert(name, outcome);
    }

    /// Checks the history against the cluster's final state and returns the violations.
    pub fn check(&self, state: &State) -> Vec<String> {
        let records = self.records.lock().unwrap();
        let mut violations = Vec::new();
        let mut record_result = |invariant: &str, record_result: Result<(), String>| {
            if let Err(detail) = record_result {
                violations.push(format!("{invariant}: {detail}"));
            }
        };
        let present = state.tokens.keys().cloned().collect();
        record_result("I12", durability::check(&records.tokens, &present));
        record_result(
            "I13 (real-time order)",
            real_time_order::check(&records.requests),
        );
        for plan in records.plans() {
            if !records.is_incomplete {
                let result = linearizability::check(&records.history_of(plan));
                record_result("I13", result.map_err(|detail| format!("{plan}: {detail}")));
            }
            if !state.plans.contains_key(&plan) {
                record_result(
                    "I12",
                    Err(format!(
                        "{plan} was observed, but is missing from the final state"
                    )),
                );
            }
        }
        violations
    }

    /// Formats the whole history, so that two runs can be compared.
    pub fn trace(&self) -> String {
        let records = self.records.lock().unwrap();
        format!(
            "{:?} {:?} {:?} {:?}",
            records.requests, records.reads, records.writes, records.tokens
        )
    }

    pub fn size(&self) -> usize {
        self.records.lock().unwrap().requests.len()
    }
}

impl Records {
    /// Returns every plan that a read or an acknowledged write has shown to exist.
    fn plans(&self) -> BTreeSet<PlanId> {
        let read_plans = self.reads.iter().flat_map(|(_, _, plans)| plans.keys());
        let acknowledged_plan =
            |(plan, op): &(PlanId, Op)| (op.ended_ns < u64::MAX).then_some(*plan);
        read_plans
            .copied()
            .chain(self.writes.iter().filter_map(acknowledged_plan))
            .collect()
    }

    /// Returns the operations on one plan. A read that lacks the plan is included only if it
    /// started after a client had learned of the plan.
    fn history_of(&self, plan: PlanId) -> Vec<Op> {
        let writes = self.writes.iter().filter(|(plan_id, _)| *plan_id == plan);
        let mut ops: Vec<Op> = writes.map(|(_, op)| op.clone()).collect();
        let reads_with_plan = self
            .reads
            .iter()
            .filter(|(_, _, plans)| plans.contains_key(&plan));
        let first_seen_ns = reads_with_plan.map(|(_, ended_ns, _)| *ended_ns);
        let first_seen_ns = first_seen_ns.chain(ops.iter().map(|op| op.ended_ns)).min();
        for (began_ns, ended_ns, plans) in &self.reads {
            let observed_plan: ObservedPlan = plans.get(&plan).copied();
            if observed_plan.is_some()
                || first_seen_ns.is_some_and(|first_seen_ns| *began_ns > first_seen_ns)
            {
                ops.push(Op {
                    began_ns: *began_ns,
                    ended_ns: *ended_ns,
                    kind: OpKind::Read(observed_plan),
                });
            }
        }
        ops
    }
}
