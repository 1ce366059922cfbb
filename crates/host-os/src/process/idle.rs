//! Finds idle TCP connections through the kernel's socket diagnostics (sock_diag(7)).
//!
//! Clients and load balancers keep connections open between requests. A drain has to ignore these,
//! or it would never finish.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::tcp::{self, Socket, StateFlags, Traffic};

/// How long a connection must carry no data to count as idle. This is longer than the gap between
/// two packets of a response.
const IDLE_AFTER_MS: u32 = 1_000;

/// Returns the socket inodes of the idle connections to local port `port`.
///
/// A connection is idle if it carried no data for a second and the client was not the last to send.
/// A client that is waiting for a slow response therefore keeps its connection active.
pub(crate) fn idle_connections(port: u16) -> io::Result<BTreeSet<u64>> {
    Ok(connections(port, is_idle)?.map(|it| it.inode()).collect())
}

/// Like `idle_connections`, but returns the clients whose last response is `for_ms` old.
pub fn idle_clients(port: u16, for_ms: u32) -> io::Result<BTreeSet<SocketAddr>> {
    let is_idle = move |it: Traffic| it.sent_ago_ms >= for_ms && !it.is_in_request(false);
    Ok(connections(port, is_idle)?.map(|it| it.remote()).collect())
}

/// Returns the clients that have sent data to local port `port` within the last `period`.
pub fn recent_senders(port: u16, period: Duration) -> io::Result<BTreeSet<SocketAddr>> {
    let has_sent = |it: Traffic| u128::from(it.received_ago_ms) < period.as_millis();
    Ok(connections(port, has_sent)?.map(|it| it.remote()).collect())
}

/// Returns the connections to local port `port` that are in the middle of a request, by client.
pub fn running_requests(port: u16, server: u32) -> io::Result<BTreeMap<SocketAddr, Traffic>> {
    let is_busy = is_computing(server);
    let running = connections(port, move |it| it.is_in_request(is_busy))?;
    Ok(running
        .filter_map(|it| Some((it.remote(), it.traffic()?)))
        .collect())
}

/// Whether another thread is running or waiting for the disk, as it is while it handles a request.
pub fn is_computing(pid: u32) -> bool {
    let threads = procfs::process::Process::new(pid.cast_signed()).and_then(|it| it.tasks());
    let mut threads = threads.into_iter().flatten().flatten();
    let caller = rustix::thread::gettid().as_raw_nonzero().get();
    threads.any(|thread| {
        thread.tid != caller
            && thread
                .stat()
                .is_ok_and(|stat| matches!(stat.state, 'R' | 'D'))
    })
}

fn is_idle(traffic: Traffic) -> bool {
    (IDLE_AFTER_MS..=traffic.received_ago_ms).contains(&traffic.sent_ago_ms)
}

/// Returns the established connections to local port `port` whose traffic matches.
fn connections(
    port: u16,
    matches: impl Fn(Traffic) -> bool,
) -> io::Result<impl Iterator<Item = Socket>> {
    let sockets = tcp::sockets(StateFlags::ESTABLISHED)?.into_iter();
    Ok(sockets.filter(move |it| it.local().port() == port && it.traffic().is_some_and(&matches)))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use tokio::time::Instant;

    use super::*;

    fn traffic(sent_ago_ms: u32, received_ago_ms: u32) -> Traffic {
        Traffic {
            sent_ago_ms,
            received_ago_ms,
            ..Traffic::default()
        }
    }

    #[test]
    fn connection_is_idle_a_second_after_its_response() {
        assert!(is_idle(traffic(5_000, 5_002)));
        assert!(
            !is_idle(traffic(300, 302)),
            "the client may send another request immediately"
        );
        assert!(
            !is_idle(traffic(9_000, 8_000)),
            "the client is waiting for a response"
        );
        assert!(!is_idle(traffic(10, 8_000)), "a response is being sent");
    }

    #[test]
    fn kernel_reports_an_idle_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let (mut server_side, _) = listener.accept().unwrap();
        let sent_at = Instant::now();
        client.write_all(b"question").unwrap();
        server_side.read_exact(&mut [0; 8]).unwrap();
        server_side.write_all(b"answer").unwrap();
        client.read_exact(&mut [0; 6]).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while idle_connections(port).unwrap().is_empty() {
            assert!(
                Instant::now() < deadline,
                "the connection never became idle"
            );
            std::thread::yield_now();
        }
        // The kernel measures the time in ticks of up to 10 ms.
        assert!(sent_at.elapsed().as_millis() + 20 >= IDLE_AFTER_MS.into());
        let senders = |ms| recent_senders(port, Duration::from_millis(ms)).unwrap();
        assert!(senders(500).is_empty());
        assert!(senders(60_000).contains(&client.local_addr().unwrap()));
        client.write_all(b"question").unwrap();
        server_side.read_exact(&mut [0; 8]).unwrap();
        assert_eq!(
            idle_connections(port).unwrap().len(),
            0,
            "the client is waiting for a response"
        );
    }
}
