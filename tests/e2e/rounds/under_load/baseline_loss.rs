//! Measures how many acknowledged writes `aegis-server` loses if it is stopped without first
//! draining its clients.
//!
//! The server rewrites its single key file in place on every write and again on SIGTERM. A stop
//! during writes can leave a partial file, which the server ignores at its next start. The
//! round in the parent module expects no lost writes, and this figure is the baseline to
//! compare that with.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::console::print_line;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::http_client::Connection;
use aegis_updates_testbed::load::Acknowledged;
use aegis_updates_testbed::observations::Health;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::process::ProcessInstance;
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::wait::wait_for;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::task::JoinSet;

const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CLIENTS: u32 = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const WRITE_DURATION: Duration = Duration::from_secs(3);
const STOPS_PER_SIGNAL: u32 = 5;

/// Stops the first node's database `STOPS_PER_SIGNAL` times with SIGTERM and as often with SIGKILL,
/// and prints the losses. The node's process manager restarts it each time.
pub async fn measure(cluster: &Cluster) -> Result<(), Error> {
    let name = cluster.names().remove(0);
    let observer = cluster.start_observer()?;
    for (signal, signal_name) in [(Signal::TERM, "SIGTERM"), (Signal::KILL, "SIGKILL")] {
        let (mut written, mut lost, mut stops_with_loss) = (0, 0, 0);
        for _ in 0..STOPS_PER_SIGNAL {
            let process = wait_until_healthy(&observer, &name, None).await?;
            let acknowledged = write_and_stop(cluster, &name, signal, process).await?;
            wait_until_healthy(&observer, &name, Some(process)).await?;
            let result = read_back(&acknowledged, &cluster.databases()).await;
            written += result.checked;
            lost += result.lost.len();
            stops_with_loss += usize::from(!result.lost.is_empty());
        }
        print_line(&format!(
            "baseline, {signal_name} without a drain while {CLIENTS} clients write: {lost} of {written} acknowledged writes lost, in {stops_with_loss} of {STOPS_PER_SIGNAL} stops"
        ));
    }
    Ok(())
}

/// Waits until the node has a healthy process other than `before`, and returns its identity.
async fn wait_until_healthy(
    observer: &Observer,
    name: &str,
    old_process: Option<ProcessInstance>,
) -> Result<ProcessInstance, Error> {
    let description = format!("{name} is healthy");
    wait_for(HEALTHY_TIMEOUT, &description, async || {
        let observations = observer.observations();
        let process = observations.running(name)?.instance;
        // `u64::MAX` selects the latest probe.
        let health = observations.health_at(name, u64::MAX);
        let is_ready =
            matches!(health, Some(Health::Healthy { .. })) && Some(process) != old_process;
        is_ready.then_some(process)
    })
    .await
}

/// Signals the database while clients write to it directly. The clients continue until it exits.
/// Returns the acknowledged writes.
async fn write_and_stop(
    cluster: &Cluster,
    name: &str,
    signal: Signal,
    process: ProcessInstance,
) -> Result<Vec<Acknowledged>, Error> {
    let address = cluster.host(name)?.ports.database.address();
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let prefix = format!("own-{}-{client}", process.pid);
        clients.spawn(write_until_error(address.clone(), name.to_owned(), prefix));
    }
    tokio::time::sleep(WRITE_DURATION).await;
    let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| Error(format!("{} is not a valid PID", process.pid)))?;
    kill_process(pid, signal).map_err(|error| Error(format!("cannot stop {name}: {error}")))?;
    Ok(clients.join_all().await.into_iter().flatten().collect())
}

/// Writes keys until the connection fails, and returns the acknowledged writes.
async fn write_until_error(address: String, name: String, prefix: String) -> Vec<Acknowledged> {
    let mut written = Vec::new();
    let Ok(mut connection) = Connection::connect(&address, REQUEST_TIMEOUT).await else {
        return written;
    };
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    for number in 0_u32.. {
        ticks.tick().await;
        let key = format!("{prefix}-{number}");
        let body = json!({ "key": key, "value": key }).to_string();
        let request = Request::post("/api/v1/kv/keys")
            .header("host", &address)
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)));
        let Ok(request) = request else { break };
        match connection.send(request, REQUEST_TIMEOUT).await {
            Ok(response) if response.status().is_success() => written.push(Acknowledged {
                backend: name.clone(),
                value: key.clone(),
                key,
            }),
            Ok(_) => {}
            Err(_) => break,
        }
    }
    written
}
