//! How the cluster stood just before a fact, which the journal's own rules judge it against. A net that has only the
//! journal follows the facts from the first; one that sees the state may fill it in from there.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_core::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_core::base::limits::HEALTH_AGE_MAX;
use aegis_updates_core::fleet::intent::{Evidence, PermitKind};
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::strategy::Strategy;

#[derive(Debug, Clone, Default)]
pub struct Standing {
    /// Of the plan that is live.
    pub strategy: Strategy,
    /// Who is a member, and who was: a name keeps its generations.
    pub nodes: BTreeMap<NodeName, Node>,
    pub handoff_failed_in: Option<u64>,
    /// `None` until the log has said it.
    pub voters: Option<usize>,
    /// The release of each plan, and those that no plan may bring.
    pub brings: BTreeMap<PlanId, String>,
    pub quarantined: BTreeSet<String>,
    /// Plans that somebody lets go on beside unhealthy and unknown nodes.
    pub past_outsiders: BTreeSet<PlanId>,
}

#[derive(Debug, Clone, Default)]
pub struct Node {
    /// `None`: removed.
    pub member: Option<MemberId>,
    /// While it holds a slot: whether it served when it got it.
    pub slot: Option<bool>,
    /// The newest plan that it is part of, and whether that plan has skipped it.
    pub part: Option<(PlanId, bool)>,
    pub newest: Generation,
    pub answered: bool,
    pub granted: Option<(Generation, u64)>,
    /// The newest attempt of each permit of the newest generation.
    pub attempts: BTreeMap<PermitKind, u64>,
}

impl Standing {
    /// Before anything was written; all plans to come have this strategy.
    pub fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            ..Self::default()
        }
    }

    pub fn members(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.member.is_some())
    }

    /// How many databases must stay healthy beside one that is taken.
    pub fn healthy_min(&self) -> usize {
        self.strategy.min_available_of(self.members().count())
    }

    /// Takes in what a fact changes.
    pub fn take(&mut self, term: u64, fact: &Fact) {
        match fact {
            Fact::ClusterFormed { node, member, .. } | Fact::NodeJoined { node, member } => {
                self.node(node).member = Some(*member);
            }
            Fact::NodeRemoved { node } => {
                let newest = self.node(node).newest;
                *self.node(node) = Node {
                    newest,
                    ..Node::default()
                };
            }
            Fact::MembershipChanged { voters, .. } => self.voters = Some(voters.len()),
            Fact::PlanCreated {
                plan,
                version: Some(version),
                ..
            } => {
                self.brings.insert(*plan, version.clone());
            }
            Fact::HandoffFailed { .. } => self.handoff_failed_in = Some(term),
            Fact::NodeStatus { plan, node, to, .. } => {
                self.node(node).part = Some((*plan, to == "Skipped"));
            }
            Fact::SlotFreed { node, .. } => self.node(node).slot = None,
            Fact::Granted {
                node,
                generation,
                first,
                evidence,
                ..
            } => {
                let served = evidence
                    .iter()
                    .any(|seen| seen.node == *node && seen.healthy);
                let node = self.acts(node, *generation);
                node.granted = Some((*generation, term));
                if *first {
                    node.slot = Some(served);
                }
            }
            Fact::Permitted {
                node,
                generation,
                kind,
                attempt,
            } => {
                let node = self.acts(node, *generation);
                node.attempts.insert(*kind, *attempt);
            }
            Fact::Answered {
                node, generation, ..
            } => self.acts(node, *generation).answered = true,
            Fact::Reverted { node, generation }
            | Fact::StepEntered {
                node, generation, ..
            } => {
                self.acts(node, *generation);
            }
            _ => self.take_order(fact),
        }
    }

    /// What is forbidden or allowed for a while.
    fn take_order(&mut self, fact: &Fact) {
        match fact {
            Fact::Quarantined { version, .. } => {
                self.quarantined.insert(version.clone());
            }
            Fact::QuarantineLifted { version, .. } => {
                self.quarantined.remove(version);
            }
            Fact::GateOverridden {
                plan,
                gate: Gate::Outsiders,
                withdrawn,
            } => {
                self.past_outsiders.retain(|other| other != plan);
                self.past_outsiders.extend((!withdrawn).then_some(*plan));
            }
            _ => {}
        }
    }

    fn node(&mut self, name: &NodeName) -> &mut Node {
        self.nodes.entry(name.clone()).or_default()
    }

    /// A newer generation begins with nothing answered and nothing permitted.
    fn acts(&mut self, name: &NodeName, generation: Generation) -> &mut Node {
        let node = self.node(name);
        if generation > node.newest {
            node.newest = generation;
            node.answered = false;
            node.attempts.clear();
        }
        node
    }
}

/// What the evidence of a grant says of a node; `None` when it is not there, or too old to count.
pub fn seen(evidence: &[Evidence], name: &NodeName) -> Option<bool> {
    let of = evidence.iter().find(|seen| seen.node == *name);
    of.filter(|seen| seen.age_ms <= HEALTH_AGE_MAX.0)
        .map(|seen| seen.healthy)
}
