//! Runs one restore round: copies members, writes, restores the copies, writes on each side, and
//! reconnects the sides.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_testbed::chaos::harness::backup::{Backup, wait_until_store_closed};
use aegis_updates_testbed::chaos::harness::cluster::ChaosCluster;
use aegis_updates_testbed::chaos::harness::coverage::Coverage;
use aegis_updates_testbed::chaos::harness::daemon::MemberHost;
use aegis_updates_testbed::chaos::harness::faults::restart;
use aegis_updates_testbed::chaos::harness::member::Life;
use aegis_updates_testbed::chaos::harness::network::FaultRates;
use aegis_updates_testbed::chaos::harness::round::stop_members;
use aegis_updates_testbed::chaos::harness::round_config::RoundConfig;
use aegis_updates_testbed::simulation::random::Random;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::observe::{create_viewer, observe};
use super::outcome::{has_fork, judge};
use super::scenario::{Intact, Scenario};
use crate::support::WAIT_TIMEOUT;

/// Longer than the interval between a member's progress reports.
const OLD_COPY_AGE: Duration = Duration::from_secs(6);
/// How long an outcome must last. Longer than an election, during which no member reports OK.
const STABLE_FOR: Duration = Duration::from_millis(1_500);
pub const POLL_INTERVAL: Duration = Duration::from_millis(150);

pub type Side = [Arc<MemberHost>];

pub struct Round {
    pub cluster: Arc<ChaosCluster>,
    pub random: Random,
    scenario: Scenario,
}

/// Returns the violations that the round found.
pub async fn run(seed: u64, coverage: Arc<Coverage>) -> Vec<String> {
    let (scenario, started_at) = (Scenario::from_seed(seed), Instant::now());
    let config = RoundConfig {
        may_fork: true,
        ..RoundConfig::calm(scenario.members)
    };
    let cluster = ChaosCluster::form(seed, config, coverage).await;
    let mut round = Round {
        cluster: cluster.clone(),
        // The XOR gives this generator a different sequence from the scenario's.
        random: Random::new(seed ^ 0x5eed),
        scenario,
    };
    let outcome = round.play().await;
    stop_members(&cluster).await;
    let name = outcome.as_ref().copied().unwrap_or("unsettled");
    cluster.coverage.count(name);
    eprintln!(
        "seed {seed}: {name} after {:.1?}, {:?}",
        started_at.elapsed(),
        round.scenario
    );
    outcome
        .err()
        .into_iter()
        .chain(cluster.checker.take_violations())
        .collect()
}

impl Round {
    async fn play(&mut self) -> Result<&'static str, String> {
        let mut all: Vec<_> = {
            let members = self.cluster.members.lock().unwrap();
            members.values().map(|entry| entry.host.clone()).collect()
        };
        all.sort_by_cached_key(|_| self.random.next());
        let (restored, intact) = all.split_at(self.scenario.restored);
        self.submit(&all, create_viewer()).await;
        // This also shows that these members can report OK at all.
        let baseline = self.settle(&all, 0, Duration::ZERO).await;
        baseline.map_err(|reason| format!("before any restore: {reason}"))?;

        let copies = self.take_copies(&all, restored).await;
        self.stop(restored).await;
        match self.scenario.intact {
            Intact::Down => self.stop(intact).await,
            Intact::Partitioned => self.partition(restored, intact),
            Intact::Up => {}
        }
        for (host, copy) in restored.iter().zip(copies) {
            copy.restore(host.dir.path());
            self.cluster.checker.lineage().unwrap().forget(host.id);
            self.cluster
                .fleet
                .with(|hosts| hosts.record_restore(&host.name));
        }
        let kind = format!("restored_{}_of_{}", restored.len(), all.len());
        self.cluster.coverage.count(&kind);
        self.start(restored).await;
        if self.scenario.intact == Intact::Up {
            self.work(&all).await;
        } else {
            self.work(restored).await;
            self.work(intact).await;
        }
        let points: Vec<_> = {
            let lineage = self.cluster.checker.lineage().unwrap();
            all.iter().map(|host| lineage.furthest(host.id)).collect()
        };
        if has_fork(&self.cluster.checker.lineage().unwrap(), &points) {
            self.cluster.coverage.count("forked");
        }

        self.reconnect(&all, intact).await;
        let outcome = self.settle(&all, restored.len(), STABLE_FOR).await?;
        if self.random.percent(70) {
            return Ok(outcome);
        }
        // A restart must not make the members overlook a fork.
        self.cluster.coverage.count("restart_all");
        self.stop(&all).await;
        self.start(&all).await;
        self.settle(&all, restored.len(), STABLE_FOR).await
    }

    /// Copies each of `hosts` while its daemon is stopped, and then makes the copies outdated.
    async fn take_copies(&mut self, all: &Side, hosts: &Side) -> Vec<Backup> {
        if self.random.percent(50) {
            self.work(all).await;
        }
        let at_once = if self.scenario.simultaneous_copies {
            hosts.len()
        } else {
            1
        };
        let mut copies = Vec::new();
        for group in hosts.chunks(at_once) {
            self.stop(group).await;
            copies.extend(group.iter().map(|host| Backup::create(host.dir.path())));
            self.start(group).await;
            self.work(all).await;
        }
        self.wait_for_replication().await;
        if self.scenario.old_copies {
            sleep(OLD_COPY_AGE).await;
        }
        copies
    }

    /// Lets every member catch up, so that restoring a minority loses no committed entry.
    async fn wait_for_replication(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let is_replicated = || {
            let states = self.cluster.states();
            states
                .windows(2)
                .all(|pair| pair[0].1.head.applied == pair[1].1.head.applied)
        };
        while !is_replicated() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn partition(&mut self, left: &Side, right: &Side) {
        let links = left
            .iter()
            .flat_map(|from| right.iter().map(move |to| (from.id.0, to.id.0)));
        let directions = links.flat_map(|(from, to)| [(from, to), (to, from)]);
        self.cluster
            .network
            .cut(directions.collect(), self.random.percent(50));
    }

    /// Brings the sides together, sometimes over a faulty network or during a restart.
    async fn reconnect(&mut self, all: &Side, intact: &Side) {
        sleep(Duration::from_millis(self.random.between(0, 800))).await;
        if self.random.percent(40) {
            self.cluster.network.set_rates(FaultRates {
                dropped: 15,
                delayed: 20,
                duplicated: 20,
                reordered: 10,
            });
        }
        self.cluster.network.heal();
        if self.scenario.intact == Intact::Down {
            self.start(intact).await;
        }
        sleep(Duration::from_millis(self.random.between(0, 800))).await;
        if self.random.percent(25) {
            self.restart_one(all).await;
        }
        self.cluster.network.set_rates(FaultRates::default());
    }

    /// Waits until an acceptable outcome has lasted for `stable_for`. The first `restored` members
    /// of `all` have been restored.
    async fn settle(
        &self,
        all: &Side,
        restored: usize,
        stable_for: Duration,
    ) -> Result<&'static str, String> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let stale_leader = restored > 0 && self.scenario.can_elect_stale_leader();
        let mut acceptable_since = None;
        loop {
            self.restart_exited().await;
            let hosts = all.iter().enumerate();
            let members =
                join_all(hosts.map(|(at, host)| observe(&self.cluster, host, at < restored))).await;
            let outcome = judge(
                &self.cluster.checker.lineage().unwrap(),
                &members,
                stale_leader,
            );
            match outcome {
                Ok(outcome) => {
                    if acceptable_since.get_or_insert_with(Instant::now).elapsed() >= stable_for {
                        return Ok(outcome);
                    }
                }
                Err(reason) if Instant::now() > deadline => {
                    let members: Vec<_> =
                        members.iter().map(|member| format!("{member:?}")).collect();
                    let views = self.cluster.describe_members();
                    return Err(format!("{reason}\n{}\n{views}", members.join("\n")));
                }
                Err(_) => acceptable_since = None,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn restart_one(&mut self, side: &Side) {
        if let Some(host) = self.random.pick(side) {
            self.cluster.coverage.count("kill");
            restart(&self.cluster, &host.name, async {}).await;
        }
    }

    /// Restarts the daemons that have exited, as a service manager would.
    pub async fn restart_exited(&self) {
        let exited = std::mem::take(&mut *self.cluster.stalled.lock().unwrap());
        for name in exited {
            restart(&self.cluster, &name, async {}).await;
        }
    }

    async fn stop(&self, side: &Side) {
        let daemons = side
            .iter()
            .filter_map(|host| self.replace_daemon(host, None));
        join_all(daemons.map(Life::kill)).await;
        for host in side {
            wait_until_store_closed(host.dir.path()).await;
        }
    }

    async fn start(&self, side: &Side) {
        for host in side {
            let daemon = Life::begin(host.clone(), self.cluster.clone()).await;
            self.replace_daemon(host, Some(daemon));
        }
    }

    fn replace_daemon(&self, host: &MemberHost, daemon: Option<Life>) -> Option<Life> {
        let mut members = self.cluster.members.lock().unwrap();
        std::mem::replace(&mut members.get_mut(&host.name).unwrap().daemon, daemon)
    }
}
