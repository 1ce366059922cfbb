//! The `Rejoining` step: waits until the verified database is back among its peers, and returns the node to
//! rotation.
//!
//! A database that reports its replication state has rejoined once it has caught up. For any other, the host
//! asks the peers when they last saw this node. A peer's *baseline* is its response while the database was
//! down. For example, if db2 reported 100 then and reports 105 now, it has seen the new process.

use std::collections::BTreeMap;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Rejoin;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::health_gate::{fail_if_unhealthy, outside_cause};
use super::input::HealthProbe;
use super::ledger::{Phase, Work};
use super::part::RejoinPart;
use super::{failure, work};

/// The interval between peer queries. Databases exchange heartbeats every few seconds.
const PEER_QUERY_INTERVAL: Millis = Millis(500);
const PEERS_TIMEOUT: Millis = Millis(2_000);
/// How long to wait for any peer to list this node before relying on the node's own health.
///
/// Aegis contacts its peers after two seconds and then every five.
const PEER_LISTING_TIMEOUT: Millis = Millis(10_000);
/// The delay before a failed undrain is retried.
const UNDRAIN_RETRY_INTERVAL: Millis = Millis(1_000);

/// The evidence that the restarted database has rejoined its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEvidence {
    /// Each peer's `last_seen` time for this node while the database was down. A later value shows
    /// that the node has rejoined.
    #[serde(rename = "marks")]
    pub baselines: Option<BTreeMap<String, Option<u64>>>,
    /// How the node was found to have rejoined. `None` until then.
    pub rejoin: Option<Rejoin>,
}

impl PeerEvidence {
    /// Whether any peer has responded to a query, even if it did not list this node.
    fn has_any_response(&self) -> bool {
        self.baselines.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Whether any peer lists this node. With authentication enabled, Aegis lists no peers at all.
    fn is_listed(&self) -> bool {
        let baselines = self.baselines.as_ref();
        baselines.is_some_and(|it| it.values().any(Option::is_some))
    }
}

/// Returns the node to rotation. It waits until the database has rejoined its peers, undrains the node and
/// marks it ready. It then waits for the load balancers to notice, for at most the plan's `ready_settle`.
pub(super) fn drive_rejoining(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    if let Some(flow) = fail_if_unhealthy(context, work, probe) {
        return flow;
    }
    match RejoinPart::from(work.progress.part) {
        RejoinPart::AwaitPeers if work.peers.rejoin.is_some() => context.next_part(),
        RejoinPart::AwaitPeers if probe.replication.is_some() => {
            await_catch_up(context, work, probe)
        }
        RejoinPart::AwaitPeers => await_peer_contact(context, work),
        RejoinPart::Undrain => undrain(context, work),
        RejoinPart::Settle => settle(context, work),
    }
}

fn has_timed_out(context: &StepContext, work: &Work) -> bool {
    context.elapsed(work.since_ms) >= work.intent.deadlines.rejoin.0
}

/// Asks the peers repeatedly, until one of them has seen the new process, and fails the update at the
/// timeout. A rollback does not wait, and relies on the node's own health.
fn await_peer_contact(context: &mut StepContext, work: &Work) -> Flow {
    if matches!(work.intent.goal, Goal::Rollback { .. }) {
        return accept_own_health(context);
    }
    let timed_out = has_timed_out(context, work);
    // Some databases list no peers, so waiting could never succeed. If no peer has listed this node after
    // `PEER_LISTING_TIMEOUT` or by the step's timeout, rely on the node's own health.
    let peers_had_time =
        work.peers.has_any_response() && context.elapsed(work.since_ms) >= PEER_LISTING_TIMEOUT.0;
    if !work.peers.is_listed() && (timed_out || peers_had_time) {
        return accept_own_health(context);
    }
    if timed_out {
        let detail = match &work.progress.failure {
            Some(failure) => format!("failed to query any peer: {}", failure.detail),
            None => "no healthy peer saw this database rejoin".to_owned(),
        };
        let detail = failure::add_timeout_flag_if_running(context, detail, "--rejoin-deadline");
        return failure::fail(context, Step::Rejoining, Class::RejoinFailed, detail);
    }
    context.memory.retry_at_ms = context.now.ms.saturating_add(PEER_QUERY_INTERVAL.0);
    context.run_for_work(Effect::AskPeers {
        timeout: PEERS_TIMEOUT,
    })
}

/// Waits until the database has caught up with its replication group. At the timeout an update
/// fails, but a healthy rollback continues, because there is no older binary to return to.
fn await_catch_up(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let Some(Err(why)) = probe.replication.as_ref().map(|it| &it.caught_up) else {
        context.update_work(|work| work.peers.rejoin = Some(Rejoin::Peers));
        return context.next_part();
    };
    if !has_timed_out(context, work) {
        return Flow::Wait;
    }
    if probe.database.healthy && matches!(work.intent.goal, Goal::Rollback { .. }) {
        return accept_own_health(context);
    }
    let timeout = work.intent.deadlines.rejoin;
    let detail = format!("the database did not catch up within {timeout}: {why}");
    let detail = match outside_cause(context, probe) {
        Some(cause) => format!("{detail}; {cause}"),
        None => failure::add_timeout_flag_if_running(context, detail, "--rejoin-deadline"),
    };
    failure::fail(context, Step::Rejoining, Class::RejoinFailed, detail)
}

/// Accepts the node's own health as evidence that it has rejoined.
fn accept_own_health(context: &mut StepContext) -> Flow {
    context.update_work(|work| work.peers.rejoin = Some(Rejoin::SelfCheck));
    context.next_part()
}

/// Undrains the database, with retries until the step's timeout.
fn undrain(context: &mut StepContext, work: &Work) -> Flow {
    if waits_for_others(context, work) {
        return Flow::Wait;
    }
    if !context.ledger.rotation.drained {
        return return_to_rotation(context);
    }
    match &work.progress.failure {
        Some(failure) if has_timed_out(context, work) => {
            failure::fail_with_effect_error(context, Step::Rejoining, Class::RejoinFailed, failure)
        }
        Some(_) => context.retry_after(UNDRAIN_RETRY_INTERVAL),
        None => context.run_for_work(Effect::Undrain),
    }
}

/// Makes the node ready, and gives the load balancers time to notice.
fn settle(context: &mut StepContext, work: &Work) -> Flow {
    if !context.ledger.rotation.ready {
        return return_to_rotation(context);
    }
    if !context.balancers_follow(work, work.since_ms, BalancerWait::ReadySettle) {
        return Flow::Wait;
    }
    work::enter(context, Step::Soaking)
}

/// Whether this node must stay out of rotation until every node is verified. That applies in a *hard fork*,
/// a plan that updates all nodes together, and rolls all back if one fails. Without the wait, clients could
/// write to a release that is then rolled back because of another node.
pub(super) fn waits_for_others(context: &StepContext, work: &Work) -> bool {
    let applied = context.memory.applied.as_ref();
    let has_unverified_peers = applied.is_none_or(|applied| applied.others_unverified);
    work.intent.hard_fork && !work.is_rollback() && has_unverified_peers
}

/// Makes the node ready and starts the `ready_settle` timer.
fn return_to_rotation(context: &mut StepContext) -> Flow {
    let now_ms = context.now.ms;
    context.set_ready(true);
    context.update_work(|work| {
        work.progress.part = RejoinPart::Settle.into();
        work.since_ms = now_ms;
        work.progress.failure = None;
    });
    Flow::Continue
}

/// Handles the times at which the healthy peers last saw this node. A peer's time is `None` if it does not
/// list the node. Before `Rejoining`, the times become the baselines. In `Rejoining`, a time after its
/// baseline shows that the node has rejoined.
pub(super) fn handle_peer_responses(
    context: &mut StepContext,
    peers: BTreeMap<String, Option<u64>>,
) {
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    work.progress.failure = None;
    if work.phase != Phase::At(Step::Rejoining) {
        work.peers.baselines = Some(peers);
        context.next_part();
        return;
    }
    let baselines = work.peers.baselines.get_or_insert_default();
    // There is no healthy peer to ask.
    if peers.is_empty() {
        work.peers.rejoin = Some(Rejoin::SelfCheck);
    }
    for (peer, last_seen) in peers {
        match (baselines.get(&peer), last_seen) {
            // The peer has started to list this node.
            (Some(None), Some(_)) => work.peers.rejoin = Some(Rejoin::Peers),
            (Some(Some(baseline)), Some(last_seen)) if last_seen > *baseline => {
                work.peers.rejoin = Some(Rejoin::Peers);
            }
            // The peer has not seen the new process yet.
            (Some(_), _) => {}
            // This peer was not reachable earlier, so its first response is the baseline.
            (None, _) => {
                baselines.insert(peer, last_seen);
            }
        }
    }
    if work.peers.rejoin.is_some() {
        context.memory.retry_at_ms = 0;
    }
}
