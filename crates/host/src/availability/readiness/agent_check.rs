//! Serves HAProxy's *agent check*: a TCP connection on which the host responds with the node's readiness in
//! one line, and the balancer may send its name.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_host_os::since_boot_ms;
use aegis_updates_node::host_machine::Acknowledgement;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{ReadinessSwitch, State};

/// How long an agent check waits for the balancer to send its name and close the connection.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes that are read of a balancer's name.
const NAME_LEN_MAX: u64 = 256;
/// Limits concurrent connections. Each poll is brief, so load balancers never need more.
const MAX_CONNECTIONS: usize = 64;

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
                    .last_agent_check_ms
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
    let mut name = Vec::new();
    let mut stream = stream.take(NAME_LEN_MAX);
    // A read error, such as a connection reset, also counts as a close. Only a timeout does not.
    let is_closed = timeout(EXCHANGE_TIMEOUT, stream.read_to_end(&mut name))
        .await
        .is_ok();
    let name = String::from_utf8_lossy(&name).trim().to_owned();
    let may_be_truncated = stream.limit() == 0;
    if name.is_empty() || may_be_truncated {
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
}
