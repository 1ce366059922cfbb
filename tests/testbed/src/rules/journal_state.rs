//! A model of the cluster state, for the invariant checks that evaluate one journal fact against
//! the state just before it. A test suite that sees only the journal rebuilds the model by applying
//! every fact from the first. A suite that sees the real state can fill it in directly.
//!
//! A grant is the leader's decision to update or roll back a node. A permit is the host's committed
//! request to drain, restart or start its database. `Fact::Answered` is the host's result.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::intent::{Evidence, PermitKind};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::strategy::Strategy;

/// The members, plans and restrictions at one position in the journal.
#[derive(Debug, Clone, Default)]
pub struct JournalState {
    /// The strategy of the active plan.
    pub strategy: Strategy,
    /// Current and former members. Removed nodes are kept because a name's generations continue if
    /// it rejoins.
    pub nodes: BTreeMap<NodeName, Node>,
    /// The latest term in which a leadership transfer (handoff) failed.
    pub handoff_failed_in: Option<u64>,
    /// The number of voters, or `None` until the journal has recorded a membership change.
    pub voters: Option<usize>,
    /// The version that each plan installs.
    pub plan_versions: BTreeMap<PlanId, String>,
    /// The versions that no plan may install.
    pub quarantined: BTreeSet<String>,
    /// The plans for which an operator has overridden `Gate::Outsiders`, the safety check for other
    /// unhealthy or unknown nodes.
    pub outsiders_overridden: BTreeSet<PlanId>,
}

/// The state of one node.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// `None` if the node has been removed.
    pub member: Option<MemberId>,
    /// `Some` while the node holds a slot, the right to be down for an update. The value is whether
    /// the node was healthy when it got the slot.
    pub slot: Option<bool>,
    /// The latest plan that includes the node, and whether that plan skipped it.
    pub plan_membership: Option<(PlanId, bool)>,
    /// The newest generation, a per-node counter that increases with each instruction from the
    /// leader.
    pub newest_generation: Generation,
    /// Whether the host has reported a result for the newest generation.
    pub has_result: bool,
    /// The generation and term of the latest grant.
    pub granted: Option<(Generation, u64)>,
    /// The latest attempt of each kind of permit in the newest generation.
    pub attempts: BTreeMap<PermitKind, u64>,
}

impl JournalState {
    /// Returns the state before the first fact. All plans are assumed to use `strategy`.
    pub fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            ..Self::default()
        }
    }

    pub fn members(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.member.is_some())
    }

    /// Returns how many other databases must stay healthy while one is updated.
    pub fn healthy_min(&self) -> usize {
        self.strategy.min_available_of(self.members().count())
    }

    /// Applies a fact to the state.
    pub fn apply(&mut self, term: u64, fact: &Fact) {
        match fact {
            Fact::ClusterFormed { node, member, .. } | Fact::NodeJoined { node, member } => {
                self.node(node).member = Some(*member);
            }
            Fact::NodeRemoved { node } => {
                let newest = self.node(node).newest_generation;
                *self.node(node) = Node {
                    newest_generation: newest,
                    ..Node::default()
                };
            }
            Fact::MembershipChanged { voters, .. } => self.voters = Some(voters.len()),
            Fact::PlanCreated {
                plan,
                version: Some(version),
                ..
            } => {
                self.plan_versions.insert(*plan, version.clone());
            }
            Fact::HandoffFailed { .. } => self.handoff_failed_in = Some(term),
            Fact::NodeStatus { plan, node, to, .. } => {
                self.node(node).plan_membership = Some((*plan, to == "Skipped"));
            }
            Fact::SlotFreed { node, .. } => self.node(node).slot = None,
            Fact::Granted {
                node,
                generation,
                first,
                evidence,
                ..
            } => {
                let was_healthy = evidence
                    .iter()
                    .any(|sample| sample.node == *node && sample.healthy);
                let node = self.advance_generation(node, *generation);
                node.granted = Some((*generation, term));
                // `first` is set if this grant gave the node its slot.
                if *first {
                    node.slot = Some(was_healthy);
                }
            }
            Fact::Permitted {
                node,
                generation,
                kind,
                attempt,
            } => {
                let node = self.advance_generation(node, *generation);
                node.attempts.insert(*kind, *attempt);
            }
            Fact::Answered {
                node, generation, ..
            } => self.advance_generation(node, *generation).has_result = true,
            Fact::Reverted { node, generation }
            | Fact::StepEntered {
                node, generation, ..
            } => {
                self.advance_generation(node, *generation);
            }
            _ => self.apply_restriction(fact),
        }
    }

    /// Applies quarantines and overrides of safety checks.
    fn apply_restriction(&mut self, fact: &Fact) {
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
                self.outsiders_overridden.retain(|other| other != plan);
                self.outsiders_overridden
                    .extend((!withdrawn).then_some(*plan));
            }
            _ => {}
        }
    }

    fn node(&mut self, name: &NodeName) -> &mut Node {
        self.nodes.entry(name.clone()).or_default()
    }

    /// Returns the node, after advancing it to `generation` if that is newer. A new generation has
    /// no result and no permits.
    fn advance_generation(&mut self, name: &NodeName, generation: Generation) -> &mut Node {
        let node = self.node(name);
        if generation > node.newest_generation {
            node.newest_generation = generation;
            node.has_result = false;
            node.attempts.clear();
        }
        node
    }
}

/// Returns a node's health according to a grant's samples, or `None` if its sample is missing or
/// too old.
pub fn sampled_health(evidence: &[Evidence], name: &NodeName) -> Option<bool> {
    let sample = evidence.iter().find(|candidate| candidate.node == *name);
    sample
        .filter(|candidate| candidate.age_ms <= HEALTH_AGE_MAX.0)
        .map(|candidate| candidate.healthy)
}
