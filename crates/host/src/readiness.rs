//! The node's readiness, which tells load balancers whether to send clients to its database, and
//! the HAProxy agent-check server that exposes it. The host's event loop (`driver`) sets the value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_core::base::duration::{Millis, format_duration};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use crate::boot_clock;

/// How long a load balancer may go without polling. They poll every few seconds, but may be
/// restarted.
const POLL_TIMEOUT: Millis = Millis::seconds(60);
/// Limits concurrent connections. Each poll is brief, so load balancers never need more.
const MAX_CONNECTIONS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    Drained,
}

/// The readiness state and its reason. The reason appears in the node's status, but not on the
/// probe ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub state: State,
    pub reason: String,
}

/// A shared handle to the node's readiness.
#[derive(Debug, Clone)]
pub struct ReadinessSwitch {
    current: Arc<watch::Sender<Readiness>>,
    /// If set, the reason that the node is out of rotation whatever `current` is.
    withheld: Arc<watch::Sender<Option<&'static str>>>,
    /// The time of the last agent check on the boot-time clock, or 0 if there has been none.
    last_poll_ms: Arc<AtomicU64>,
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
        }
    }

    /// Returns a warning if a load balancer used to poll the agent-check port and has stopped. It
    /// would miss a drain and send clients to a database that is restarting.
    pub fn stale_poll_warning(&self) -> Option<String> {
        let last_poll_ms = self.last_poll_ms.load(Ordering::Relaxed);
        let ago_ms = boot_clock::now_ms().saturating_sub(last_poll_ms);
        (last_poll_ms > 0 && ago_ms > POLL_TIMEOUT.0).then(|| {
            format!(
                "the load balancer has stopped polling the agent-check port (last poll {} ago); check for a firewall. \
                 If this is intended, restart the daemon",
                format_duration(ago_ms)
            )
        })
    }

    pub fn set(&self, state: State, reason: &str) {
        self.current.send_replace(Readiness {
            state,
            reason: reason.to_owned(),
        });
    }

    /// Keeps the node out of rotation for `reason`, until this is called with `None`. Returns
    /// whether that is a change.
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

    /// Returns the one-line response of HAProxy's agent-check protocol.
    ///
    /// It sets the server's weight, because `ready` and `drain` would override a state that an
    /// operator set manually in HAProxy.
    pub fn agent_check_response(&self) -> &'static str {
        match self.current().state {
            State::Ready => "up 100%\n",
            State::Drained => "up 0%\n",
        }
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
            Ok((stream, _)) => {
                switch
                    .last_poll_ms
                    .store(boot_clock::now_ms(), Ordering::Relaxed);
                let response = switch.agent_check_response();
                tokio::spawn(async move {
                    write_response(stream, response).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on the agent-check port");
                // The process is probably out of file descriptors, so an immediate retry would
                // spin.
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

async fn write_response(mut stream: TcpStream, response: &'static str) {
    const WRITE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
    let write = async {
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    };
    // A load balancer that disconnects early will poll again soon.
    let _ = tokio::time::timeout(WRITE_TIMEOUT, write).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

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
}
