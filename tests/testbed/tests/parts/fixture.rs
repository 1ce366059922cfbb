//! The fixture for the tests of the testbed itself: three reference nodes, fake readiness endpoints
//! in place of their daemons, and constructors for the testbed's components.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use aegis_updates_testbed::backend::Address;
use aegis_updates_testbed::balancer::Balancer;
use aegis_updates_testbed::clock::Clock;
use aegis_updates_testbed::load::{self, Load, Log, Outcome};
use aegis_updates_testbed::node_updates::StepFact;
use aegis_updates_testbed::observer::{Database, Observer};
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, Node, NodeSetup};
use aegis_updates_testbed::support::wait::wait_until;
use axum::http::StatusCode;
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// A stand-in for a daemon's `/ready` endpoint. Dropping it simulates the daemon's death.
pub struct FakeDaemon {
    pub address: String,
    pub status: Arc<AtomicU16>,
    pub server: JoinHandle<()>,
}

impl FakeDaemon {
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let status = Arc::new(AtomicU16::new(200));
        let shared = Arc::clone(&status);
        let ready =
            move || async move { StatusCode::from_u16(shared.load(Ordering::Relaxed)).unwrap() };
        let router = axum::Router::new().route("/ready", axum::routing::get(ready));
        let server = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self {
            address,
            status,
            server,
        }
    }

    pub fn set_status(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }
}

impl Drop for FakeDaemon {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Two releases and three reference nodes that have not been started.
pub struct Fixture {
    pub old: Release,
    pub new: Release,
    pub setups: Vec<NodeSetup>,
    pub clock: Clock,
    pub root: TempDir,
}

impl Fixture {
    pub fn new() -> Self {
        let root = TempDir::new().unwrap();
        let old = Recipe::healthy("1.0.0").build_blocking(&root.path().join("old"));
        let new = Recipe::healthy("1.1.0").build_blocking(&root.path().join("new"));
        let setups = NodeSetup::cluster(root.path(), 3);
        Self {
            old,
            new,
            setups,
            clock: Clock::start(),
            root,
        }
    }

    pub async fn start_all(&self) -> Vec<Node<'_>> {
        let mut nodes = Vec::new();
        for setup in &self.setups {
            nodes.push(setup.start_healthy(&self.old.path).await);
        }
        nodes
    }

    pub async fn balancer(&self, daemons: &[FakeDaemon]) -> Balancer {
        let addresses = self
            .setups
            .iter()
            .zip(daemons)
            .map(|(setup, daemon)| Address {
                name: setup.id.clone(),
                database: setup.port.address(),
                readiness_endpoint: daemon.address.clone(),
            });
        let listen_address = "127.0.0.1:0".parse().unwrap();
        Balancer::start(listen_address, addresses.collect(), self.clock)
            .await
            .unwrap()
    }

    pub fn observer(&self) -> Observer {
        let databases = self.setups.iter().map(|setup| Database {
            name: setup.id.clone(),
            data_dir: setup.data_dir.clone(),
            address: setup.port.address(),
        });
        Observer::start(databases.collect(), self.clock).unwrap()
    }

    pub fn addresses(&self) -> BTreeMap<String, String> {
        self.setups
            .iter()
            .map(|setup| (setup.id.clone(), setup.port.address()))
            .collect()
    }

    /// Returns the event that the cluster would record if the follower `node` entered `step` now.
    pub fn fact(&self, node: &str, step: &str) -> StepFact {
        let (at_ms, node, step) = (self.clock.now_ms(), node.to_owned(), step.to_owned());
        StepFact {
            at_ms,
            node,
            step,
            term: 1,
            is_leader: false,
        }
    }
}

pub async fn three_fake_daemons() -> Vec<FakeDaemon> {
    vec![
        FakeDaemon::start().await,
        FakeDaemon::start().await,
        FakeDaemon::start().await,
    ]
}

pub fn failures(log: &Log) -> Vec<String> {
    log.sent
        .iter()
        .filter(|sent| matches!(sent.outcome, Outcome::Failed { .. }))
        .map(ToString::to_string)
        .collect()
}

pub fn load_config(balancer: &Balancer) -> load::LoadConfig {
    let prefix = "key".to_owned();
    load::LoadConfig {
        balancer: balancer.address(),
        connections: 8,
        rate_per_s: 250,
        write_every: load::WRITE_EVERY,
        prefix,
    }
}

/// Runs the load until at least `count` requests have finished.
pub async fn load_for(balancer: &Balancer, clock: Clock, count: usize) -> Log {
    let load = Load::start(&load_config(balancer), clock);
    wait_until(NODE_TIMEOUT, "enough requests have finished", || async {
        load.sent() >= count
    })
    .await;
    load.finish().await
}
