//! The leader's control loop: read the state and the health samples, call `decide`, and propose the
//! result.
//!
//! Applied entries, new samples and a timer wake the loop. It is level-triggered: a wakeup carries
//! no data, and nothing is kept between iterations. A second task probes the databases of
//! unreachable hosts.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::decision::decide::decide;
use aegis_updates_core::fleet::view::{ClusterView, Heard};
use aegis_updates_core::state_machine::commands::{Command, FailHandoff};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_raft::view::Role;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::evidence::Evidence;
use super::replica::Replica;
use super::service::WriteError;
use super::term::{self, PROPOSAL_TIMEOUT};

/// The longest wait while a plan is active. Samples age without an event, so the loop must poll.
const LAP_MAX: Duration = Duration::from_millis(200);
/// The longest wait on a follower or without an active plan, when every urgent change produces an
/// event.
const LAP_IDLE: Duration = Duration::from_secs(1);
/// The pause after an iteration, so that a burst of samples and entries is handled at once.
const LAP_MIN: Duration = Duration::from_millis(10);
const REST_PER_LOOK: u32 = 10;
/// How long to wait for a leadership transfer. openraft cannot abort one, but it resolves within a
/// few election timeouts.
pub const HANDOFF_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes a database at its registered address, and returns whether it is serving.
pub type Probe = Arc<dyn Fn(String) -> BoxFuture<'static, bool> + Send + Sync>;

/// Runs the loop until `stop` changes. Does nothing while this member is not the leader.
pub async fn run(replica: Replica, evidence: Arc<Evidence>, mut stop: watch::Receiver<bool>) {
    let mut applied = replica.published().watch();
    let mut progress = replica.member().watch();
    loop {
        let deciding = replica.opened_term().is_some() && replica.state().live_plan().is_some();
        let lap_max = if deciding { LAP_MAX } else { LAP_IDLE };
        tokio::select! {
            _ = stop.changed() => return,
            changed = applied.changed() => if changed.is_err() { return },
            changed = progress.changed() => if changed.is_err() { return },
            () = evidence.arrival() => {}
            () = sleep(lap_max) => {}
        }
        let last_lap = loop {
            let began = Instant::now();
            let more = tokio::select! {
                _ = stop.changed() => return,
                more = lap(&replica, &evidence) => more,
            };
            if !more {
                break began.elapsed();
            }
        };
        // While a plan is active, a fast iteration is followed by a proportionally short pause.
        sleep(if deciding {
            LAP_MIN.min(last_lap * REST_PER_LOOK)
        } else {
            LAP_MIN
        })
        .await;
    }
}

/// Makes one decision. Returns `true` if it was committed, because the new state may need another
/// immediately.
async fn lap(replica: &Replica, evidence: &Evidence) -> bool {
    if replica.member().progress().role != Role::Leader || !term::open(replica).await {
        return false;
    }
    let state = replica.state();
    let view = evidence.view(&state, &replica.consensus());
    if !view.leads {
        return false;
    }
    let decision = decide(&state, &view);
    drop(state);
    if let Some(command) = decision.proposal {
        return propose(replica, view.term, command).await;
    }
    if let Some(target) = decision.handoff {
        hand_over(replica, view.term, target).await;
    }
    false
}

/// Proposes a decision, and returns whether it was committed and accepted.
async fn propose(replica: &Replica, term: u64, command: Command) -> bool {
    let what = name_of(&command);
    let deadline = Instant::now() + PROPOSAL_TIMEOUT;
    match replica
        .propose_in(term, replica.own(command), deadline)
        .await
    {
        Ok(written) => {
            tracing::debug!(%what, index = written.index, "committed a decision");
            return true;
        }
        Err(WriteError::Refused(refusal @ Refusal::Internal { .. })) => {
            tracing::error!(%what, %refusal, "a decision failed with an internal error");
        }
        // An earlier entry made the decision obsolete, or it was not committed. The next iteration
        // decides again.
        Err(error) => tracing::debug!(%what, %error, "a decision was not applied"),
    }
    false
}

/// Returns the command's variant name, for logging.
fn name_of(command: &Command) -> String {
    let text = format!("{command:?}");
    let name = text.split(|c: char| !c.is_alphanumeric()).next();
    name.unwrap_or_default().to_owned()
}

async fn hand_over(replica: &Replica, term: u64, target: MemberId) {
    match replica
        .member()
        .transfer_leader(target.0, HANDOFF_TIMEOUT)
        .await
    {
        Ok(new_term) => tracing::info!(%target, new_term, "transferred leadership"),
        Err(error) => {
            tracing::warn!(%target, %error, "failed to transfer leadership");
            let failed = Command::FailHandoff(FailHandoff {
                target: Some(target),
                reason: error.to_string(),
            });
            propose(replica, term, failed).await;
        }
    }
}

/// Probes the databases of unreachable hosts from the leader, to distinguish a failed host from a
/// failed daemon.
pub async fn probe_silent(
    replica: Replica,
    evidence: Arc<Evidence>,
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
        let view = evidence.view(&state, &replica.consensus());
        let mut looks = JoinSet::new();
        for (name, address) in silent(&view).filter_map(|name| {
            let node = state.nodes.get(name)?;
            Some((node.name.clone(), node.address.clone()))
        }) {
            let look = probe(address);
            looks.spawn(async move {
                let served = timeout(PROBE_TIMEOUT, look).await.unwrap_or(false);
                (name, served)
            });
        }
        drop(state);
        while let Some(looked) = looks.join_next().await {
            // A probe that panicked says nothing about the database.
            if let Ok((name, served)) = looked {
                evidence.probed(term, name, served);
            }
        }
    }
}

fn silent(view: &ClusterView) -> impl Iterator<Item = &NodeName> {
    let silent = |heard: &Heard| !matches!(heard, Heard::Lately { .. });
    view.hosts
        .iter()
        .filter(move |(_, host)| silent(&host.heard))
        .map(|(name, _)| name)
}
