//! The leader's control loop, which drives rolling updates (plans) forward.
//!
//! Each iteration passes the cluster state and the hosts' health samples to the pure function
//! `decide`. That returns a command to propose, a member to transfer leadership to, or nothing.
//!
//! Applied entries, new samples and a timer wake the loop. It is level-triggered: a wakeup carries
//! no data, and nothing is kept between iterations. A second task probes the databases of
//! unreachable hosts.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::decision::decide::{decide, reason_for};
use aegis_updates_cluster::state_machine::commands::{Command, RecordHandoffFailure};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::fleet::view::{ClusterView, Liveness};
use aegis_updates_raft::view::Role;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::evidence::SampleStore;
use super::replica::Replica;
use super::service::WriteError;
use super::term::{self, PROPOSAL_TIMEOUT};

/// The longest wait while a plan is active. Samples age without an event, so the loop must poll.
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait on a follower or without an active plan, when every urgent change produces an
/// event.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an iteration, so that a burst of samples and entries is handled at once.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// While a plan is active, the pause is this multiple of the last iteration's duration, up to
/// `DEBOUNCE`.
const PAUSE_FACTOR: u32 = 10;
/// How long to wait for a handoff. openraft cannot abort one, but it resolves within a few election
/// timeouts.
pub(crate) const HANDOFF_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes a database at its registered address, and returns whether it is serving.
pub type Probe = Arc<dyn Fn(String) -> BoxFuture<'static, bool> + Send + Sync>;

/// Runs the loop until `stop` changes. Does nothing while this member is not the leader.
pub async fn run(replica: Replica, samples: Arc<SampleStore>, mut stop: watch::Receiver<bool>) {
    let mut applied = replica.published().watch();
    let mut progress = replica.member().watch();
    loop {
        let has_active_plan =
            replica.opened_term().is_some() && replica.state().active_plan().is_some();
        let poll_interval = if has_active_plan {
            ACTIVE_POLL_INTERVAL
        } else {
            IDLE_POLL_INTERVAL
        };
        tokio::select! {
            _ = stop.changed() => return,
            changed = applied.changed() => if changed.is_err() { return },
            changed = progress.changed() => if changed.is_err() { return },
            () = samples.wait_for_sample() => {}
            () = sleep(poll_interval) => {}
        }
        // Keep deciding until an iteration commits nothing.
        let last_duration = loop {
            let started = Instant::now();
            let committed = tokio::select! {
                _ = stop.changed() => return,
                committed = reconcile_once(&replica, &samples) => committed,
            };
            if !committed {
                break started.elapsed();
            }
        };
        // While a plan is active, a fast iteration is followed by a proportionally short pause.
        sleep(if has_active_plan {
            DEBOUNCE.min(last_duration * PAUSE_FACTOR)
        } else {
            DEBOUNCE
        })
        .await;
    }
}

/// Makes one decision. Returns `true` if it was committed, because the new state may need another
/// immediately.
async fn reconcile_once(replica: &Replica, samples: &SampleStore) -> bool {
    // A new leader must commit its `OpenTerm` entry before it makes decisions.
    if replica.member().progress().role != Role::Leader || !term::open(replica).await {
        return false;
    }
    let state = replica.state();
    let view = samples.view(&state, &replica.consensus());
    if !view.is_leader {
        return false;
    }
    let decision = decide(&state, &view);
    drop(state);
    if let Some(command) = decision.proposal {
        return propose(replica, view.term, command).await;
    }
    if let Some(target) = decision.handoff {
        transfer_leadership(replica, view.term, target).await;
    }
    false
}

/// Proposes a decision, and returns whether it was committed and accepted.
async fn propose(replica: &Replica, term: u64, command: Command) -> bool {
    let command_name = name_of(&command);
    let deadline = Instant::now() + PROPOSAL_TIMEOUT;
    let reason = reason_for(&replica.state(), &command);
    let mut request = replica.member_request(command);
    request.reason = reason.map(str::to_owned);
    match replica.propose_in_term(term, request, deadline).await {
        Ok(commit) => {
            tracing::debug!(%command_name, index = commit.index, "committed a decision");
            return true;
        }
        Err(WriteError::Refused(refusal @ Refusal::Internal { .. })) => {
            tracing::error!(%command_name, %refusal, "a decision failed with an internal error");
        }
        // An earlier entry made the decision obsolete, or it was not committed. The next iteration
        // decides again.
        Err(error) => tracing::debug!(%command_name, %error, "a decision was not applied"),
    }
    false
}

/// Returns the command's variant name, for logging.
fn name_of(command: &Command) -> String {
    let text = format!("{command:?}");
    let name = text.split(|c: char| !c.is_alphanumeric()).next();
    name.unwrap_or_default().to_owned()
}

/// Transfers leadership to `target`. A failure is committed, so that later decisions can take it
/// into account.
async fn transfer_leadership(replica: &Replica, term: u64, target: MemberId) {
    match replica
        .member()
        .transfer_leader(target.0, HANDOFF_TIMEOUT)
        .await
    {
        Ok(new_term) => tracing::info!(%target, new_term, "transferred leadership"),
        Err(error) => {
            tracing::warn!(%target, %error, "failed to transfer leadership");
            let record_failure = Command::RecordHandoffFailure(RecordHandoffFailure {
                target: Some(target),
                reason: error.to_string(),
            });
            propose(replica, term, record_failure).await;
        }
    }
}

/// Probes the databases of unreachable hosts from the leader, to distinguish a failed host from a
/// failed daemon.
pub async fn probe_unreachable(
    replica: Replica,
    samples: Arc<SampleStore>,
    probe: Probe,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(PROBE_INTERVAL) => {}
        }
        let Some(term) = replica.opened_term() else {
            continue;
        };
        let state = replica.state();
        let view = samples.view(&state, &replica.consensus());
        let mut probes = JoinSet::new();
        for (name, address) in unreachable_hosts(&view).filter_map(|name| {
            let node = state.nodes.get(name)?;
            Some((node.name.clone(), node.address.clone()))
        }) {
            let probing = probe(address);
            probes.spawn(async move {
                let is_serving = timeout(PROBE_TIMEOUT, probing).await.unwrap_or(false);
                (name, is_serving)
            });
        }
        drop(state);
        while let Some(result) = probes.join_next().await {
            // A probe that panicked says nothing about the database.
            if let Ok((name, is_serving)) = result {
                samples.record_probe(term, name, is_serving);
            }
        }
    }
}

fn unreachable_hosts(view: &ClusterView) -> impl Iterator<Item = &NodeName> {
    let is_unreachable = |liveness: &Liveness| !matches!(liveness, Liveness::Recent { .. });
    view.hosts
        .iter()
        .filter(move |(_, host)| is_unreachable(&host.liveness))
        .map(|(name, _)| name)
}
