//! The shared state of one chaos round: the members, the network, the model databases and the
//! checkers. It also sends requests to members. Other modules add the members, inject faults and
//! run the clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_raft::pki::Authority;
use aegis_updates_raft::view::Participation;
use aegis_updates_server::testing::{MemberService, Probe, StatusService as _};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::timeout;

use super::checked_machine::LogChecker;
use super::coverage::Coverage;
use super::daemon::MemberHost;
use super::helpers::{CLUSTER, eventually};
use super::history::History;
use super::member::Life;
use super::model_hosts::Fleet;
use super::network::FaultyNetwork;
use super::platform::wall_now;
use super::round_config::RoundConfig;
use crate::simulation::random::Random;
use crate::simulation::world::host::{Behaviour, Catalog, Release};

/// Longer than any response takes from a member that is not frozen.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

pub struct ChaosCluster {
    pub config: RoundConfig,
    pub network: Arc<FaultyNetwork>,
    /// The model database hosts.
    pub fleet: Arc<Fleet>,
    pub checker: Arc<LogChecker>,
    pub coverage: Arc<Coverage>,
    pub history: History,
    pub members: Mutex<BTreeMap<NodeName, MemberEntry>>,
    /// Daemons that exited for an expected reason, such as a stalled disk, and need a restart.
    pub stalled: Mutex<Vec<NodeName>>,
    random: Mutex<Random>,
    /// The cluster's certificate authority.
    pub authority: Authority,
    counter: AtomicU64,
}

/// A member's host and the current run of its daemon, which is `None` while it is dead.
pub struct MemberEntry {
    pub host: Arc<MemberHost>,
    pub daemon: Option<Life>,
    /// Whether a fault injector is currently killing or freezing the member.
    pub has_fault: bool,
}

/// Concurrent clusters need more than the 1,024 files that a login session allows by default.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("the soft limit can be raised to the hard limit");
}

impl ChaosCluster {
    /// Forms the cluster and waits until every member is a voter.
    pub async fn form(seed: u64, config: RoundConfig, coverage: Arc<Coverage>) -> Arc<Self> {
        raise_open_file_limit();
        let mut random = Random::new(seed);
        // Every model database starts on a healthy release, 1.0.0.
        let initial_digest = Digest::of(b"1.0.0");
        let release = Release {
            binary: aegis_updates_model::plans::spec::Binary {
                version: "1.0.0".to_owned(),
                digest: initial_digest,
            },
            data_format: 0,
            default_behaviour: Behaviour::Good,
            overrides: BTreeMap::new(),
        };
        let max_unavailable_nodes = config.strategy.max_unavailable as usize;
        let fleet = Arc::new(Fleet::new(
            Catalog::from([(initial_digest, release)]),
            initial_digest,
            max_unavailable_nodes,
        ));
        let mut log_checker =
            LogChecker::new(config.strategy.clone(), fleet.clone(), coverage.clone());
        log_checker.follows_plans = config.serves_api;
        if config.may_fork {
            log_checker.allow_forks();
        }
        let cluster = Arc::new(Self {
            network: Arc::new(FaultyNetwork::new(random.split(), coverage.clone())),
            checker: Arc::new(log_checker),
            fleet,
            coverage,
            history: History::default(),
            members: Mutex::default(),
            stalled: Mutex::default(),
            random: Mutex::new(random),
            authority: Authority::create(CLUSTER, wall_now()).unwrap(),
            counter: AtomicU64::new(1),
            config,
        });
        cluster.clone().start_founder().await;
        for _ in 1..cluster.config.members {
            cluster.clone().join().await;
        }
        let members = cluster.config.members;
        eventually("every member is a voter", async || {
            let entries = cluster.members.lock().unwrap();
            entries
                .values()
                .filter_map(|entry| entry.daemon.as_ref())
                .all(|daemon| {
                    let view = daemon.member_service.consensus();
                    view.voters.len() == members && !view.changing
                })
        })
        .await;
        cluster
    }

    /// Returns a new random generator, derived from the round's seed.
    pub fn random(&self) -> Random {
        self.random.lock().unwrap().split()
    }

    /// Returns a number that is unique within the round.
    pub fn next_number(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Picks a random member, preferring those whose daemon is running.
    pub fn pick_member(&self) -> NodeName {
        let entries = self.members.lock().unwrap();
        let running = entries.iter().filter(|(_, entry)| entry.daemon.is_some());
        let mut names: Vec<NodeName> = running.map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            names.extend(entries.keys().cloned());
        }
        drop(entries);
        let mut random = self.random.lock().unwrap();
        random
            .pick(&names)
            .cloned()
            .expect("the cluster has a member")
    }

    /// Runs a request on a member's runtime, with a client's timeout. Returns `None` if the member
    /// is dead, dies or does not respond. The request may still take effect in that case.
    pub async fn call<T: Send + 'static, F>(
        &self,
        name: &NodeName,
        request: impl FnOnce(Arc<MemberService>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.call_with_timeout(REQUEST_TIMEOUT, name, request).await
    }

    pub async fn call_with_timeout<T: Send + 'static, F>(
        &self,
        time_limit: Duration,
        name: &NodeName,
        request: impl FnOnce(Arc<MemberService>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let task = {
            let entries = self.members.lock().unwrap();
            let daemon = entries.get(name)?.daemon.as_ref()?;
            daemon
                .handle()
                .spawn(request(daemon.member_service.clone()))
        };
        timeout(time_limit, task).await.ok()?.ok()
    }

    /// Returns the applied state of every running member.
    pub fn states(&self) -> Vec<(MemberId, Arc<State>)> {
        let entries = self.members.lock().unwrap();
        let member_states = entries.values().filter_map(|entry| {
            let daemon = entry.daemon.as_ref()?;
            Some((entry.host.id, daemon.published.state()))
        });
        member_states.collect()
    }

    /// Returns whether a member takes part in Raft, or `None` if its daemon is dead.
    pub fn participation(&self, name: &NodeName) -> Option<Participation> {
        let entries = self.members.lock().unwrap();
        let service = &entries.get(name)?.daemon.as_ref()?.member_service;
        Some(*service.replica().member().participation().borrow())
    }

    /// Formats each member's view of the Raft group for a failure message.
    pub fn describe_members(&self) -> String {
        let entries = self.members.lock().unwrap();
        let descriptions = entries.values().filter_map(|entry| {
            let view = entry.daemon.as_ref()?.member_service.replica().consensus();
            Some(format!("{}: {view:?}", entry.host.id))
        });
        descriptions.collect::<Vec<_>>().join("\n")
    }

    /// Returns the probe with which the leader checks the database of an unreachable host.
    pub fn probe(&self) -> Probe {
        let fleet = self.fleet.clone();
        Arc::new(move |address| {
            let is_serving = fleet.with(|hosts| {
                let now = aegis_updates_host_os::since_boot_ms();
                let mut tracked_hosts = hosts.all.iter();
                tracked_hosts.any(|(name, tracked)| {
                    address == format!("http://{name}:1") && tracked.host.is_healthy(now)
                })
            });
            Box::pin(async move { is_serving })
        })
    }
}
