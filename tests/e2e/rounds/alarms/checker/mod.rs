//! Compares what the nodes hold after a step with the alarms that `status` reports.

mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::cluster::script::Step as ClusterStep;
use super::script::Step;

const VAULT: &str = "vault";
pub const SQL: &str = "sql";
const UNCOUNTED: &str = "uncounted";
const REPLICATED_WRITES: &str = "replicated-writes";
/// The models that a round writes and reads back.
pub const MODELS: [&str; 3] = [VAULT, "keys", SQL];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// `status` reports a loss or a possible loss, without a loss or a gap.
    FalseAlarm,
    /// A record is gone, has another value or is back, and its node has no alarm for that model.
    MissedLoss,
    StepFailed,
}

/// The value of each record, by model and name.
pub type Records = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Debug, Deserialize)]
pub struct Observation {
    pub exit_code: i32,
    /// By port, or by host number if there are several hosts.
    pub nodes: BTreeMap<u16, Node>,
}

#[derive(Debug, Deserialize)]
pub struct Node {
    /// The records that the node held after the previous step, with the writes since then.
    pub acknowledged: Records,
    pub held: Records,
    /// The models that `status` reports as lost, possibly lost or missing.
    pub alarms: BTreeSet<String>,
}

impl Node {
    pub fn has_lost(&self, model: &str) -> bool {
        self.acknowledged[model] != self.held[model]
    }

    pub fn has_alarm_for(&self, model: &str) -> bool {
        self.alarms.iter().any(|alarm| model_of(alarm) == model)
    }

    /// A round does not read the other models back, so any loss confirms an alarm about them.
    fn confirms(&self, model: &str) -> bool {
        if MODELS.contains(&model) {
            self.has_lost(model)
        } else {
            MODELS.iter().any(|other| self.has_lost(other))
        }
    }
}

fn model_of(alarm: &str) -> &str {
    if alarm == REPLICATED_WRITES {
        SQL
    } else {
        alarm
    }
}

/// `in_memory` is the port of the node without a data directory.
pub fn check(
    refills_secret: bool,
    in_memory: Option<u16>,
    step: Step,
    after: &Observation,
) -> Vec<(Harm, String)> {
    compare(after, |port, alarm| match alarm {
        // Without an export, the daemon cannot tell whether the refill has restored every secret.
        VAULT => {
            refills_secret
                && step.abruptly_stopped_node() == Some(port)
                && !after.nodes[&port].acknowledged[VAULT].is_empty()
        }
        // After a kill, nothing shows that a node without a data directory was still empty.
        UNCOUNTED => step == Step::Kill(port) && in_memory == Some(port),
        _ => false,
    })
}

pub fn check_cluster(step: ClusterStep, after: &Observation) -> Vec<(Harm, String)> {
    compare(after, |host, alarm| {
        let has_gap = match alarm {
            // A peer's SQL changed during an outage that no listener covered. Outside a plan, only
            // a missed row is a loss.
            REPLICATED_WRITES => matches!(step, ClusterStep::OutageInPlan(_, _, Some(_))),
            // The monitor's last write may be lost, and the round does not read it back.
            VAULT => step.is_monitored(),
            _ => false,
        };
        has_gap && host == step.host()
    })
}

/// `has_gap` returns whether a gap in a node's protection justifies an alarm without a loss.
fn compare(after: &Observation, has_gap: impl Fn(u16, &str) -> bool) -> Vec<(Harm, String)> {
    let mut harms = Vec::new();
    if after.exit_code != 0 {
        harms.push((Harm::StepFailed, format!("exit code {}", after.exit_code)));
    }
    for (port, node) in &after.nodes {
        for alarm in &node.alarms {
            let is_justified = node.confirms(model_of(alarm)) || has_gap(*port, alarm);
            if !is_justified {
                harms.push((Harm::FalseAlarm, format!("{alarm} on {port}: {node:?}")));
            }
        }
        for model in MODELS {
            if node.has_lost(model) && !node.has_alarm_for(model) {
                harms.push((Harm::MissedLoss, format!("{model} on {port}: {node:?}")));
            }
        }
    }
    harms
}
