//! Runs HAProxy as the load balancer, if it is installed, and follows its server states through its
//! stats socket. HAProxy learns readiness only from each daemon's agent-check port.

pub mod process;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use tokio::task::JoinHandle;

use self::process::{Process, StatsSocket};
use super::balancer::{BACKEND_HEADER, Event, EventKind};
use super::clock::Clock;
use super::cluster::Cluster;
use super::error::Error;
use super::ports::Port;
use crate::load_balancer::LoadBalancer;

const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// A running HAProxy. Dropping it kills the process.
#[derive(Debug)]
pub struct Haproxy {
    port: Port,
    states: Arc<Mutex<ServerStates>>,
    watch: JoinHandle<()>,
    /// Killed on drop.
    _process: Process,
}

#[derive(Debug, Default)]
struct ServerStates {
    in_rotation: BTreeMap<String, bool>,
    events: Vec<Event>,
}

impl Haproxy {
    /// Starts HAProxy in front of the cluster. It polls each daemon's agent-check port every
    /// `agent_interval`.
    pub fn start(cluster: &Cluster, agent_interval: Millis) -> Result<Self, Error> {
        let port = Port::lease().map_err(Error::io("find a port for", "HAProxy"))?;
        let text = configuration(cluster, &port, agent_interval);
        let process = Process::start(cluster.directory(), "haproxy", &text)
            .map_err(Error::io("start", "haproxy"))?;
        let socket = process.socket.clone();
        let states = Arc::default();
        let watch = tokio::spawn(watch(socket, cluster.tools.clock, Arc::clone(&states)));
        Ok(Self {
            port,
            states,
            watch,
            _process: process,
        })
    }
}

impl LoadBalancer for Haproxy {
    fn address(&self) -> SocketAddr {
        self.port.socket()
    }

    fn in_rotation(&self) -> Vec<String> {
        let states = lock(&self.states);
        let names = states.in_rotation.iter().filter(|(_, is_up)| **is_up);
        names.map(|(name, _)| name.clone()).collect()
    }

    fn events(&self) -> Vec<Event> {
        lock(&self.states).events.clone()
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

/// Generates a configuration that hides no failures: it has no retries and no redispatch. Health
/// checks use HAProxy's defaults (every 2 s, fall 3, rise 2).
///
/// Each server connection carries one request. A daemon that drains its database waits for a grace
/// period (`drain_grace`) and then for connections to close. Idle connections would extend the
/// drain and mask the effect of the grace period.
fn configuration(cluster: &Cluster, port: &Port, agent_interval: Millis) -> String {
    let mut text = format!(
        "defaults\n    mode http\n    timeout connect 2s\n    timeout client 30s\n    timeout server 10s\n    \
         retries 0\n    no option redispatch\n\
         frontend clients\n    bind {}\n    default_backend databases\n\
         backend databases\n    balance roundrobin\n    option httpchk GET /health\n    \
         http-response set-header {BACKEND_HEADER} %s\n    option http-server-close\n",
        port.address(),
    );
    for host in &cluster.hosts {
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "    server {} {} check agent-check agent-inter {}ms agent-port {}",
            host.name,
            host.ports.database.address(),
            agent_interval.0,
            host.ports.agent_check.number
        );
    }
    text
}

/// Records every change of a server's state until the task is aborted.
async fn watch(socket: StatsSocket, clock: Clock, states: Arc<Mutex<ServerStates>>) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // The socket does not exist immediately after the start, so failed polls are skipped.
        let Some(statuses) = socket.column("status").await else {
            continue;
        };
        let mut states = lock(&states);
        for (server, status) in &statuses {
            let is_up = status.starts_with("UP");
            if states.in_rotation.insert(server.to_owned(), is_up) == Some(is_up) {
                continue;
            }
            let kind = match status {
                _ if is_up => EventKind::Joined {
                    why: "HAProxy has it UP",
                },
                _ if status.starts_with("DRAIN") => EventKind::Left {
                    why: "HAProxy has it in DRAIN",
                },
                _ => EventKind::Left {
                    why: "HAProxy has it DOWN",
                },
            };
            states.events.push(Event {
                at_ms: clock.now_ms(),
                backend: server.to_owned(),
                kind,
            });
        }
    }
}

fn lock(states: &Mutex<ServerStates>) -> MutexGuard<'_, ServerStates> {
    states.lock().unwrap_or_else(PoisonError::into_inner)
}
