//! Whether balancers may send clients to this host's database, and HAProxy's agent check of it. Who switches
//! it, and when, is not known here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_core::base::duration::{Millis, told};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use super::boot;

/// They ask every few seconds, and may be restarted themselves.
const ASKED_WITHIN: Millis = Millis::seconds(60);
/// Balancers ask one short question each; more at once is not a balancer.
const ANSWERS_AT_ONCE: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    Drained,
}

/// The state with the reason for it, which status shows and the probe ports do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub state: State,
    pub reason: String,
}

/// One switch, shared by all who ask.
#[derive(Debug, Clone)]
pub struct Switch {
    now: Arc<watch::Sender<Readiness>>,
    /// When a balancer asked last, on the boot-time clock; 0: none has.
    asked_ms: Arc<AtomicU64>,
}

impl Switch {
    /// A daemon that restarts begins with what its ledger says, so that its death changes nothing.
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

    /// A balancer that asked before and does not any more sends clients to a database that is being restarted.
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

    /// HAProxy's agent check (its management manual): one line, then the connection closes. A weight and no state:
    /// `ready` and `drain` would overrule what a person set by hand.
    pub fn agent_check_answer(&self) -> &'static str {
        match self.now.borrow().state {
            State::Ready => "up 100%\n",
            State::Drained => "up 0%\n",
        }
    }
}

/// Answers agent checks until it is dropped.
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
                // Out of descriptors, most likely: asking again at once would only burn a core.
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
    // A balancer that hangs up before the answer asks again soon.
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

    /// `maintenance_by_hand`: no word of it overrules a person's.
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
