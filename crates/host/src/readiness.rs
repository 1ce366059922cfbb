//! The node's readiness, which tells load balancers whether to send clients to its database, and
//! the HAProxy agent-check server that exposes it. The driver sets the value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_core::base::duration::{Millis, told};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use super::boot;

/// How long a load balancer may go without polling. They poll every few seconds, but may be
/// restarted.
const ASKED_WITHIN: Millis = Millis::seconds(60);
/// Limits concurrent connections. Each poll is brief, so load balancers never need more.
const ANSWERS_AT_ONCE: usize = 64;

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
pub struct Switch {
    now: Arc<watch::Sender<Readiness>>,
    /// The time of the last agent check on the boot-time clock, or 0 if there has been none.
    asked_ms: Arc<AtomicU64>,
}

impl Switch {
    /// A restarted daemon passes the state from its ledger, so that the restart does not affect
    /// traffic.
    pub fn new(state: State, reason: &str) -> Self {
        let (now, _) = watch::channel(Readiness {
            state,
            reason: reason.to_owned(),
        });
        Self {
            now: Arc::new(now),
            asked_ms: Arc::default(),
        }
    }

    /// Returns a warning if a load balancer used to poll the agent-check port and has stopped. It
    /// would miss a drain and send clients to a database that is restarting.
    pub fn forgotten(&self) -> Option<String> {
        let asked_ms = self.asked_ms.load(Ordering::Relaxed);
        let ago_ms = boot::now_ms().saturating_sub(asked_ms);
        (asked_ms > 0 && ago_ms > ASKED_WITHIN.0).then(|| {
            format!(
                "the load balancer has stopped polling the agent-check port (last poll {} ago); check for a firewall. \
                 If this is intended, restart the daemon",
                told(ago_ms)
            )
        })
    }

    pub fn set(&self, state: State, reason: &str) {
        self.now.send_replace(Readiness {
            state,
            reason: reason.to_owned(),
        });
    }

    pub fn now(&self) -> Readiness {
        self.now.borrow().clone()
    }

    /// Returns the one-line response of HAProxy's agent-check protocol.
    ///
    /// It sets the server's weight, because `ready` and `drain` would override a state that an
    /// operator set manually in HAProxy.
    pub fn agent_check_answer(&self) -> &'static str {
        match self.now.borrow().state {
            State::Ready => "up 100%\n",
            State::Drained => "up 0%\n",
        }
    }
}

/// Serves agent checks until the future is dropped.
pub async fn serve_agent_check(listener: TcpListener, switch: Switch) {
    let places = Arc::new(Semaphore::new(ANSWERS_AT_ONCE));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                switch.asked_ms.store(boot::now_ms(), Ordering::Relaxed);
                let answer = switch.agent_check_answer();
                tokio::spawn(async move {
                    say(stream, answer).await;
                    drop(place);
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

async fn say(mut stream: TcpStream, answer: &'static str) {
    const PATIENCE: std::time::Duration = std::time::Duration::from_secs(2);
    let told = async {
        stream.write_all(answer.as_bytes()).await?;
        stream.shutdown().await
    };
    // A load balancer that disconnects early will poll again soon.
    let _ = tokio::time::timeout(PATIENCE, told).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn ask(address: std::net::SocketAddr) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    /// The response must not override a maintenance state that an operator set in HAProxy.
    #[tokio::test]
    async fn maintenance_by_hand_the_answer_follows_the_switch_and_keeps_the_reason_to_itself() {
        let switch = Switch::new(State::Ready, "healthy");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(serve_agent_check(listener, switch.clone()));
        assert_eq!(ask(address).await, "up 100%\n");
        switch.set(State::Drained, "n1 is being updated to 1.1.0");
        assert_eq!(ask(address).await, "up 0%\n");
        assert!(switch.now().reason.contains("1.1.0"));
        server.abort();
    }
}
