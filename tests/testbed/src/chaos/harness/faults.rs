//! Injects random faults into the members, the network and the databases of a chaos test while
//! plans (rolling updates) run. The injector that starts a fault in a member or the network also
//! ends it, at the latest when the round's fault phase is over. Database and download faults expire
//! by time.
//!
//! Each fault is counted by name in `coverage`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, PausePlan};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_server::testing::MembershipService as _;
use tokio::sync::watch;
use tokio::time::sleep;

use super::cluster::ChaosCluster;
use super::helpers::admin_call;
use super::member::Life;
use super::network::FaultRates;
use super::platform;
use crate::simulation::random::Random;

/// How long the supervisor takes to notice that a daemon has exited.
const SUPERVISOR_DELAY: Duration = Duration::from_millis(100);

pub struct FaultInjector {
    pub cluster: Arc<ChaosCluster>,
    pub random: Random,
    /// Becomes true when the fault phase is over.
    pub stop: watch::Receiver<bool>,
    /// Whether this injector may still add and remove a member. Only one injector does so, once per
    /// round.
    pub changes_membership: bool,
    /// The minimum and maximum delay between two faults, in milliseconds.
    pub interval_ms: (u64, u64),
}

impl FaultInjector {
    pub async fn run(mut self) {
        if self.changes_membership && self.random.percent(40) {
            self.replace_member().await;
        }
        while !self.is_over() {
            let (min, max) = self.interval_ms;
            let pause = self.random.between(min, max);
            sleep(Duration::from_millis(pause)).await;
            match self.random.between(0, 99) {
                0..=21 => self.kill().await,
                22..=37 => self.freeze().await,
                38..=60 => self.partition().await,
                61..=76 => self.degrade_network().await,
                77..=84 => self.transfer_leadership().await,
                85..=88 => self.make_database_unhealthy(),
                89..=92 => self.crash_database(),
                93..=94 => self.take_origin_down(),
                _ if self.changes_membership => self.replace_member().await,
                _ => {}
            }
        }
    }

    pub fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Sleeps for a random number of milliseconds in the range, or until the fault phase ends.
    pub async fn sleep_random(&mut self, min: u64, max: u64) {
        let ms = self.random.between(min, max);
        tokio::select! {
            () = sleep(Duration::from_millis(ms)) => {}
            _ = self.stop.wait_for(|over| *over) => {}
        }
    }

    /// Picks and reserves a member that no other fault is affecting.
    fn reserve_member(&mut self) -> Option<NodeName> {
        let mut members = self.cluster.members.lock().unwrap();
        let free = members.iter().filter(|(_, entry)| !entry.has_fault);
        let free: Vec<NodeName> = free.map(|(name, _)| name.clone()).collect();
        let name = self.random.pick(&free)?.clone();
        members.get_mut(&name)?.has_fault = true;
        Some(name)
    }

    pub fn release_member(&self, name: &NodeName) {
        let mut members = self.cluster.members.lock().unwrap();
        if let Some(entry) = members.get_mut(name) {
            entry.has_fault = false;
        }
    }

    /// Kills a random member's daemon, and restarts it after a random downtime.
    async fn kill(&mut self) {
        let Some(name) = self.reserve_member() else {
            return;
        };
        let cluster = self.cluster.clone();
        let downtime = async {
            cluster.coverage.count("kill");
            let max = if self.random.percent(20) {
                6_000
            } else {
                2_000
            };
            self.sleep_random(50, max).await;
        };
        restart(&cluster, &name, downtime).await;
        self.release_member(&name);
    }

    /// Suspends a random member's daemon for a random time.
    async fn freeze(&mut self) {
        let Some(name) = self.reserve_member() else {
            return;
        };
        self.with_daemon(&name, Life::freeze);
        self.cluster.coverage.count(platform::STILL);
        // Sometimes freeze for longer than a restart permit is valid.
        let (min, max) = if self.random.percent(25) {
            (4_200, 7_000)
        } else {
            (200, 2_500)
        };
        self.sleep_random(min, max).await;
        self.with_daemon(&name, Life::thaw);
        self.release_member(&name);
    }

    fn with_daemon(&self, name: &NodeName, action: impl FnOnce(&Life)) {
        let members = self.cluster.members.lock().unwrap();
        if let Some(daemon) = members.get(name).and_then(|entry| entry.daemon.as_ref()) {
            action(daemon);
        }
    }

    /// Partitions a random member from the others for a random time.
    async fn partition(&mut self) {
        let ids: Vec<u64> = {
            let members = self.cluster.members.lock().unwrap();
            members.values().map(|entry| entry.host.id.0).collect()
        };
        let Some(victim) = self.random.pick(&ids).copied() else {
            return;
        };
        let others: Vec<u64> = ids.iter().copied().filter(|id| *id != victim).collect();
        let Some(other) = self.random.pick(&others).copied() else {
            return;
        };
        // Choose the blocked `(from, to)` directions: all inbound, all outbound, the link to one
        // other member, or everything.
        let (fault_name, directions): (_, BTreeSet<(u64, u64)>) = match self.random.between(0, 3) {
            0 => (
                "cut_one_way",
                others.iter().map(|id| (*id, victim)).collect(),
            ),
            1 => (
                "cut_one_way",
                others.iter().map(|id| (victim, *id)).collect(),
            ),
            2 => ("cut_partial", [(victim, other), (other, victim)].into()),
            _ => {
                let inbound = others.iter().map(|id| (*id, victim));
                let outbound = others.iter().map(|id| (victim, *id));
                ("cut_two_ways", inbound.chain(outbound).collect())
            }
        };
        self.cluster.coverage.count(fault_name);
        // In 30% of partitions, messages fail immediately instead of being dropped.
        self.cluster
            .network
            .cut(directions, self.random.percent(30));
        let max = if self.random.percent(10) {
            8_000
        } else {
            3_000
        };
        self.sleep_random(200, max).await;
        self.cluster.network.heal();
    }

    /// Drops, delays, duplicates and reorders a random percentage of messages for a while.
    async fn degrade_network(&mut self) {
        let random_rate = |random: &mut Random, max| random.between(0, max);
        self.cluster.network.set_rates(FaultRates {
            dropped: random_rate(&mut self.random, 20),
            delayed: random_rate(&mut self.random, 30),
            duplicated: random_rate(&mut self.random, 30),
            reordered: random_rate(&mut self.random, 10),
        });
        self.sleep_random(500, 3_000).await;
        self.cluster.network.set_rates(FaultRates::default());
    }

    /// Asks a random member to transfer leadership to another random member.
    async fn transfer_leadership(&mut self) {
        let new_leader = self.cluster.pick_member();
        // The command is never sent. It only provides an administrator's identity.
        let actor = admin_call(Command::PausePlan(PausePlan {
            plan: aegis_updates_model::base::ids::PlanId(0),
        }))
        .actor;
        let contact = self.cluster.pick_member();
        let response = self.cluster.call(&contact, async move |member_service| {
            member_service
                .transfer_leader(actor, None, new_leader)
                .await
        });
        if response.await == Some(Ok(Reply::Done)) {
            self.cluster.coverage.count("transfer");
        }
    }

    fn make_database_unhealthy(&mut self) {
        let (name, duration_ms) = (self.cluster.pick_member(), self.random.between(300, 4_000));
        self.cluster.coverage.count("database_sick");
        self.cluster.fleet.with(|hosts| {
            if let Some(process) = &mut hosts.host_mut(&name).host.model.running {
                process.unhealthy_until_ms = since_boot_ms() + duration_ms;
            }
        });
    }

    fn crash_database(&mut self) {
        let name = self.cluster.pick_member();
        self.cluster.coverage.count("database_dies");
        self.cluster.fleet.with(|hosts| {
            let victim = hosts.host_mut(&name);
            if victim.host.model.running.is_some() {
                victim.exits_at_ms = Some(since_boot_ms());
            }
        });
    }

    /// Makes release downloads fail for a while.
    fn take_origin_down(&mut self) {
        let duration_ms = self.random.between(500, 3_000);
        self.cluster.coverage.count("origin_down");
        self.cluster.fleet.with(|hosts| {
            hosts.origin_down_until_ms = since_boot_ms() + duration_ms;
        });
    }
}

/// Restarts daemons that exited because their disk stalled, as a service manager would.
pub async fn supervise(cluster: Arc<ChaosCluster>) {
    loop {
        sleep(SUPERVISOR_DELAY).await;
        restart_stalled(&cluster).await;
    }
}

pub async fn restart_stalled(cluster: &Arc<ChaosCluster>) {
    let stalled = std::mem::take(&mut *cluster.stalled.lock().unwrap());
    for name in stalled {
        restart(cluster, &name, sleep(SUPERVISOR_DELAY)).await;
    }
}

/// Kills a running daemon, awaits `downtime`, and starts the daemon again.
pub async fn restart(
    cluster: &Arc<ChaosCluster>,
    name: &NodeName,
    downtime: impl Future<Output = ()>,
) {
    let host_and_daemon = {
        let mut members = cluster.members.lock().unwrap();
        let entry = members.get_mut(name);
        entry.and_then(|entry| Some((entry.host.clone(), entry.daemon.take()?)))
    };
    let Some((member_host, daemon)) = host_and_daemon else {
        return;
    };
    daemon.kill().await;
    downtime.await;
    let daemon = Life::begin(member_host, cluster.clone()).await;
    let mut members = cluster.members.lock().unwrap();
    if let Some(entry) = members.get_mut(name) {
        entry.daemon = Some(daemon);
    }
}
