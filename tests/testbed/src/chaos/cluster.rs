//! Runs the chaos harness step by step, with the faults that the caller chooses.

mod access;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, ExecutePlan, ResumePlan};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::submission::RequestKey;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::QUORUM_LOSS_GRACE;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
use aegis_updates_server::testing::{StateService as _, StatusService as _, WriteError};
use tokio::runtime::{Builder, Handle};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::harness::backup::wait_until_store_closed;
use super::harness::checks::linearizability::OpKind;
use super::harness::cluster::ChaosCluster;
use super::harness::daemon::MemberHost;
use super::harness::faults::restart_stalled;
use super::harness::helpers::admin_call;
use super::harness::member::Life;
use super::harness::round;
use super::harness::round_config::{RoundConfig, add_release};
use super::{Behaviour, Direction, Error, Fact, NodeName, PlanId, Record, Status};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Real members in this process, each with a model database that starts on version 1.0.0.
///
/// It needs a Tokio runtime whose clock is not paused. The methods are not cancel-safe, so limit
/// them with [`Self::set_timeout`]. Dropping the cluster stops the members and deletes their files.
pub struct Cluster {
    harness: Arc<ChaosCluster>,
    hosts: BTreeMap<NodeName, Arc<MemberHost>>,
    /// The blocked directions, as `(from, to)` member IDs.
    cuts: BTreeSet<(u64, u64)>,
    killed: BTreeSet<NodeName>,
    token: String,
    strategy: Strategy,
    release_count: u64,
    violations: Vec<String>,
    timeout: Duration,
    database_ticks: JoinHandle<()>,
}

impl Cluster {
    /// Starts 3 or 5 members, named from `node-1`, and waits until all of them are voters.
    pub async fn start(members: usize) -> Result<Self, Error> {
        if !matches!(members, 3 | 5) {
            return Err(Error::MemberCount(members));
        }
        let mut config = RoundConfig::calm(members);
        config.serves_api = true;
        config.grace_ms = QUORUM_LOSS_GRACE.0;
        config.strategy = Strategy {
            max_unavailable: 1,
            on_node_failure: OnNodeFailure::RollbackAll,
            on_unreachable: Default::default(),
            on_quorum_loss: Default::default(),
            on_handoff_failure: Default::default(),
            ..config.strategy
        };
        // The harness panics if it cannot start. A separate task turns that into an error.
        let form =
            move || Handle::current().block_on(ChaosCluster::form(1, config, Arc::default()));
        let harness = spawn_blocking(form).await.map_err(Error::Start)?;
        let mut hosts = BTreeMap::new();
        for (name, entry) in harness.members.lock().unwrap().iter() {
            hosts.insert(name.clone(), entry.host.clone());
        }
        let cluster = Self {
            database_ticks: tokio::spawn(round::tick_databases(harness.clone())),
            strategy: harness.config.strategy.clone(),
            harness,
            hosts,
            cuts: BTreeSet::new(),
            killed: BTreeSet::new(),
            token: aegis_updates_api::random::hexadecimal::<32>(),
            release_count: 0,
            violations: Vec::new(),
            timeout: TIMEOUT_DEFAULT,
        };
        cluster.create_token().await?;
        cluster.settle().await?;
        Ok(cluster)
    }

    /// Sets how long each later wait may take. The default is 60 seconds.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sets the strategy of later calls of [`Self::roll`]. `Strategy::default()` is that of the product.
    ///
    /// From now on, [`Self::check`] allows every plan this strategy's `max_unavailable`, including the
    /// plans that clients of the API create. The limit is 1 until then.
    pub fn set_strategy(&mut self, strategy: Strategy) {
        let limit = strategy.max_unavailable as usize;
        self.harness
            .fleet
            .with(|hosts| hosts.max_unavailable = limit);
        self.strategy = strategy;
    }

    /// Returns the names of all nodes, including those whose daemon is dead.
    pub fn nodes(&self) -> Vec<NodeName> {
        self.hosts.keys().cloned().collect()
    }

    /// Returns every committed journal record, oldest first. This works without a quorum.
    pub fn journal(&self) -> Vec<Record> {
        self.harness.checker.journal()
    }

    /// Waits until the members on the majority's side agree that one of them is the leader.
    pub async fn leader(&self) -> Result<NodeName, Error> {
        let started = Instant::now();
        loop {
            if let Some(leader) = self.agreed_leader()? {
                return Ok(leader);
            }
            self.poll_delay(started, "a leader").await?;
        }
    }

    /// Starts a roll to the next version (1.1.0, 1.2.0 and so on), and returns without waiting
    /// for it. `behaviour` is what that release does on every node.
    pub async fn roll(&mut self, behaviour: Behaviour) -> Result<PlanId, Error> {
        let spec = Spec {
            release: Some(self.publish(behaviour)),
            drain_ms: None,
            nodes: None,
            strategy: self.strategy.clone(),
            data: Default::default(),
            kept_waits: Default::default(),
        };
        let history = &self.harness.history;
        let began_ns = history.now_ns();
        let Reply::Plan { id: plan, .. } = self.submit(Command::CreatePlan(spec)).await? else {
            unreachable!("`CreatePlan` replies with a plan");
        };
        history.record_write(plan, began_ns, true, OpKind::Created("Pending"));
        let execute = Command::ExecutePlan(ExecutePlan {
            plan,
            revision: None,
            preview_digest: None,
        });
        self.control(plan, execute, |revision| OpKind::Executed {
            known: revision.is_some(),
        })
        .await?;
        Ok(plan)
    }

    /// Resumes a paused plan, or rolls it back.
    pub async fn resume(&self, plan: PlanId, direction: Direction) -> Result<(), Error> {
        let direction = Some(direction);
        let resume = Command::ResumePlan(ResumePlan { plan, direction });
        self.control(plan, resume, |revision| OpKind::Controlled {
            event: "resume",
            revision,
        })
        .await
    }

    /// Waits until the plan has updated `wanted` nodes. Fails if it ends or pauses with fewer.
    pub async fn wait_for_updated(&self, plan: PlanId, wanted: usize) -> Result<(), Error> {
        let (status, updated) = self.follow(plan, Some(wanted)).await?;
        if updated < wanted {
            return Err(Error::PlanStopped {
                plan,
                status,
                updated,
                wanted,
            });
        }
        Ok(())
    }

    /// Waits until the plan ends or pauses, and returns its status.
    pub async fn wait_for_plan(&self, plan: PlanId) -> Result<Status, Error> {
        Ok(self.follow(plan, None).await?.0)
    }

    /// Drops all messages between the daemons of `nodes` and the others. Earlier partitions remain.
    pub fn partition<'a>(
        &mut self,
        nodes: impl IntoIterator<Item = &'a NodeName>,
    ) -> Result<(), Error> {
        let mut side = BTreeSet::new();
        for node in nodes {
            side.insert(self.host(node)?.id.0);
        }
        if side.is_empty() || side.len() == self.hosts.len() {
            return Err(Error::EmptySide);
        }
        let all = self.hosts.values().map(|host| host.id.0);
        for outside in all.filter(|id| !side.contains(id)) {
            for &inside in &side {
                self.cuts.extend([(inside, outside), (outside, inside)]);
            }
        }
        self.harness.network.cut(self.cuts.clone(), false);
        Ok(())
    }

    /// Stops a node's daemon without a graceful shutdown. Its database keeps running.
    pub async fn kill(&mut self, node: &NodeName) -> Result<(), Error> {
        self.host(node)?;
        let Some(daemon) = self.replace_daemon(node, None) else {
            return Err(Error::AlreadyKilled(node.clone()));
        };
        self.killed.insert(node.clone());
        daemon.kill().await;
        Ok(())
    }

    /// Ends every partition, and restarts every killed daemon from its files.
    pub async fn heal(&mut self) {
        self.cuts.clear();
        self.harness.network.heal();
        while let Some(node) = self.killed.pop_first() {
            let daemon = Life::begin(self.hosts[&node].clone(), self.harness.clone()).await;
            self.replace_daemon(&node, Some(daemon));
        }
    }

    /// Waits until the healed cluster settles, and fails if any invariant was violated since it
    /// started.
    pub async fn check(&mut self) -> Result<(), Error> {
        // A violation can keep the cluster from settling, so it takes precedence over a timeout.
        self.record(round::take_violations(&self.harness))?;
        if !self.cuts.is_empty() || !self.killed.is_empty() {
            return Err(Error::NotHealed);
        }
        let settled = self.settle().await;
        self.record(round::take_violations(&self.harness))?;
        settled?;
        let found = round::collect_violations(&self.harness).await;
        self.record(found)
    }

    /// Keeps the violations, so that a repeated check fails too.
    fn record(&mut self, found: Vec<String>) -> Result<(), Error> {
        self.violations.extend(found);
        if self.violations.is_empty() {
            return Ok(());
        }
        Err(Error::Violations(self.violations.clone()))
    }

    fn host(&self, node: &NodeName) -> Result<&Arc<MemberHost>, Error> {
        let host = self.hosts.get(node);
        host.ok_or_else(|| Error::UnknownNode(node.clone()))
    }

    fn replace_daemon(&self, node: &NodeName, daemon: Option<Life>) -> Option<Life> {
        let mut members = self.harness.members.lock().unwrap();
        std::mem::replace(&mut members.get_mut(node)?.daemon, daemon)
    }

    /// Ignores the minority, where a deposed leader may not have noticed the partition yet.
    fn agreed_leader(&self) -> Result<Option<NodeName>, Error> {
        let members = self.harness.members.lock().unwrap();
        let mut views = BTreeMap::new();
        for entry in members.values() {
            if let Some(daemon) = &entry.daemon {
                views.insert(entry.host.id, daemon.member_service.consensus().leader);
            }
        }
        let running: Vec<u64> = views.keys().map(|id| id.0).collect();
        views.retain(|from, _| {
            let reachable = running
                .iter()
                .filter(|to| !self.cuts.contains(&(from.0, **to)));
            reachable.count() > members.len() / 2
        });
        if views.is_empty() {
            return Err(Error::NoQuorum);
        }
        let leader = self.hosts.values().find(|host| {
            views.contains_key(&host.id) && views.values().all(|view| *view == Some(host.id))
        });
        Ok(leader.map(|host| host.name.clone()))
    }

    /// Creates the next release without rolling it, for a plan that a client of the API creates.
    pub fn publish(&mut self, behaviour: Behaviour) -> Release {
        self.release_count += 1;
        let mut random = self.harness.random();
        self.harness.fleet.with(|hosts| {
            let release = add_release(hosts, &mut random, self.release_count, false);
            let model = hosts.releases.entry(release.sha256);
            model.and_modify(|model| model.default_behaviour = behaviour);
            release
        })
    }

    /// Submits a plan command and records it for the linearizability check. `describe` receives
    /// the plan's new revision, or `None` if the outcome is unknown.
    async fn control(
        &self,
        plan: PlanId,
        command: Command,
        describe: fn(Option<u64>) -> OpKind,
    ) -> Result<(), Error> {
        let history = &self.harness.history;
        let began_ns = history.now_ns();
        let result = self.submit(command).await;
        match &result {
            Ok(Reply::Plan { revision, .. }) => {
                history.record_write(plan, began_ns, true, describe(Some(*revision)));
            }
            Err(Error::Timeout { .. }) => {
                history.record_write(plan, began_ns, false, describe(None))
            }
            _ => {}
        }
        result.map(drop)
    }

    /// Retries a command under one idempotency key until the cluster accepts or rejects it.
    async fn submit(&self, command: Command) -> Result<Reply, Error> {
        let key = format!("chaos-{}", self.harness.next_number());
        let body = Digest::of(key.as_bytes());
        let mut write = admin_call(command);
        write.request = Some(RequestKey { key, body });
        let started = Instant::now();
        loop {
            if let Some(leader) = self.agreed_leader()? {
                let write = write.clone();
                let response = self
                    .harness
                    .call(&leader, move |member_service| async move {
                        member_service.submit(write).await
                    });
                match response.await {
                    Some(Ok(reply)) => return Ok(reply),
                    Some(Err(WriteError::Refused(refusal))) => {
                        return Err(Error::Refused(Box::new(refusal)));
                    }
                    Some(Err(WriteError::NotWritten(_) | WriteError::OutcomeUnknown)) | None => {}
                }
            }
            self.poll_delay(started, "a command, which may still take effect")
                .await?;
        }
    }

    /// Waits until the plan stops or has updated `wanted` nodes. Returns its status and that count.
    async fn follow(&self, id: PlanId, wanted: Option<usize>) -> Result<(Status, usize), Error> {
        let is_creation =
            |it: &Record| matches!(it.fact, Fact::PlanCreated { plan, .. } if plan == id);
        if !self.journal().iter().any(is_creation) {
            return Err(Error::UnknownPlan(id));
        }
        // After a kill, the running members can be behind what the caller has already seen.
        let committed = self.journal().last().map_or(0, |record| record.index);
        let started = Instant::now();
        loop {
            let states = self.harness.states().into_iter().map(|(_, state)| state);
            if let Some(state) = states.max_by_key(|state| state.head.applied)
                && state.head.applied >= committed
                && let Some(plan) = state.plans.get(&id)
            {
                let nodes = plan.nodes.iter();
                let updated = nodes
                    .filter(|(_, node)| node.status == progress::Status::Updated)
                    .count();
                let is_running = matches!(
                    plan.status,
                    Status::Pending | Status::InProgress | Status::RollingBack
                );
                if !is_running || wanted.is_some_and(|wanted| updated >= wanted) {
                    return Ok((plan.status.clone(), updated));
                }
            }
            // The plan cannot advance without a quorum, so fail at once.
            self.agreed_leader()?;
            self.poll_delay(started, &format!("plan {id}")).await?;
        }
    }

    async fn settle(&self) -> Result<(), Error> {
        let started = Instant::now();
        while let Some(reason) = round::unsettled_reason(&self.harness).await {
            self.poll_delay(started, &format!("the cluster to settle: {reason}"))
                .await?;
        }
        Ok(())
    }

    /// Sleeps between two polls, or fails if the wait has timed out.
    async fn poll_delay(&self, started: Instant, awaited: &str) -> Result<(), Error> {
        if started.elapsed() >= self.timeout {
            let waits = round::describe_waits(&self.harness).await;
            return Err(Error::Timeout {
                limit: self.timeout,
                awaited: awaited.to_owned(),
                diagnostics: format!("{waits}\n{}", self.harness.describe_members()),
            });
        }
        // In a background task, this would race with `kill` and `heal`.
        restart_stalled(&self.harness).await;
        sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.database_ticks.abort();
        let (harness, hosts) = (&self.harness, &self.hosts);
        let stop = || {
            let runtime = Builder::new_current_thread().enable_time().build();
            runtime.expect("a runtime can be built").block_on(async {
                round::stop_members(harness).await;
                for host in hosts.values() {
                    wait_until_store_closed(host.dir.path()).await;
                    // A store's thread may still hold the `TempDir` when the process exits.
                    let _ = std::fs::remove_dir_all(host.dir.path());
                }
            });
        };
        // Tokio forbids `block_on` on the caller's thread. A panic in `stop` is printed but not
        // propagated, because the caller may be unwinding from a failed assertion.
        let _ = std::thread::scope(|scope| scope.spawn(stop).join());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn plan_that_exceeds_the_limit_of_the_test_violates_i2() -> Result<(), Error> {
        let mut cluster = Cluster::start(5).await?;
        // This bypasses `set_strategy`, which would raise the checker's limit too.
        cluster.strategy.max_unavailable = 2;
        let plan = cluster.roll(Behaviour::Good).await?;
        assert_eq!(cluster.wait_for_plan(plan).await?, Status::Completed);
        let error = cluster.check().await.unwrap_err();
        assert!(error.to_string().contains("I2"), "{error}");
        Ok(())
    }

    /// One cluster serves every case, because forming it takes seconds.
    #[tokio::test]
    async fn survives_faults_and_reports_misuse_and_violations() -> Result<(), Error> {
        assert!(matches!(
            Cluster::start(4).await,
            Err(Error::MemberCount(4))
        ));
        let mut cluster = Cluster::start(3).await?;
        let (nodes, stranger) = (cluster.nodes(), "db9".parse::<NodeName>().unwrap());
        assert!(matches!(cluster.partition(&nodes), Err(Error::EmptySide)));
        let unknown = cluster.kill(&stranger).await;
        assert!(matches!(unknown, Err(Error::UnknownNode(_))));
        let unknown = cluster.wait_for_plan(PlanId(9)).await;
        assert!(matches!(unknown, Err(Error::UnknownPlan(_))));

        let plan = cluster.roll(Behaviour::Good).await?;
        cluster.set_timeout(Duration::ZERO);
        let early = cluster.wait_for_plan(plan).await;
        assert!(matches!(early, Err(Error::Timeout { .. })));
        cluster.set_timeout(TIMEOUT_DEFAULT);
        cluster.wait_for_updated(plan, 1).await?;
        let old = cluster.leader().await?;
        cluster.partition([&old])?;
        let new = cluster.leader().await?;
        assert_ne!(new, old);
        assert!(matches!(cluster.check().await, Err(Error::NotHealed)));
        cluster.kill(&old).await?;
        let repeated = cluster.kill(&old).await;
        assert!(matches!(repeated, Err(Error::AlreadyKilled(_))));
        cluster.partition([&new])?;
        assert!(matches!(cluster.leader().await, Err(Error::NoQuorum)));
        cluster.heal().await;
        assert_eq!(cluster.wait_for_plan(plan).await?, Status::Completed);
        let too_many = cluster.wait_for_updated(plan, 4).await;
        assert!(matches!(too_many, Err(Error::PlanStopped { .. })));
        let finished = cluster.resume(plan, Direction::Forward).await;
        assert!(matches!(finished, Err(Error::Refused(_))));
        cluster.check().await?;

        // Starting a binary that no plan verified violates I5.
        let unverified = cluster.publish(Behaviour::Good).sha256;
        cluster.harness.fleet.with(|hosts| {
            let model = &mut hosts.host_mut(&old).host.model;
            (model.installed, model.running) = (unverified, None);
            hosts.start(&old);
        });
        for _ in 0..2 {
            let error = cluster.check().await.unwrap_err();
            assert!(error.to_string().contains("I5: "), "{error}");
        }

        let directory = cluster.host(&old)?.dir.path().to_owned();
        drop(cluster);
        assert!(!directory.exists());
        Ok(())
    }
}
