//! Records what the databases of a test cluster really do, without relying on the aegis-updates
//! daemons under test. It reads the start, exit and binary digest of every database process from
//! `/proc`, and polls each database's `/health`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::clock::Clock;
use super::process::{self, ProcessInstance, Scanner};
use crate::http_client;
use crate::observations::{Health, HealthChange, Observations, Process};

/// How often known processes are checked. Each check is one small read, and the interval bounds how
/// late an exit is noticed.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(5);

/// The whole process list is scanned for new processes once in this many checks.
const SCAN_EVERY: u32 = 3;

/// The minimum pause between health probes. After a slow response the pause is as long as the
/// response took, up to `HEALTH_PAUSE_MAX`, so that a slow database is not probed continuously.
///
/// Before a daemon stops a database, it drains it by waiting until no connection is open. The pause
/// leaves gaps in which the daemon sees no probe connection.
const HEALTH_INTERVAL: Duration = Duration::from_millis(50);
const HEALTH_TIMEOUT: Duration = Duration::from_millis(1_000);
const HEALTH_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A database to watch.
#[derive(Debug, Clone)]
pub struct Database {
    pub name: String,
    pub data_dir: PathBuf,
    /// `host:port`
    pub address: String,
}

/// A running observer. Dropping it stops the observation.
#[derive(Debug)]
pub struct Observer {
    observations: Arc<Mutex<Observations>>,
    /// Dropping it stops the scanning thread.
    stop: Option<Sender<()>>,
    scan_thread: Option<thread::JoinHandle<()>>,
    health_tasks: Vec<JoinHandle<()>>,
}

impl Observer {
    /// Starts one health polling task per database, and one thread that scans the processes.
    pub fn start(databases: Vec<Database>, clock: Clock) -> std::io::Result<Self> {
        let observations = Arc::new(Mutex::new(Observations::default()));
        let (stop, stopped) = channel();
        let health_tasks = databases
            .iter()
            .map(|database| {
                let (name, address) = (database.name.clone(), database.address.clone());
                tokio::spawn(poll_health(name, address, clock, Arc::clone(&observations)))
            })
            .collect();
        let watcher = ProcessWatcher {
            clock,
            observations: Arc::clone(&observations),
            stopped,
        };
        // Use a thread, because a task on a busy runtime would leave gaps in the observations.
        let scanning = thread::Builder::new()
            .name("observer".to_owned())
            .spawn(move || watcher.run(&databases))?;
        Ok(Self {
            observations,
            stop: Some(stop),
            scan_thread: Some(scanning),
            health_tasks,
        })
    }

    /// Returns a copy of the observations so far.
    pub fn observations(&self) -> Observations {
        lock(&self.observations).clone()
    }

    /// Returns the process that currently runs a node's database.
    pub fn instance(&self, name: &str) -> Option<ProcessInstance> {
        Some(self.observations().running(name)?.instance)
    }

    /// Stops observing, waits for pending digests and returns the observations.
    pub async fn finish(mut self) -> Observations {
        self.stop = None;
        if let Some(scanning) = self.scan_thread.take() {
            // If the thread panicked, the observations end early, which shows in their scan count.
            let _ = tokio::task::spawn_blocking(move || scanning.join()).await;
        }
        self.observations()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.stop = None;
        for task in &self.health_tasks {
            task.abort();
        }
    }
}

/// The state of the thread that records process starts and exits.
struct ProcessWatcher {
    clock: Clock,
    observations: Arc<Mutex<Observations>>,
    stopped: Receiver<()>,
}

impl ProcessWatcher {
    /// Watches the processes of `databases` until the `Observer` is stopped.
    fn run(&self, databases: &[Database]) {
        let mut scanner = Scanner::new(
            databases
                .iter()
                .map(|database| database.data_dir.clone())
                .collect(),
        );
        // Maps each live process to its index in `Observations::processes`.
        let mut alive: BTreeMap<ProcessInstance, usize> = BTreeMap::new();
        let mut hash_threads = Vec::new();
        let mut last_scan_ms = None;
        for tick in 0_u32.. {
            // Record the processes that have exited.
            alive.retain(|instance, index| {
                let is_alive = process::instance(instance.pid) == Some(*instance);
                if !is_alive {
                    self.record_exit(*index);
                }
                is_alive
            });
            // Periodically scan for new processes.
            if tick % SCAN_EVERY == 0
                && let Ok(processes) = scanner.scan(self.clock.now_ms())
            {
                let now_ms = self.clock.now_ms();
                self.record_scan(now_ms - last_scan_ms.replace(now_ms).unwrap_or(now_ms));
                for (database, instance) in processes {
                    let Some(database) = databases.get(database) else {
                        continue;
                    };
                    alive.entry(instance).or_insert_with(|| {
                        let (index, thread) = self.record_start(&database.name, instance);
                        hash_threads.extend(thread);
                        index
                    });
                }
            }
            if self.stopped.recv_timeout(LIVENESS_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        for thread in hash_threads {
            // The thread stores its result in the observations. A panic leaves the digest unknown.
            let _ = thread.join();
        }
    }

    /// Records a new process. Opens its executable immediately, because the process may exit soon,
    /// and hashes it on another thread. Returns the process's index in the observations, and that
    /// thread.
    fn record_start(
        &self,
        database: &str,
        instance: ProcessInstance,
    ) -> (usize, Option<thread::JoinHandle<()>>) {
        let executable = process::open_executable(instance.pid);
        let index = {
            let mut observations = lock(&self.observations);
            observations.processes.push(Process {
                database: database.to_owned(),
                instance,
                started_at_ms: self
                    .clock
                    .boot_us_to_unix_ms(process::start_boot_us(instance)),
                ended_at_ms: None,
                digest: None,
            });
            observations.processes.len() - 1
        };
        let observations = Arc::clone(&self.observations);
        let thread = executable.ok().map(|file| {
            thread::spawn(move || {
                let digest = process::digest(file).ok();
                if let Some(process) = lock(&observations).processes.get_mut(index) {
                    process.digest = digest;
                }
            })
        });
        (index, thread)
    }

    fn record_exit(&self, index: usize) {
        let now_ms = self.clock.now_ms();
        if let Some(process) = lock(&self.observations).processes.get_mut(index) {
            process.ended_at_ms = Some(now_ms);
        }
    }

    fn record_scan(&self, gap_ms: u64) {
        let mut observations = lock(&self.observations);
        observations.scans += 1;
        observations.scan_gap_ms_max = observations.scan_gap_ms_max.max(gap_ms);
    }
}

/// Polls one database's health and records the changes. Each probe uses a new connection, because a
/// drain would wait for a persistent one as if it were a client.
async fn poll_health(
    database: String,
    address: String,
    clock: Clock,
    observations: Arc<Mutex<Observations>>,
) {
    let mut last_health = None;
    loop {
        let started = Instant::now();
        let health = match http_client::get(&address, "/health", HEALTH_TIMEOUT).await {
            Ok((status, body)) => parse_health(status, &body),
            Err(_) => Health::Unreachable,
        };
        if last_health.as_ref() != Some(&health) {
            last_health = Some(health.clone());
            let mut observations = lock(&observations);
            // Read the time under the lock, so that the changes of all databases stay in
            // chronological order.
            let at_ms = clock.now_ms();
            observations.changes.push(HealthChange {
                at_ms,
                database: database.clone(),
                health,
            });
        }
        let elapsed = started.elapsed();
        sleep(elapsed.clamp(HEALTH_INTERVAL, HEALTH_PAUSE_MAX)).await;
    }
}

fn parse_health(status: StatusCode, body: &[u8]) -> Health {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |field: &str| json.get(field).and_then(Value::as_str);
    match (status, text("status"), text("version")) {
        (StatusCode::OK, Some("healthy"), Some(version)) => Health::Healthy {
            version: version.to_owned(),
        },
        _ => {
            let body: String = String::from_utf8_lossy(body).chars().take(80).collect();
            Health::Unhealthy {
                response: format!("{} {body}", status.as_u16()),
            }
        }
    }
}

fn lock(observations: &Mutex<Observations>) -> MutexGuard<'_, Observations> {
    observations.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_healthy_response_is_healthy() {
        let healthy = br#"{"status":"healthy","version":"1.0.0"}"#;
        assert_eq!(
            parse_health(StatusCode::OK, healthy),
            Health::Healthy {
                version: "1.0.0".to_owned()
            }
        );
        for (status, body) in [
            (StatusCode::SERVICE_UNAVAILABLE, &healthy[..]),
            (StatusCode::OK, br#"{"status":"healthy"}"#),
            (StatusCode::OK, br#"{"status":"heal"#),
            (
                StatusCode::OK,
                br#"{"status":"unhealthy","version":"1.0.0"}"#,
            ),
        ] {
            assert!(
                matches!(parse_health(status, body), Health::Unhealthy { .. }),
                "{status}"
            );
        }
    }
}
