//! Computes a plan preview on the leader, without changing the cluster.
//!
//! The plan is created and executed on a copy of the state, and the leader's safety checks (gates)
//! are evaluated for its first node. Each host then checks whether it can fetch and install the
//! release.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::{Preview, PreviewNode};
use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::{NodeName, PlanId};
use aegis_updates_core::base::limits::HEALTH_AGE_MAX;
use aegis_updates_core::base::text::few;
use aegis_updates_core::decision::{attention, gates, handoff, order};
use aegis_updates_core::fleet::node::Node;
use aegis_updates_core::fleet::view::{ClusterView, Heard, Host};
use aegis_updates_core::plans::spec::{Release, Spec};
use aegis_updates_core::plans::strategy::{Order, Strategy};
use aegis_updates_core::state_machine::apply::apply;
use aegis_updates_core::state_machine::commands::{Command, ExecutePlan};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::request::check_request;
use aegis_updates_core::state_machine::starting::apart;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_core::state_machine::submission::{Position, Submission};
use aegis_updates_core::state_machine::{approvals, no_return, preconditions, preference};
use tokio::time::sleep;

use super::MemberService;
use crate::control::peers::wire::{Answer, PreviewAnswer, PreviewAsk};

/// How often to check whether every host has sent a health sample.
const LAP: Duration = Duration::from_millis(50);

impl MemberService {
    /// Computes the preview if this member is the leader.
    pub async fn previewed(&self, ask: &PreviewAsk) -> PreviewAnswer {
        if !self.leads() {
            return Answer::NotLeader;
        }
        let (state, view) = self.heard().await;
        let mut preview = foreseen(&state, &view, &ask.spec);
        let looks = async {
            match &ask.spec.release {
                Some(release) => self.look_everywhere(&state, release).await,
                None => BTreeMap::new(),
            }
        };
        let (mut looks, data) =
            tokio::join!(looks, self.data_cautions_everywhere(&state, &ask.spec));
        preview.cautions.extend(data);
        let lies_bytes = looks.values().find_map(|look| look.has_bytes);
        let mut wrong: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, look) in &looks {
            for what in &look.wrong {
                wrong.entry(what).or_default().push(name.as_str());
            }
        }
        preview.cautions.extend(
            wrong
                .iter()
                .map(|(what, nodes)| format!("on {}: {what}", few(nodes))),
        );
        for node in preview.waves.iter_mut().flatten() {
            if let Some(look) = looks.remove(&node.node) {
                look.put_into(lies_bytes, node);
            }
        }
        Answer::Known(preview)
    }

    /// Returns the state and the leader's view, after waiting briefly for hosts that have not yet
    /// sent a sample in this term.
    ///
    /// A new leader receives samples from all hosts within a second or two. Without the wait, it
    /// would report a healthy cluster as blocked.
    async fn heard(&self) -> (Arc<State>, Arc<ClusterView>) {
        loop {
            let state = self.replica.state();
            let consensus = self.replica.consensus();
            let view = self.replica.evidence().view(&state, &consensus);
            let is_awaited =
                |host: &Host| host.heard == Heard::Unknown && host.silent_for < HEALTH_AGE_MAX;
            if !view.hosts.values().any(is_awaited) {
                return (state, view);
            }
            sleep(LAP).await;
        }
    }
}

/// Computes the parts of a preview that follow from the state and the health samples. The caller
/// adds the results of the host checks.
pub fn foreseen(state: &State, view: &ClusterView, spec: &Spec) -> Preview {
    let (state, view) = &at_rest(state, view);
    let mut copy = state.clone();
    let tried = try_on(&mut copy, view, spec);
    let names: Vec<&NodeName> = match &spec.nodes {
        Some(names) => names.iter().collect(),
        None => state.nodes.keys().collect(),
    };
    let strategy = &spec.strategy.clone().completed();
    let mut cautions = cautions(state, view, spec.release.as_ref(), strategy);
    cautions.extend(preference::caution(state, spec));
    let nodes = order::forward(state, view, strategy.order, &names);
    let leaders = nodes.iter().any(|node| handoff::is_due(state, view, node));
    let plan = tried.plan.and_then(|id| copy.plans.get(&id));
    let blocked = match (plan, nodes.first()) {
        (Some(plan), Some(first)) => gates::for_update(state, view, plan, first),
        _ => Vec::new(),
    };
    let (later, blocked): (Vec<_>, Vec<_>) = blocked
        .into_iter()
        .partition(|blocked| blocked.gate.is_asked_for());
    cautions.extend(later.into_iter().map(|blocked| blocked.detail));
    let target = plan
        .filter(|_| leaders)
        .and_then(|plan| handoff::target(state, view, plan));
    let waves = waves(spec, strategy, view, &nodes);
    let moved = waves.iter().flatten().filter(|node| !node.already_there);
    Preview {
        handoff_to: target
            .and_then(|member| state.node_of_member(member))
            .map(|node| node.name.clone()),
        min_available: strategy.min_available_of(state.nodes.len()),
        cautions,
        takes_ms: strategy.takes(moved.count(), &strategy.deadlines).0,
        waves,
        blocked,
        refused: tried.refused,
        basis: preconditions::basis(state, spec.nodes.as_ref()),
    }
}

fn cautions(
    state: &State,
    view: &ClusterView,
    release: Option<&Release>,
    strategy: &Strategy,
) -> Vec<String> {
    let mut cautions = attention::cautions(state, view);
    if strategy.hard_fork {
        let what = "all nodes stop before any node restarts, so the database is unavailable during that time";
        cautions.insert(0, what.to_owned());
    }
    for live in state.live_plans() {
        cautions.push(format!(
            "plan {} is also active; the plans will take turns",
            live.id
        ));
    }
    match strategy.canary {
        0 => {}
        1 => cautions
            .push("the plan waits for `aegis-updates plan resume` after the first node".to_owned()),
        count => cautions.push(format!(
            "the plan waits for `aegis-updates plan resume` after the first {count} nodes"
        )),
    }
    if release.is_some_and(Release::has_no_way_back) {
        let but = if strategy.snapshot {
            " except by restoring the database backups"
        } else {
            ""
        };
        cautions.push(format!("this release changes the data irreversibly: once the first node restarts, it CANNOT BE ROLLED BACK{but}, and a node that fails stays down"));
    }
    if strategy.snapshot {
        let what = "`aegis-updates rollback --restore` requires `hooks.restore` on every host; database backups of Aegis 0.2 and 0.3 do not include SQL tables, time series, graphs or users";
        cautions.push(what.to_owned());
    }
    if let Some(newer) = release.and_then(|release| no_return::after(state, release)) {
        cautions.push(format!(
            "{} changed the data irreversibly: this release cannot read it unless you have restored an earlier backup",
            newer.version
        ));
    }
    cautions
}

/// Returns the state and view as if no active plan were updating a node. A new plan only waits for
/// such updates, so they must not appear to block it.
fn at_rest(state: &State, view: &ClusterView) -> (State, ClusterView) {
    let (mut state, mut view) = (state.clone(), view.clone());
    let in_hand = |node: &&Node| node.slot.is_some() && state.live_plan_of(&node.name).is_some();
    let in_hand = state.nodes.values().filter(in_hand);
    let in_hand: Vec<NodeName> = in_hand.map(|node| node.name.clone()).collect();
    for name in in_hand {
        if let Some(node) = state.nodes.get_mut(&name) {
            node.slot = None;
        }
        if let Some(host) = view.hosts.get_mut(&name)
            && let Heard::Lately { sample, .. } = &mut host.heard
        {
            let sample = Arc::make_mut(sample);
            sample.healthy = true;
            (sample.ready, sample.drained) = (true, false);
        }
    }
    (state, view)
}

/// Creates and executes the plan on `state`, which must be a scratch copy.
fn try_on(state: &mut State, view: &ClusterView, spec: &Spec) -> Tried {
    let mut tried = Tried::default();
    // Report a conflict with an active plan first, because that plan may be the cause of other
    // rejections.
    let all = || state.nodes.keys().cloned().collect();
    let names = spec.nodes.clone().unwrap_or_else(all);
    if let Err(refusal) = apart(state, spec.kind(), &spec.strategy, &names) {
        // An invalid request takes precedence, so that the operator does not cancel the active plan
        // for one that cannot run.
        let strategy = Strategy {
            allow_drift: true,
            ..spec.strategy.clone().completed()
        };
        let own = check_request(state, spec.release.as_ref(), spec.nodes.as_ref(), &strategy).err();
        tried.refused = own.or(Some(refusal));
        return tried;
    }
    // Missing approvals are reported as a caution, not as a rejection.
    approvals::waive(state);
    match apply_to(state, view, Command::CreatePlan(spec.clone())) {
        Ok(Reply::Plan { id, .. }) => tried.plan = Some(id),
        Ok(_) => {}
        Err(refusal) => tried.refused = Some(refusal),
    }
    if let Some(plan) = tried.plan {
        let execute = Command::ExecutePlan(ExecutePlan {
            plan,
            revision: None,
            basis: None,
        });
        tried.refused = apply_to(state, view, execute).err();
    }
    tried
}

fn apply_to(state: &mut State, view: &ClusterView, command: Command) -> Result<Reply, Refusal> {
    let member = view.me.ok_or(Refusal::NotTheLeader)?;
    let position = Position {
        index: state.head.applied + 1,
        term: state.head.term.number,
        leader: member,
    };
    let submission = Submission {
        elapsed_ms: 0,
        run_ms: None,
        wall_ms: state.head.clock.wall_ms,
        actor: Principal::Member { member },
        reason: None,
        request: None,
        command,
    };
    apply(state, position, &submission).result
}

#[derive(Default)]
struct Tried {
    plan: Option<PlanId>,
    refused: Option<Refusal>,
}

/// Groups the nodes into waves, by zone or in batches of `max_unavailable`. Canary nodes get their
/// own waves.
fn waves(
    spec: &Spec,
    strategy: &Strategy,
    view: &ClusterView,
    nodes: &[&Node],
) -> Vec<Vec<PreviewNode>> {
    let at_once = usize::try_from(strategy.max_unavailable).unwrap_or(usize::MAX);
    let brought = spec.release.as_ref().map(|release| release.sha256);
    let shown = |node: &&Node| PreviewNode {
        node: node.name.clone(),
        leads: order::leads(view, node),
        running: node.database.version.clone(),
        already_there: brought.is_some() && node.database.digest == brought,
        disk_free_bytes: None,
        artifact_bytes: None,
        artifact_error: None,
    };
    let (canaries, others) = nodes.split_at(nodes.len().min(strategy.canary as usize));
    let waves = [canaries, others].map(|nodes| match strategy.order {
        Order::Name => nodes.chunks(at_once.max(1)).collect::<Vec<_>>(),
        Order::Zone => nodes.chunk_by(|a, b| a.zone == b.zone).collect(),
    });
    waves
        .into_iter()
        .flatten()
        .map(|wave| wave.iter().map(shown).collect())
        .collect()
}
