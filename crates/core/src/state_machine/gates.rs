//! The gates of a grant that rest on replicated state and on recorded evidence. `decide` asks them before it
//! proposes, applying the grant asks them again, and a permit asks the one that may have shut since: one function a
//! gate, so that leader and log cannot come to think differently. What only the leader sees is in `decision::gates`.

use super::held;
use super::preconditions::snapshot_gate;
use super::state::State;
use crate::base::ids::{MemberId, NodeName};
use crate::base::shared::in_order;
use crate::base::text::few;
use crate::fleet::node::Node;
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::plan::{Canary, Plan};
use crate::plans::progress::{Progress, Status};
use crate::plans::spec::Kind;
use crate::plans::strategy::Order;

/// What the leader knew of every database when it decided. It is recorded in the grant, since no other member could
/// repeat it.
pub struct Seen<'a>(Vec<(&'a NodeName, bool)>);

impl<'a> Seen<'a> {
    /// Of each node that was heard, whether it is healthy.
    pub fn new(heard: impl IntoIterator<Item = (&'a NodeName, bool)>) -> Self {
        let mut heard: Vec<_> = heard.into_iter().collect();
        heard.sort_by_key(|(name, _)| *name);
        Self(heard)
    }

    /// `None`: it was not heard, or too long ago.
    pub fn healthy(&self, node: &NodeName) -> Option<bool> {
        let at = self.0.binary_search_by_key(&node, |(name, _)| name).ok()?;
        self.0.get(at).map(|(_, healthy)| *healthy)
    }

    /// As `healthy`, for nodes that are asked in the order of their names.
    fn in_order(&self) -> impl FnMut(&NodeName) -> Option<bool> {
        in_order(self.0.iter().copied())
    }

    pub fn is_sick(&self, node: &NodeName) -> bool {
        self.healthy(node) == Some(false)
    }
}

/// Every gate that is shut for updating this node.
pub fn for_update(state: &State, seen: &Seen<'_>, plan: &Plan, node: &Node) -> Vec<BlockedGate> {
    let gates = [
        slot(state, plan, node).and_then(|()| canaries(plan, node)),
        databases(state, seen, plan, node),
        outsiders(state, seen, plan, node),
        previous_wave(state, seen, plan, node),
        snapshot_gate(state, plan),
    ];
    let mut blocked: Vec<BlockedGate> = gates.into_iter().filter_map(Result::err).collect();
    blocked.retain(|blocked| !plan.overridden.contains(&blocked.gate));
    blocked.splice(..0, held::told_to_wait(state, plan).err());
    blocked
}

/// Every gate that is shut for taking this node back.
///
/// An unhealthy node (`sick`) waits for nothing. Two nodes run a release that crashes an hour after its start: if the
/// second had to wait until the first is well, and the first were a host that never answers, the second would stay
/// down for ever although its old binary lies beside it.
pub fn for_rollback(
    state: &State,
    seen: &Seen<'_>,
    plan: &Plan,
    node: &Node,
    sick: bool,
) -> Vec<BlockedGate> {
    if sick {
        return Vec::new();
    }
    let gates = [
        slot_to_go_back(state, seen, plan, node),
        databases(state, seen, plan, node),
    ];
    gates.into_iter().filter_map(Result::err).collect()
}

/// A free slot, counted over the whole cluster and without the candidate's own.
///
/// The slot is what carries safety. A leader decides to take n2, is frozen, and its entry arrives after another leader
/// took n3: revision and generation still fit, both hosts ask for their permits in time, and two databases are down.
/// So the slots are counted when the grant is applied, by every member alike.
fn slot(state: &State, plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
    let holders: Vec<&str> = state
        .slots_besides(&candidate.name)
        .map(|node| node.name.as_str())
        .collect();
    if holders.len() < slots_max(state, plan) as usize {
        return Ok(());
    }
    let detail = format!("waiting for {} to return to service", few(&holders));
    Err(BlockedGate::new(Gate::Slot, detail))
}

/// Until a person has seen the canaries there are slots for them alone. A plan pauses only when no node is in hand, and
/// with two at a time one always would be.
fn canaries(plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
    let wanted = plan.strategy.canary as usize;
    if wanted == 0 || plan.canary == Canary::Passed {
        return Ok(());
    }
    let went = |(name, node): &(&NodeName, &Progress)| match node.status {
        _ if **name == candidate.name => false,
        Status::Updating { .. } => true,
        Status::Updated => node.permitted,
        _ => false,
    };
    let first = plan.nodes.iter().filter(went);
    let first: Vec<&str> = first.map(|(name, _)| name.as_str()).collect();
    if first.len() < wanted {
        return Ok(());
    }
    let detail = format!(
        "waiting for the canary stage on {} to be confirmed",
        few(&first)
    );
    Err(BlockedGate::new(Gate::Slot, detail))
}

/// Slots and databases are counted over the cluster, so of several live plans the strictest one's numbers count.
fn slots_max(state: &State, plan: &Plan) -> u32 {
    let others = state.live_plans().map(|plan| plan.strategy.max_unavailable);
    others.fold(plan.strategy.max_unavailable, u32::min)
}

fn databases_needed(state: &State, plan: &Plan) -> usize {
    let nodes = state.nodes.len();
    let others = state
        .live_plans()
        .map(|plan| plan.strategy.min_available_of(nodes));
    others.fold(plan.strategy.min_available_of(nodes), usize::max)
}

/// A healthy node that goes back has a slot already, or needs a free one like any other.
///
/// A slot that was got for being unhealthy is no place among the healthy ones. n2 crashed and was taken beside n3,
/// which was in hand; then it recovered. Taken back on that slot as a healthy node, it would be the second one down by
/// plan where one may be.
fn slot_to_go_back(
    state: &State,
    seen: &Seen<'_>,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    match &node.slot {
        Some(held) if held.was_healthy => Ok(()),
        Some(_) if budget_has_room(state, &node.name, slots_max(state, plan)) => Ok(()),
        Some(_) => {
            let detail = "the node has recovered, so its rollback waits until another node returns to service";
            Err(BlockedGate::new(Gate::Slot, detail))
        }
        None => {
            slot(state, plan, node)?;
            match seen.healthy(&node.name) {
                Some(_) => Ok(()),
                None => Err(unheard(Gate::SafeToStop, &node.name)),
            }
        }
    }
}

/// True while fewer other nodes than `max` hold a slot as healthy ones: healthy when they got it, or when they
/// were taken last. A node that got its slot for being unhealthy has no place among them until it is taken so.
fn budget_has_room(state: &State, except: &NodeName, max: u32) -> bool {
    let counts = |node: &&Node| {
        let got = node.slot.as_ref().is_some_and(|slot| slot.was_healthy);
        let intent = node.intent.as_ref();
        let taken = intent.and_then(|intent| intent.granted.as_ref());
        got || taken.is_some_and(|taken| taken.was_healthy)
    };
    state.slots_besides(except).filter(counts).count() < max as usize
}

/// Enough healthy databases in the whole cluster without the candidate and every slot holder.
///
/// Nodes outside the plan count too, and a slot holder does not, however well it looks: it may be a second away from
/// its stop. Slots move between decision and entry: a rollback decided while its node held a slot was applied after
/// that slot was freed, with one healthy database beside it.
pub fn databases(
    state: &State,
    seen: &Seen<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let others = state.slots_free_nodes(&candidate.name);
    let mut health = seen.in_order();
    let healthy = others.filter(|node| health(&node.name) == Some(true));
    let (counted, needed) = (healthy.count(), databases_needed(state, plan));
    if counted >= needed {
        return Ok(());
    }
    let are = if counted == 1 {
        "database is"
    } else {
        "databases are"
    };
    let detail = format!(
        "{counted} {are} known to be healthy besides {}; the minimum is {needed}",
        candidate.name
    );
    Err(BlockedGate::new(Gate::Databases, detail))
}

/// Another node that is unhealthy or unknown blocks an update, though enough would serve without it.
///
/// A new leader has heard two of five hosts when it decides. The others are silent to it, not ill, and yet nobody knows
/// that they serve: unknown is unsafe. A node that an operator skipped does not block, else skipping would help nobody;
/// and unhealthy nodes of the plan do not wait for one another, since the update may be what heals them.
fn outsiders(
    state: &State,
    seen: &Seen<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let sick = seen.is_sick(&candidate.name);
    let mut health = seen.in_order();
    for node in state.slots_free_nodes(&candidate.name) {
        let status = || plan.nodes.get(&node.name).map(|node| &node.status);
        match health(&node.name) {
            Some(true) => {}
            _ if matches!(status(), Some(Status::Skipped { .. })) => {}
            Some(false) if sick && status().is_some() => {}
            Some(false) => {
                let detail = format!("{} is unhealthy", node.name);
                return Err(BlockedGate::new(Gate::Outsiders, detail));
            }
            None => return Err(unheard(Gate::Outsiders, &node.name)),
        }
    }
    Ok(())
}

/// With zones as waves, every node of an earlier zone is updated before a later one is taken.
///
/// The first zone is where a bad release is to show itself: one node of it left behind, and the next zone would run
/// what that zone has not proven. "Unhealthy first" outranks the order of zones.
fn previous_wave(
    state: &State,
    seen: &Seen<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    if plan.strategy.order != Order::Zone || seen.is_sick(&candidate.name) {
        return Ok(());
    }
    let is_earlier = |name| {
        let other = state.nodes.get(name);
        other.is_some_and(|other| other.zone < candidate.zone)
    };
    let behind = plan.nodes.iter().find(|(name, progress)| {
        let done = matches!(progress.status, Status::Updated | Status::Skipped { .. });
        is_earlier(*name) && !done
    });
    behind.map_or(Ok(()), |(other, _)| {
        let detail = format!("{other} is in an earlier zone and has not been updated");
        Err(BlockedGate::new(Gate::PreviousWave, detail))
    })
}

/// Nothing is granted while the members change: the majority that the other gates count is about to be another one. Nor is
/// a node drained whose host has joined and was never started: it would keep its slot until it is. In any other plan a host
/// has answered before.
pub fn membership(state: &State, plan: &Plan, node: &Node) -> Result<(), BlockedGate> {
    let membership = &state.head.membership;
    let shut = |detail: String| Err(BlockedGate::new(Gate::Membership, detail));
    if membership.is_changing() {
        return shut("a membership change is in progress".to_owned());
    }
    if plan.kind == Kind::Drain && !membership.members.contains(&node.member) {
        return shut(format!("the daemon on {} has never connected", node.name));
    }
    Ok(())
}

/// The leader's own node is taken last, after leadership was handed over.
///
/// Its database's host is the one that decides what comes next. Taken while it leads, a bad binary that takes the host
/// down with it also takes the decision to roll back. Excused are a cluster in which nobody else could lead and a term
/// in which the handoff was tried and failed; a node that holds a slot already is finished where it is.
pub fn handoff(state: &State, leader: Option<MemberId>, node: &Node) -> Result<(), BlockedGate> {
    let leads = leader == Some(node.member);
    let excused = state.head.membership.voters.len() <= 1 || state.head.term.handoff_failed;
    if leads && node.slot.is_none() && !excused {
        let detail = "this node's host is the leader and must transfer leadership first";
        return Err(BlockedGate::new(Gate::Handoff, detail));
    }
    Ok(())
}

fn unheard(gate: Gate, node: &NodeName) -> BlockedGate {
    BlockedGate::new(gate, format!("host {node} has not reported recently"))
}
