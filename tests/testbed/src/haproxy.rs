//! Runs HAProxy as the load balancer, if it is installed, and follows its server states through its
//! stats socket. HAProxy learns readiness only from each daemon's agent-check port.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::duration::Millis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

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
    _process: Child,
}

#[derive(Debug, Default)]
struct ServerStates {
    in_rotation: BTreeMap<String, bool>,
    events: Vec<Event>,
}

impl Haproxy {
    pub fn is_installed() -> bool {
        let mut command = std::process::Command::new("haproxy");
        let version_check = command
            .arg("-v")
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        version_check.status().is_ok_and(|status| status.success())
    }

    /// Starts HAProxy in front of the cluster. It polls each daemon's agent-check port every
    /// `agent_interval`.
    pub fn start(cluster: &Cluster, agent_interval: Millis) -> Result<Self, Error> {
        let port = Port::lease().map_err(Error::io("find a port for", "HAProxy"))?;
        let file = cluster.directory().join("haproxy.cfg");
        let socket = cluster.directory().join("haproxy.sock");
        let text = configuration(cluster, &port, &socket, agent_interval);
        fs::write(&file, text).map_err(Error::io("write", file.display()))?;
        let log_path = cluster.directory().join("haproxy.log");
        let log = File::create(&log_path).map_err(Error::io("write", log_path.display()))?;
        // `-db` keeps HAProxy in the foreground.
        let process = Command::new("haproxy")
            .arg("-db")
            .arg("-f")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .map_err(Error::io("start", "haproxy"))?;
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
fn configuration(cluster: &Cluster, port: &Port, socket: &Path, agent_interval: Millis) -> String {
    let mut text = format!(
        "global\n    stats socket {} mode 600 level user\n\
         defaults\n    mode http\n    timeout connect 2s\n    timeout client 30s\n    timeout server 10s\n    \
         retries 0\n    no option redispatch\n\
         frontend clients\n    bind {}\n    default_backend databases\n\
         backend databases\n    balance roundrobin\n    option httpchk GET /health\n    \
         http-response set-header {BACKEND_HEADER} %s\n    option http-server-close\n",
        socket.display(),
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
async fn watch(socket: PathBuf, clock: Clock, states: Arc<Mutex<ServerStates>>) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // The socket does not exist immediately after the start, so failed polls are skipped.
        let Ok(table) = statistics(&socket).await else {
            continue;
        };
        let mut states = lock(&states);
        for (server, status) in servers(&table) {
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

async fn statistics(socket: &Path) -> std::io::Result<String> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(b"show stat\n").await?;
    let mut table = String::new();
    stream.read_to_string(&mut table).await?;
    Ok(table)
}

/// Parses the name and status of each server from `show stat` output. The first line names the
/// columns (HAProxy management guide, 9.1).
fn servers(table: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut lines = table.lines();
    let header = lines.next().unwrap_or_default();
    let status_column = header.split(',').position(|column| column == "status");
    lines.filter_map(move |line| {
        let mut columns = line.split(',');
        let (proxy, server) = (columns.next()?, columns.next()?);
        // The first two columns have been consumed.
        let status = columns.nth(status_column?.checked_sub(2)?)?;
        let is_server = proxy == "databases" && server != "BACKEND";
        is_server.then_some((server, status))
    })
}

fn lock(states: &Mutex<ServerStates>) -> MutexGuard<'_, ServerStates> {
    states.lock().unwrap_or_else(PoisonError::into_inner)
}
