//! Moves the primary role of a database that holds no elections, such as Valkey. In this file, *leader*
//! means the database's primary, never the Raft leader of the daemons.
//!
//! Before the leader stops, it must give its role to a replica, its *successor*. That is the *handover*. If
//! `hand_back` is configured, the former leader takes the role back after the plan (the *hand-back*).
//!
//! Both are a *transfer*: a request to the database that pauses writes until it completes or is aborted. A
//! transfer that can be neither completed nor aborted is *stuck*. The host does not stop the database then.
//!
//! A node's `Standing` states whether it has a *claim* to the role: whether it should be the leader when no
//! plan is active. That can differ from its current role.
//!
//! - `Leader`: the node leads, and has the claim.
//! - `Follower`: the node has no claim, even if it leads as a successor during a plan.
//! - `Lent`: the node has handed over, keeps its claim, and takes the role back after the plan.
//! - `Displaced`: the node still has its claim, but the hand-back has failed.
//!
//! For example, db1 is `Leader`. A roll drains it, so it hands over to db2 and becomes `Lent`. db2 leads, but
//! stays `Follower`. After the plan, db1 takes the role back and is `Leader` again.
//!
//! Each transfer is stored in a file before it is requested. If a cancelled plan or a daemon
//! restart interrupts it, the next health sample starts a task that completes or aborts it.

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_database::http::{Http, Outcome, Transfer};
use aegis_updates_host_database::{Adapter, Peer};
use aegis_updates_host_os::{MutexExt as _, files, run_blocking};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::handover::{Handover, HandoverFacts, Standing};
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_node::host_machine::HealthProbe;
use anyhow::{anyhow, bail};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Executor;

/// How long a transfer may pause writes before the host aborts it.
const ABORT_AFTER: Duration = Duration::from_secs(10);
/// How long a former leader may take, after its plan, to become healthy and ready for the hand-back.
const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// As the address in a query of a role, selects this host's database instead of a peer.
const THIS_DATABASE: Option<&str> = None;

/// The executor's handle on the `Tracker`.
pub(super) struct Handovers {
    /// The lock allows one transfer at a time.
    tracker: Arc<Mutex<Tracker>>,
    /// A copy of the tracker's state. Health probes read it, because they must not wait for the lock.
    report: watch::Receiver<Handover>,
    /// The latest background run of `Tracker::maintain`.
    task: std::sync::Mutex<Option<AbortOnDropHandle<()>>>,
}

/// What the tracker stores in its file, to survive a restart of the daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    standing: Standing,
    /// A transfer that may have been requested, and is not known to have ended.
    transfer: Option<Transfer>,
    /// Set at a handover, and cleared once some node is seen to lead after the plan. If the successor fails
    /// in that time, this database may have the only current data.
    is_former_leader: bool,
}

/// Runs this node's transfers, and keeps its standing current.
struct Tracker {
    path: PathBuf,
    record: Record,
    /// What the file holds. It differs from `record` after a failed write, so the next `save` writes again.
    saved: Record,
    /// Why the recorded transfer is stuck, if it is.
    stuck: Option<String>,
    /// When to give up on a hand-back that is due but not yet possible.
    hand_back_deadline: Option<Instant>,
    /// The last time that this node was `Displaced` while a plan was active. `follow_role` uses it.
    displaced_in_plan: Option<Instant>,
    report: watch::Sender<Handover>,
}

/// What a handover or a run of `Tracker::maintain` needs: the database's API, its peers, and the relevant
/// part of the cluster state.
struct Context<'a> {
    http: &'a Http,
    peers: Vec<Peer>,
    facts: HandoverFacts,
}

/// This node according to its latest sample.
struct Observed {
    name: String,
    /// `None` if the database is unhealthy.
    is_leader: Option<bool>,
    /// The database is healthy and in rotation.
    is_serving: bool,
}

impl Handovers {
    /// Loads the record at `path`. Blocking.
    pub(super) fn new(path: PathBuf) -> Self {
        let tracker = Tracker::load(path);
        Self {
            report: tracker.report.subscribe(),
            tracker: Arc::new(Mutex::new(tracker)),
            task: std::sync::Mutex::default(),
        }
    }
}

/// Returns the adapter if its database requires handovers.
pub(super) fn required_by(adapter: &Adapter) -> Option<&Http> {
    match adapter {
        Adapter::Http(http) if http.requires_handover() => Some(http),
        _ => None,
    }
}

impl Executor {
    /// Gives the leadership to a peer if this database leads. Returns `Ok` only if it has no peers or is
    /// known not to lead.
    pub(super) async fn hand_over(&self, http: &Http, time_limit: Duration) -> anyhow::Result<()> {
        let mut tracker = self.handovers.tracker.lock().await;
        let (peers, facts) = (self.link.peers(), self.link.handover_facts());
        let context = Context { http, peers, facts };
        Box::pin(tracker.hand_over(&context, time_limit.min(ABORT_AFTER))).await
    }

    /// Adds the node's standing and any stuck transfer to `probe`, if the database requires handovers.
    pub(super) fn with_handover(&self, mut probe: HealthProbe) -> HealthProbe {
        if let Some(http) = required_by(&self.adapter)
            && let Some(replication) = &mut probe.replication
        {
            replication.group.handover = Some(Handover {
                hands_back: http.hands_back(),
                is_alone: self.link.peers().is_empty(),
                ..self.handovers.report.borrow().clone()
            });
        }
        probe
    }

    /// Starts `Tracker::maintain` in the background with this health sample. Does nothing if the database
    /// needs no handovers, or if a handover or an earlier `maintain` still holds the tracker's lock.
    pub(super) fn track_handover(&self, node: &NodeName, sample: &Sample) {
        let Some(replication) = &sample.replication else {
            return;
        };
        if replication.group.handover.is_none() {
            return;
        }
        let observed = Observed {
            name: node.to_string(),
            is_leader: sample.healthy.then_some(replication.is_leader),
            is_serving: sample.healthy && sample.ready && !sample.drained,
        };
        let mut task = self.handovers.task.locked();
        if let Ok(mut tracker) = self.handovers.tracker.clone().try_lock_owned() {
            let adapter = self.adapter.clone();
            let (peers, facts) = (self.link.peers(), self.link.handover_facts());
            *task = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                if let Some(http) = required_by(&adapter) {
                    let context = Context { http, peers, facts };
                    Box::pin(tracker.maintain(&context, &observed)).await;
                }
            })));
        }
    }
}

impl Tracker {
    /// Loads the record at `path`. A missing or unreadable file yields the default record.
    fn load(path: PathBuf) -> Self {
        let read = || -> anyhow::Result<Record> {
            match files::read_if_present(&path)? {
                Some(bytes) => Ok(serde_json::from_slice(&bytes)?),
                None => Ok(Record::default()),
            }
        };
        let record = read().unwrap_or_else(|why| {
            tracing::warn!(path = %path.display(), why = %format!("{why:#}"), "ignoring the record of the last handover");
            Record::default()
        });
        Self {
            report: watch::Sender::new(Handover {
                standing: record.standing.clone(),
                file: path.display().to_string(),
                ..Handover::default()
            }),
            path,
            saved: record.clone(),
            record,
            stuck: None,
            hand_back_deadline: None,
            displaced_in_plan: None,
        }
    }

    /// Updates the standing and, if this database leads, gives the leadership to the first available peer
    /// that accepts it. Succeeds only if stopping this database is then safe.
    async fn hand_over(
        &mut self,
        context: &Context<'_>,
        time_limit: Duration,
    ) -> anyhow::Result<()> {
        let Context { http, peers, facts } = context;
        if peers.is_empty() {
            return Ok(());
        }
        // Finish an interrupted transfer before reading the role. During a transfer, the leader already
        // reports that it is a follower.
        self.finish_interrupted(context, time_limit).await?;
        let is_leader = match http.leads(THIS_DATABASE).await {
            Ok(is_leader) => is_leader,
            // The database does not report its role, but a peer leads it. Treat it as a follower, so that a
            // broken follower can still be restarted.
            Err(_) if http.is_led_by_peer(peers).await => false,
            Err(why) => return Err(why.context("its role is unknown")),
        };
        self.record.standing = self.record.standing.with_role(is_leader, facts);
        // If the role is to return after the plan, a `Leader` becomes `Lent` now. Once the role has moved,
        // the database would look like any other follower.
        if http.hands_back() {
            self.record.standing = self.record.standing.at_drain(facts);
        }
        if !is_leader {
            // If this node has handed over and its successor has failed since, this node may have the only
            // current data. It must not be stopped then.
            if self.record.is_former_leader && !http.has_leading_peer(peers).await {
                bail!("it has stepped down, but no other member is seen to lead");
            }
            return Ok(());
        }
        self.transfer_to_successor(context, time_limit).await
    }

    /// Offers the leadership to each available peer in turn, because the database may reject one, such as a
    /// replica's replica.
    async fn transfer_to_successor(
        &mut self,
        context: &Context<'_>,
        time_limit: Duration,
    ) -> anyhow::Result<()> {
        let Context { http, peers, facts } = context;
        let mut candidates = peers.clone();
        candidates.retain(|peer| !facts.unavailable.contains(&peer.name));
        let transfers = http.plan_handover(&candidates).await?;
        self.record.is_former_leader = true;
        let deadline = Instant::now() + time_limit;
        let mut reasons = Vec::new();
        for transfer in transfers {
            match self.run_transfer(context, transfer, deadline).await {
                Ok(()) => return Ok(()),
                Err(why) => reasons.push(format!("{why:#}")),
            }
            if self.stuck.is_some() || Instant::now() >= deadline {
                break;
            }
        }
        bail!(reasons.join("; "))
    }

    /// Runs after each health sample. Finishes an interrupted transfer, updates and saves the record, and
    /// performs the hand-back if the plan that caused the handover has ended.
    async fn maintain(&mut self, context: &Context<'_>, observed: &Observed) {
        let Context { http, facts, .. } = context;
        if self.finish_interrupted(context, ABORT_AFTER).await.is_err() {
            return;
        }
        // Once the plan has ended and some node leads, this database no longer has the only current data.
        if self.record.is_former_leader
            && facts.active_plans.is_empty()
            && (http.is_known_leader(THIS_DATABASE).await
                || http.has_leading_peer(&context.peers).await)
        {
            self.record.is_former_leader = false;
        }
        if self.is_claim_waived(http).await {
            self.record.standing = Standing::Follower;
        }
        self.follow_role(context, observed).await;
        if self.record.standing.is_hand_back_due(&facts.active_plans) {
            self.hand_back(context, observed).await;
        } else {
            self.hand_back_deadline = None;
        }
        // If this write fails, the run for the next health sample repeats it.
        let _ = self.save().await;
    }

    /// Whether an operator has given up this node's claim to the role. The operator does that by turning
    /// `hand_back` off or, after a failed hand-back, by deleting the file at `self.path`.
    async fn is_claim_waived(&self, http: &Http) -> bool {
        match self.record.standing {
            Standing::Leader | Standing::Follower => false,
            Standing::Lent { .. } => !http.hands_back(),
            Standing::Displaced { .. } => {
                let path = self.path.clone();
                !http.hands_back()
                    || matches!(run_blocking(move || path.try_exists()).await, Ok(false))
            }
        }
    }

    /// Updates the standing if the database's role has changed, for example by an operator's failover.
    async fn follow_role(&mut self, context: &Context<'_>, observed: &Observed) {
        let Context { http, facts, .. } = context;
        let standing = &mut self.record.standing;
        if !matches!(standing, Standing::Displaced { .. }) {
            self.displaced_in_plan = None;
        } else if !facts.active_plans.is_empty() {
            self.displaced_in_plan = Some(Instant::now());
        }
        // A `Displaced` node that leads normally becomes `Leader`. But suppose that db1 is `Displaced`, and
        // db2 hands over to it in a later plan. As `Leader`, db1 would become `Follower` at db2's hand-back,
        // and lose its claim. So after a plan, ignore its role for as long as a hand-back can take.
        let is_role_final = self
            .displaced_in_plan
            .is_none_or(|at| at.elapsed() > HAND_BACK_TIMEOUT + ABORT_AFTER);
        let would_change = |is_leader| standing.with_role(is_leader, facts) != *standing;
        // The sample may be older than the last transfer, so ask the database again before any change.
        if is_role_final
            && observed.is_leader.is_some_and(would_change)
            && let Ok(is_leader) = http.leads(THIS_DATABASE).await
        {
            *standing = standing.with_role(is_leader, facts);
        }
    }

    /// Takes the leadership back, and sets the standing to `Leader` or, after a failure, to `Displaced`.
    ///
    /// If the transfer cannot be requested yet, for example because the node is unhealthy, later calls
    /// check again until `HAND_BACK_TIMEOUT`. A failed transfer is not repeated, because each one can pause
    /// writes.
    async fn hand_back(&mut self, context: &Context<'_>, observed: &Observed) {
        let Context { http, peers, facts } = context;
        let deadline = *self
            .hand_back_deadline
            .get_or_insert(Instant::now() + HAND_BACK_TIMEOUT);
        let own = Peer {
            name: observed.name.clone(),
            address: facts.address.clone(),
        };
        // `facts.obstacle` is a reason in the cluster state why this node must not lead now.
        let planned = match facts.obstacle {
            Some(why) => Err(anyhow!(why)),
            None if observed.is_serving => {
                http.plan_hand_back(&own, peers, &facts.unavailable).await
            }
            None => Err(anyhow!("the node is unhealthy, drained or not ready")),
        };
        let result = match planned {
            Ok(transfer) => {
                self.run_transfer(context, transfer, Instant::now() + ABORT_AFTER)
                    .await
            }
            Err(_) if Instant::now() < deadline => return,
            Err(why) => Err(why),
        };
        self.record.standing = match result {
            Ok(()) => {
                tracing::info!("the database has taken its leadership back");
                Standing::Leader
            }
            Err(why) => {
                let why = format!("{why:#}");
                tracing::warn!(%why, "the database failed to take its leadership back");
                Standing::Displaced { why }
            }
        };
    }

    /// Stores the transfer, runs it, and stores its outcome.
    async fn run_transfer(
        &mut self,
        context: &Context<'_>,
        transfer: Transfer,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        self.record.transfer = Some(transfer.clone());
        if let Err(why) = self.save().await {
            self.record.transfer = None;
            return Err(why);
        }
        let outcome = context
            .http
            .run_transfer(&transfer, &context.peers, deadline)
            .await;
        self.record_outcome(&outcome).await;
        match outcome {
            Outcome::Moved => Ok(()),
            Outcome::Failed(why) | Outcome::Stuck(why) => bail!(why),
        }
    }

    /// Completes or aborts the recorded transfer, if there is one, and fails if it is stuck. A transfer
    /// that was stuck before is checked once, without waiting for `time_limit`.
    async fn finish_interrupted(
        &mut self,
        context: &Context<'_>,
        time_limit: Duration,
    ) -> anyhow::Result<()> {
        if let Some(transfer) = &self.record.transfer {
            let wait = if self.stuck.is_some() {
                Duration::ZERO
            } else {
                time_limit
            };
            let Context { http, peers, .. } = context;
            let outcome = http
                .finish_transfer(transfer, peers, Instant::now() + wait)
                .await;
            self.record_outcome(&outcome).await;
        }
        match self.stuck.clone() {
            Some(why) => Err(anyhow!(why)),
            None => Ok(()),
        }
    }

    /// Notes whether the transfer is stuck, and saves the record. A stuck transfer stays in the record, so
    /// that `finish_interrupted` checks it again.
    async fn record_outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Stuck(why) => self.stuck = Some(why.clone()),
            Outcome::Moved | Outcome::Failed(_) => {
                self.stuck = None;
                self.record.transfer = None;
            }
        }
        if let Err(why) = self.save().await {
            tracing::warn!(why = %format!("{why:#}"), "failed to record the result of a handover");
        }
    }

    /// Publishes the state for the next sample, and writes the record if it has changed.
    async fn save(&mut self) -> anyhow::Result<()> {
        self.report.send_modify(|report| {
            report.standing = self.record.standing.clone();
            report.stuck = self.stuck.clone();
        });
        if self.saved != self.record {
            let bytes = serde_json::to_vec(&self.record)?;
            let path = self.path.clone();
            run_blocking(move || files::write_durably(&path, &bytes, 0o600)).await?;
            self.saved = self.record.clone();
        }
        Ok(())
    }
}
