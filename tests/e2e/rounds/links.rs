//! Injects network faults with a TCP proxy in front of each cluster member's peer listener. It can
//! block links in one or both directions, delay them, and close their connections. The traffic is
//! encrypted, so the sender is identified by the process that owns the socket.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::OnceCell;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

/// How often a blocked link checks whether it has been healed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A connection older than this is assumed to be long-lived.
const LONG_LIVED_AGE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Rules {
    /// The blocked directions, as (from, to).
    cut: BTreeSet<(String, String)>,
    delay: Duration,
    /// Incremented to close all current connections.
    disconnects: u64,
    /// The daemon PID of each node.
    pids: BTreeMap<String, u32>,
}

/// A handle to the fault settings that all proxies share.
#[derive(Debug, Clone, Default)]
pub struct Links {
    rules: Arc<Mutex<Rules>>,
}

/// The proxy of one member. Dropping it closes its listener and connections.
#[derive(Debug)]
pub struct Proxy {
    pub address: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Links {
    /// Starts a proxy for the member `to`, which listens at `upstream`.
    pub fn start_proxy(&self, to: &str, upstream: SocketAddr) -> Proxy {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (links, to) = (self.clone(), to.to_owned());
        let task = tokio::spawn(async move {
            // Aborting the task drops this set, which closes the connections.
            let mut relays = JoinSet::new();
            while let Ok((stream, from)) = listener.accept().await {
                let link = Link {
                    links: links.clone(),
                    to: to.clone(),
                    from: Arc::default(),
                    ports: [from.port(), address.port()],
                };
                relays.spawn(link.relay(stream, upstream));
                while relays.try_join_next().is_some() {}
            }
        });
        Proxy { address, task }
    }

    pub fn set_pids(&self, pids: BTreeMap<String, u32>) {
        self.rules().pids = pids;
    }

    /// Blocks traffic from the first node of each pair to the second.
    pub fn cut(&self, pairs: impl IntoIterator<Item = (String, String)>) {
        self.rules().cut.extend(pairs);
    }

    pub fn delay(&self, by: Duration) {
        self.rules().delay = by;
    }

    /// Closes all current connections.
    pub fn break_all(&self) {
        self.rules().disconnects += 1;
    }

    /// Removes all blocks and delays.
    pub fn heal(&self) {
        let mut rules = self.rules();
        rules.cut.clear();
        rules.delay = Duration::ZERO;
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().unwrap()
    }
}

/// One connection through a proxy.
#[derive(Debug, Clone)]
struct Link {
    links: Links,
    /// The member behind the proxy.
    to: String,
    /// The node that opened the connection, once it is identified.
    from: Arc<OnceCell<String>>,
    /// The source and destination ports of the connection.
    ports: [u16; 2],
}

impl Link {
    async fn relay(self, client: TcpStream, upstream: SocketAddr) {
        let disconnects = self.links.rules().disconnects;
        let Ok(server) = TcpStream::connect(upstream).await else {
            return;
        };
        for stream in [&client, &server] {
            // Ignore errors: without TCP_NODELAY the link is only slower.
            let _ = stream.set_nodelay(true);
        }
        let (client_reader, client_writer) = client.into_split();
        let (server_reader, server_writer) = server.into_split();
        // The last argument of `forward` is `inward`.
        tokio::select! {
            () = self.forward(client_reader, server_writer, true) => {}
            () = self.forward(server_reader, client_writer, false) => {}
            () = self.until_broken(disconnects) => {}
        }
    }

    /// Copies bytes in one direction. `inward` means from the peer to the proxied member.
    async fn forward(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, inward: bool) {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let Ok(count @ 1..) = from.read(&mut buffer).await else {
                return;
            };
            let delay = self.links.rules().delay;
            if !delay.is_zero() {
                sleep(delay).await;
            }
            while self.is_cut(inward).await {
                sleep(POLL_INTERVAL).await;
            }
            if to.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    }

    /// Returns once `break_all` has been called, which changes the count from `disconnects`.
    /// Meanwhile identifies the sender of a long-lived connection.
    async fn until_broken(&self, disconnects: u64) {
        let (mut searched_pids, connected_at) = (BTreeMap::new(), Instant::now());
        while self.links.rules().disconnects == disconnects {
            // Identify the sender in advance. Doing it during a partition would delay responses on
            // links that are not blocked.
            let pids = self.links.rules().pids.clone();
            if pids != searched_pids && connected_at.elapsed() > LONG_LIVED_AGE {
                self.sender().await;
                searched_pids = pids;
            }
            sleep(POLL_INTERVAL * 5).await;
        }
    }

    /// Returns the node that opened the connection. The lookup runs on a blocking thread, because
    /// reading the socket table is slow on a busy machine and must not stall other links.
    async fn sender(&self) -> Option<&String> {
        let find = async || {
            let (ports, pids) = (self.ports, self.links.rules().pids.clone());
            let owner_node = spawn_blocking(move || owner(ports, &pids)).await;
            owner_node.ok().flatten().ok_or(())
        };
        self.from.get_or_try_init(find).await.ok()
    }

    async fn is_cut(&self, inward: bool) -> bool {
        if self.links.rules().cut.is_empty() {
            return false;
        }
        let Some(from) = self.sender().await else {
            return false;
        };
        let direction = if inward {
            (from.clone(), self.to.clone())
        } else {
            (self.to.clone(), from.clone())
        };
        self.links.rules().cut.contains(&direction)
    }
}

/// Returns the node whose daemon owns the socket with these local and remote ports. Connections to
/// different destinations can share a local port.
fn owner(ports: [u16; 2], pids: &BTreeMap<String, u32>) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let inode = table.lines().skip(1).find_map(|line| {
        // Fields 1 and 2 are the local and remote addresses as `IP:PORT` in hexadecimal, and field 9
        // is the socket's inode.
        let mut fields = line.split_ascii_whitespace();
        let port = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
        let found = [port(fields.nth(1)?)?, port(fields.next()?)?];
        let inode = fields.nth(6)?;
        (found == ports && inode != "0").then(|| inode.to_owned())
    })?;
    let name = format!("socket:[{inode}]");
    let has_socket = |pid: &u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        let mut targets = files
            .flatten()
            .filter_map(|file| fs::read_link(file.path()).ok());
        targets.any(|target| target == Path::new(&name))
    };
    let mut owners = pids.iter().filter(|(_, pid)| has_socket(pid));
    owners.next().map(|(node, _)| node.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_cut_blocks_one_direction_until_healed() {
    let upstream = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let links = Links::default();
    let proxy = links.start_proxy("b", upstream.local_addr().unwrap());
    links.set_pids(BTreeMap::from([("a".to_owned(), std::process::id())]));
    let mut client = TcpStream::connect(proxy.address).await.unwrap();
    let (mut server, _) = upstream.accept().await.unwrap();
    // Another process has a socket with the client's port, which the kernel lists first.
    let other = TcpListener::bind(("127.0.0.77", client.local_addr().unwrap().port())).unwrap();
    let _other_process = tokio::process::Command::new("sleep")
        .arg("60")
        .stdin(std::os::fd::OwnedFd::from(other))
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut byte = [0];
    links.cut([("a".to_owned(), "b".to_owned())]);
    server.write_all(b"x").await.unwrap();
    client.read_exact(&mut byte).await.unwrap();
    assert_eq!(byte, *b"x");
    client.write_all(b"y").await.unwrap();
    let timed_read = tokio::time::timeout(Duration::from_millis(200), server.read_exact(&mut byte));
    assert!(
        timed_read.await.is_err(),
        "a blocked link delivered {byte:?}"
    );
    links.heal();
    server.read_exact(&mut byte).await.unwrap();
    assert_eq!(byte, *b"y");
    links.break_all();
    assert_eq!(server.read(&mut byte).await.unwrap_or(0), 0);
}
