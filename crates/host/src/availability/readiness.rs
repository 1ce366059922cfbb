//! The node's readiness, which tells load balancers whether to send clients to its database. The
//! host's event loop (`driver`) sets the value.
//!
//! A balancer polls it in one of two ways: with an HTTP request for `/ready`, which the `server`
//! crate serves, or with HAProxy's *agent check*, a one-line TCP exchange that this file serves.
//! Each poll is recorded in `Balancers`, so that a drain knows when every balancer has seen
//! (*acknowledged*) it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aegis_updates_host_os::files::remove_durably;
use aegis_updates_host_os::{json_file, run_blocking, since_boot_ms};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_node::host_machine::Acknowledgement;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use crate::availability::balancers::{ABSENCE_TIME, Balancers, KnownBalancers, POLL_TIMEOUT};

/// How long an agent check waits for the balancer to send its name and close the connection.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes that are read of a balancer's name.
const NAME_LEN_MAX: u64 = 256;
/// Limits concurrent connections. Each poll is brief, so load balancers never need more.
const MAX_CONNECTIONS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    Drained,
}

/// The readiness state and its reason. The reason appears in the node's status, and is not sent to load
/// balancers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub state: State,
    pub reason: String,
}

/// A shared handle to the node's readiness.
#[derive(Debug, Clone)]
pub struct ReadinessSwitch {
    current: Arc<watch::Sender<Readiness>>,
    /// If set, the node is out of rotation for this reason, regardless of `current`. See `withhold`.
    withheld: Arc<watch::Sender<Option<&'static str>>>,
    /// The time of the last agent check on the boot-time clock, or 0 if there has been none.
    last_poll_ms: Arc<AtomicU64>,
    balancers: Arc<watch::Sender<Balancers>>,
}

impl ReadinessSwitch {
    /// Creates the switch. A restarted daemon passes the state that it had persisted, so that the
    /// restart does not affect traffic.
    pub fn new(state: State, reason: &str) -> Self {
        let (sender, _) = watch::channel(Readiness {
            state,
            reason: reason.to_owned(),
        });
        Self {
            current: Arc::new(sender),
            withheld: Arc::default(),
            last_poll_ms: Arc::default(),
            balancers: Arc::new(watch::Sender::new(Balancers::new(since_boot_ms()))),
        }
    }

    /// Returns a warning if a load balancer used to poll the agent-check port and has stopped. Such a
    /// balancer would miss a drain, and send clients to a database that is restarting.
    pub(crate) fn stale_poll_warning(&self) -> Option<String> {
        let last_poll_ms = self.last_poll_ms.load(Ordering::Relaxed);
        let ago_ms = since_boot_ms().saturating_sub(last_poll_ms);
        (last_poll_ms > 0 && ago_ms > POLL_TIMEOUT.0).then(|| {
            format!(
                "the load balancer has stopped polling the agent-check port (last poll {} ago); check for a firewall. \
                 If this is intended, restart the daemon",
                format_duration(ago_ms)
            )
        })
    }

    pub(crate) fn set(&self, state: State, reason: &str) {
        self.current.send_replace(Readiness {
            state,
            reason: reason.to_owned(),
        });
    }

    /// Keeps the node out of rotation for `reason`, until this is called with `None`. Returns whether the
    /// reason has changed.
    ///
    /// The daemon uses this while the node is removed from the cluster or marked as down. It also uses it
    /// after a reboot until it has caught up with the cluster, which may have replaced the database's
    /// release in the meantime.
    pub fn withhold(&self, reason: Option<&'static str>) -> bool {
        self.withheld.send_replace(reason) != reason
    }

    pub fn current(&self) -> Readiness {
        match *self.withheld.borrow() {
            Some(reason) => Readiness {
                state: State::Drained,
                reason: reason.to_owned(),
            },
            None => self.current.borrow().clone(),
        }
    }

    /// Returns the state (ready or drained) that every load balancer has received, and since when.
    /// Returns `None` if the balancers are not all known to have received the same state.
    pub(crate) fn acknowledgement(&self) -> Option<Acknowledgement> {
        self.balancers.borrow().acknowledgement(since_boot_ms())
    }

    /// Whether no load balancer has polled for so long that this host is assumed to have none.
    pub fn has_no_balancer(&self) -> bool {
        self.balancers.borrow().are_absent(since_boot_ms())
    }

    /// Records that the operator has configured a hook, a command that tells a load balancer about each
    /// drain. Such a balancer counts for `is_followed` even if it never polls.
    pub fn record_drain_hooks(&self) {
        self.balancers.send_modify(Balancers::record_hooks);
    }

    /// Whether a load balancer is known to move this node's clients away during a drain.
    pub(crate) fn is_followed(&self) -> bool {
        self.balancers.borrow().any_follows_drains(since_boot_ms())
    }

    /// Returns the addresses of the load balancers that use the agent check.
    pub(crate) fn agent_check_clients(&self) -> BTreeSet<IpAddr> {
        self.balancers
            .borrow()
            .agent_check_addresses(since_boot_ms())
    }

    /// Loads from `path` the load balancers that polled before the daemon restarted, so that a drain
    /// still waits for them. Returns the task that keeps the file current. Call this before any poll is
    /// served. Blocking.
    pub fn remember_balancers(&self, path: PathBuf) -> impl Future<Output = ()> + use<> {
        // The file exists from the first poll until the balancers count as absent.
        let mut stored = json_file::read::<KnownBalancers>(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the known load balancers");
            // The unreadable file may have listed any balancer. An anonymous poll keeps a drain from
            // assuming that all of them have seen it.
            self.record_anonymous_poll();
            None
        });
        if let Some(known) = stored.clone() {
            self.balancers
                .send_modify(|balancers| balancers.resume(known));
        }
        let mut polls = self.balancers.subscribe();
        async move {
            loop {
                let poll = tokio::time::timeout(ABSENCE_TIME.as_duration(), polls.changed());
                let known = match poll.await {
                    Ok(Ok(())) => Some(polls.borrow().known(since_boot_ms())),
                    Ok(Err(_)) => return,
                    // No poll for `ABSENCE_TIME`, so the file is removed.
                    Err(_) => None,
                };
                if known.is_some() && known == stored {
                    continue;
                }
                stored.clone_from(&known);
                let path = path.clone();
                let store = move || match known {
                    Some(known) => json_file::write(&path, &known),
                    None => remove_durably(&path),
                };
                if let Err(error) = run_blocking(store).await {
                    tracing::warn!(%error, "failed to store the known load balancers");
                }
            }
        }
    }

    /// Waits for the next poll by any load balancer.
    pub(crate) async fn polled(&self) {
        // This fails only if the sender is gone, and `self` holds it.
        let _ = self.balancers.subscribe().changed().await;
    }

    /// Returns the addresses that keep polling this host, by agent check or through `/ready`.
    pub(crate) fn balancer_addresses(&self) -> BTreeSet<IpAddr> {
        let pollers = self.balancers.borrow().ready_pollers(since_boot_ms());
        &pollers | &self.agent_check_clients()
    }

    /// Records that `client` has polled `/ready`.
    pub fn record_ready_request(&self, client: IpAddr) {
        self.balancers
            .send_modify(|it| it.record_ready_request(client, since_boot_ms()));
    }

    /// Records a poll from an unidentified balancer. While such a poll is recent, `acknowledgement`
    /// returns `None`, because the host cannot tell how many balancers there are.
    fn record_anonymous_poll(&self) {
        self.balancers
            .send_modify(|balancers| balancers.record_anonymous(since_boot_ms()));
    }
}

/// Serves agent checks until the future is dropped.
pub async fn serve_agent_check(listener: TcpListener, switch: ReadinessSwitch) {
    let semaphore = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&semaphore).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, client)) => {
                switch
                    .last_poll_ms
                    .store(since_boot_ms(), Ordering::Relaxed);
                let switch = switch.clone();
                tokio::spawn(async move {
                    answer_poll(stream, client.ip(), &switch).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on the agent-check port");
                // The process is probably out of file descriptors, so an immediate retry would
                // spin.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Responds to one agent check, and records what the balancer has acknowledged.
///
/// The response sets the node's weight in HAProxy to 100% or 0%. HAProxy also understands the responses
/// `ready` and `drain`, but they are not used because they would override a state that an operator has
/// set in HAProxy.
///
/// HAProxy closes the connection after it has applied the response, so the close is the acknowledgement.
/// It is recorded only for a balancer that sends a name, by which the host tells the balancers apart.
async fn answer_poll(mut stream: TcpStream, client: IpAddr, switch: &ReadinessSwitch) {
    let since_ms = since_boot_ms();
    let ready = switch.current().state == State::Ready;
    let response = if ready { "up 100%\n" } else { "up 0%\n" };
    // The write fails if HAProxy has reset a check that timed out. HAProxy will poll again soon.
    if stream.write_all(response.as_bytes()).await.is_err() {
        return;
    }
    let _ = stream.shutdown().await;
    // A balancer that is configured with `agent-send` sends its name.
    let (mut name, mut stream) = (Vec::new(), stream.take(NAME_LEN_MAX));
    // A read error, such as a connection reset, also counts as a close. Only a timeout does not.
    let is_closed = tokio::time::timeout(EXCHANGE_TIMEOUT, stream.read_to_end(&mut name))
        .await
        .is_ok();
    let name = String::from_utf8_lossy(&name).trim().to_owned();
    // A name that reaches the limit may be truncated, so it is treated like a missing name.
    if name.is_empty() || stream.limit() == 0 {
        tracing::debug!(%client, "received an agent check without a name");
        switch
            .balancers
            .send_modify(|balancers| balancers.record_nameless_check(client, since_ms));
    } else if is_closed {
        let poll = Acknowledgement { ready, since_ms };
        switch
            .balancers
            .send_modify(|balancers| balancers.record_named((client, name), poll));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn poll(address: std::net::SocketAddr) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    /// The response must not override a maintenance state that an operator set in HAProxy.
    #[tokio::test]
    async fn agent_check_reports_only_the_weight() {
        let switch = ReadinessSwitch::new(State::Ready, "healthy");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(serve_agent_check(listener, switch.clone()));
        assert_eq!(poll(address).await, "up 100%\n");
        switch.set(State::Drained, "n1 is being updated to 1.1.0");
        assert_eq!(poll(address).await, "up 0%\n");
        assert!(switch.current().reason.contains("1.1.0"));
        server.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn next_daemon_expects_no_balancer_that_has_stopped_polling() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("balancers.json");
        let switch = ReadinessSwitch::new(State::Ready, "");
        tokio::spawn(switch.remember_balancers(path.clone()));
        switch.record_anonymous_poll();
        for is_expected in [true, false] {
            tokio::time::sleep(Duration::from_secs(400)).await;
            assert_eq!(path.exists(), is_expected);
        }
    }

    #[tokio::test]
    async fn known_balancers_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("balancers.json");
        let [first, second] = [(); 2].map(|()| ReadinessSwitch::new(State::Ready, ""));
        let store = first.remember_balancers(path.clone());
        first.record_anonymous_poll();
        drop(first);
        store.await;
        drop(second.remember_balancers(path));
        let known = second.balancers.borrow().known(since_boot_ms());
        assert_ne!(known, KnownBalancers::default());
    }
}
