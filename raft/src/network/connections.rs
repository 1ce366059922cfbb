//! The pool of outgoing connections to other members, and the table of their addresses.
//!
//! Connection attempts run in their own tasks and outlive the request that started them. A
//! heartbeat times out after tens of milliseconds, so a handshake that was cancelled with its
//! request might never complete.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{anyhow, bail};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::sync::watch;
use tokio::time::timeout;

use super::channel::{Channel, Connector};
use super::dialer::CallError;
use crate::mutex::MutexExt as _;
use crate::pki::CertIdentity;
use crate::platform::TcpStream;
use crate::types::MembershipRecord;

/// The maximum number of idle connections per member and lane.
const IDLE_MAX: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for "connection refused". A host that is powered off never responds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// A class of traffic with its own connections, so that heartbeats do not wait behind entries, or
/// entries behind snapshots.
///
/// A connection is driven by the runtime that opened it. Traffic on behalf of clients (reads and
/// application requests) therefore has its own lanes too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Votes, leadership transfers and other small control messages.
    Control,
    Append,
    Heartbeat,
    Snapshot,
    Read,
    Application,
}

pub(super) struct Connection {
    pub(super) http: SendRequest<Full<Bytes>>,
    /// Holds the TLS credentials with which the connection was opened.
    connector: Arc<Connector>,
}

pub(super) struct Connections {
    me: CertIdentity,
    connectors: Mutex<Connectors>,
    addresses: Mutex<Addresses>,
    pools: Mutex<BTreeMap<(u64, Lane), LanePool>>,
    /// The last address at which a member of a later incarnation has responded.
    recovered_at: Mutex<Option<String>>,
}

/// The connectors for the current and the previous credentials. Every connection and connection
/// attempt holds its connector, so a previous one stays alive exactly as long as it is in use.
struct Connectors {
    current: Arc<Connector>,
    previous: Vec<Weak<Connector>>,
}

/// The known peer addresses. `overrides` take precedence over `announced`, and those over
/// `from_membership`.
#[derive(Default)]
struct Addresses {
    overrides: BTreeMap<u64, String>,
    /// Addresses announced by members that moved. They are needed because the membership can be
    /// updated only after the member is reachable again.
    announced: BTreeMap<u64, String>,
    /// Addresses from the membership, and the term and index of the newest membership seen.
    from_membership: BTreeMap<u64, String>,
    membership_log_id: Option<(u64, u64)>,
    /// The SHA-256 of each member's public key, also from the membership.
    keys: BTreeMap<u64, [u8; 32]>,
}

impl Addresses {
    /// Updates the table from a membership and returns the members whose address changed.
    ///
    /// An older membership is ignored. A member that was offline receives newer memberships from
    /// its peers, and its own stale one must not overwrite them.
    fn update_membership(&mut self, record: &MembershipRecord) -> Vec<u64> {
        let position = record
            .log_id
            .map(|position| (position.term, position.index));
        if position < self.membership_log_id {
            return Vec::new();
        }
        self.membership_log_id = position;
        let mut moved = Vec::new();
        for (id, node) in &record.membership.nodes {
            self.keys.extend(node.key.map(|key| (*id, key)));
            if self.from_membership.get(id) != Some(&node.peer_addr) {
                self.from_membership.insert(*id, node.peer_addr.clone());
                self.announced.remove(id);
                moved.push(*id);
            }
        }
        moved
    }

    fn get(&self, id: u64) -> Option<&String> {
        self.overrides
            .get(&id)
            .or_else(|| self.announced.get(&id))
            .or_else(|| self.from_membership.get(&id))
    }
}

/// The connections of one lane to one member.
#[derive(Default)]
struct LanePool {
    idle: Vec<Connection>,
    /// The connection attempt in progress. All callers that need a connection wait for the same
    /// one.
    connecting: Option<watch::Receiver<Attempt>>,
}

/// The outcome of a connection attempt, or `None` while it is in progress.
type Attempt = Option<Result<(), Arc<anyhow::Error>>>;

impl Connections {
    pub(super) fn new(
        me: CertIdentity,
        tls: Arc<ClientConfig>,
        overrides: BTreeMap<u64, String>,
    ) -> Self {
        let addresses = Addresses {
            overrides,
            ..Addresses::default()
        };
        let current_connector = Arc::new(Connector::new(Some(me.clone()), tls));
        let former = Vec::new();
        Self {
            me,
            connectors: Mutex::new(Connectors {
                current: current_connector,
                previous: former,
            }),
            addresses: Mutex::new(addresses),
            pools: Mutex::default(),
            recovered_at: Mutex::default(),
        }
    }

    /// Uses new credentials for all future connections.
    pub(super) fn renew(&self, tls: Arc<ClientConfig>) {
        let new = Arc::new(Connector::new(Some(self.me.clone()), tls));
        let mut connectors = self.connectors.locked();
        let old_connector = std::mem::replace(&mut connectors.current, new);
        connectors.previous.push(Arc::downgrade(&old_connector));
    }

    /// Closes idle connections that use old credentials, unless a replacement is still being
    /// opened. Returns whether none remain.
    pub(super) fn is_renewed(&self) -> bool {
        let current_connector = self.connectors.locked().current.clone();
        let mut pools = self.pools.locked();
        for pool in pools.values_mut().filter(|pool| pool.connecting.is_none()) {
            pool.idle
                .retain(|idle| idle.uses_connector(&current_connector));
        }
        drop(pools);
        let mut connectors = self.connectors.locked();
        connectors
            .previous
            .retain(|old_connector| old_connector.strong_count() > 0);
        connectors.previous.is_empty()
    }

    pub(super) fn member(&self) -> u64 {
        self.me.member
    }

    /// Updates the peers' addresses from a membership and drops the connections to those that
    /// moved. Configured overrides still take precedence.
    pub(super) fn update_membership(&self, record: &MembershipRecord) {
        let moved = self.addresses.locked().update_membership(record);
        moved.into_iter().for_each(|id| self.drop_connections(id));
    }

    /// Sets an address if none is known. openraft can call a new member before its metrics show the
    /// membership that contains it.
    pub(super) fn set_default_address(&self, id: u64, address: &str) {
        let mut addresses = self.addresses.locked();
        let learned = addresses.from_membership.entry(id);
        learned.or_insert_with(|| address.to_owned());
    }

    /// Records an announced address. A relayed announcement (`first_hand` is false) never replaces
    /// an earlier announcement. A wrong address cannot be used for impersonation, because the
    /// peer's certificate is verified on connect.
    pub(super) fn record_address(&self, id: u64, address: &str, first_hand: bool) {
        let known = self.address(id);
        if id == self.me.member || known.as_deref() == Some(address) {
            return;
        }
        let mut addresses = self.addresses.locked();
        if !first_hand && addresses.announced.contains_key(&id) {
            return;
        }
        addresses.announced.insert(id, address.to_owned());
        drop(addresses);
        tracing::info!(member = id, address, known, "a member's address changed");
        self.drop_connections(id);
    }

    /// Returns the announced addresses that the membership has not superseded yet.
    pub(super) fn announced_addresses(&self) -> BTreeMap<u64, String> {
        let addresses = self.addresses.locked();
        addresses.announced.clone()
    }

    fn drop_connections(&self, id: u64) {
        let mut pools = self.pools.locked();
        pools.retain(|(to, _), _| *to != id);
    }

    /// Takes an idle connection from the pool. A connection with old credentials is still returned
    /// while its replacement is opened in the background, because a heartbeat must not wait for a
    /// handshake.
    pub(super) fn take_idle(self: &Arc<Self>, to: u64, lane: Lane) -> Option<Connection> {
        let current_connector = self.connectors.locked().current.clone();
        let mut pools = self.pools.locked();
        let idle = &mut pools.get_mut(&(to, lane))?.idle;
        idle.retain(|connection| !connection.http.is_closed());
        let idle = idle.pop()?;
        drop(pools);
        if !idle.uses_connector(&current_connector)
            && let Some(address) = self.address(to)
        {
            self.start_or_join_attempt(to, lane, address);
        }
        Some(idle)
    }

    /// Returns a connection to the pool. Drops it if the pool is full, or if it uses old
    /// credentials and has been replaced.
    pub(super) fn put_idle(&self, to: u64, lane: Lane, connection: Connection) {
        let current_connector = self.connectors.locked().current.clone();
        let mut pools = self.pools.locked();
        let idle = &mut pools.entry((to, lane)).or_default().idle;
        let uses_old_credentials = |pooled: &Connection| !pooled.uses_connector(&current_connector);
        let is_replaced = uses_old_credentials(&connection)
            && idle.iter().any(|idle| !uses_old_credentials(idle));
        if idle.len() < IDLE_MAX && !is_replaced {
            idle.push(connection);
        }
    }

    /// Waits for a connection attempt. On success, the new connection is available from
    /// `take_idle`.
    pub(super) async fn connect(self: &Arc<Self>, to: u64, lane: Lane) -> Result<(), CallError> {
        let address = self.address(to).ok_or(CallError::NoAddress)?;
        let mut attempt = self.start_or_join_attempt(to, lane, address);
        let cancelled = || CallError::NotSent("the connection attempt was cancelled".to_owned());
        let outcome = attempt
            .wait_for(Option::is_some)
            .await
            .map_err(|_| cancelled())?
            .clone();
        outcome
            .unwrap_or(Ok(()))
            .map_err(|error| CallError::NotSent(format!("{error:#}")))
    }

    /// Returns the connection attempt in progress, or starts one.
    fn start_or_join_attempt(
        self: &Arc<Self>,
        to: u64,
        lane: Lane,
        address: String,
    ) -> watch::Receiver<Attempt> {
        let mut pools = self.pools.locked();
        let pool = pools.entry((to, lane)).or_default();
        if let Some(in_progress) = &pool.connecting {
            return in_progress.clone();
        }
        let (outcome_sender, attempt) = watch::channel(None);
        pool.connecting = Some(attempt.clone());
        let connections = self.clone();
        tokio::spawn(async move {
            let outcome = connections.dial(to, &address).await;
            let outcome = connections.end_attempt(to, lane, &address, outcome);
            // The connection stays in the pool even if all waiters have timed out.
            let _ = outcome_sender.send(Some(outcome.map_err(Arc::new)));
        });
        attempt
    }

    /// Adds the new connection to the pool, unless the member's address changed during the attempt.
    fn end_attempt(
        &self,
        to: u64,
        lane: Lane,
        address: &str,
        outcome: anyhow::Result<Connection>,
    ) -> anyhow::Result<()> {
        let current_address = self.address(to);
        let mut pools = self.pools.locked();
        let pool = pools.entry((to, lane)).or_default();
        pool.connecting = None;
        let connection = outcome?;
        if current_address.as_deref() != Some(address) {
            bail!("member {to} is no longer at {address}");
        }
        pool.idle.push(connection);
        Ok(())
    }

    /// Opens a connection, and checks that the peer's certificate is that of member `to`.
    async fn dial(&self, to: u64, address: &str) -> anyhow::Result<Connection> {
        timeout(CONNECT_TIMEOUT, async {
            let connector = self.connectors.locked().current.clone();
            let (stream, presented) = connector.connect(address).await?;
            if presented.as_ref().is_some_and(|it| it.supersedes(&self.me)) {
                *self.recovered_at.locked() = Some(address.to_owned());
            }
            let expected = CertIdentity {
                cluster: self.me.cluster.clone(),
                member: to,
                key: self.addresses.locked().keys.get(&to).copied(),
            };
            if !presented
                .as_ref()
                .is_some_and(|presented| presented.matches(&expected))
            {
                let presented = presented.map_or("an unidentified peer".to_owned(), |presented| {
                    presented.to_string()
                });
                bail!("{address} is {presented}, not {expected}");
            }
            let http = http_handshake(stream).await?;
            anyhow::Ok(Connection { http, connector })
        })
        .await
        .map_err(|_| anyhow!("{address}: connection timed out after {CONNECT_TIMEOUT:?}"))?
    }

    /// Returns whether connections to member `to` are refused. A running host refuses them
    /// immediately once the process has exited.
    pub(super) async fn is_refused(&self, to: u64) -> bool {
        let Some(address) = self.address(to) else {
            return false;
        };
        let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
        let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        connected.is_ok_and(|connected| connected.is_err_and(|error| refused(&error)))
    }

    pub(super) fn recovered_at(&self) -> Option<String> {
        self.recovered_at.locked().clone()
    }

    fn address(&self, to: u64) -> Option<String> {
        self.addresses.locked().get(to).cloned()
    }
}

impl Connection {
    fn uses_connector(&self, connector: &Arc<Connector>) -> bool {
        Arc::ptr_eq(&self.connector, connector)
    }
}

/// Performs the HTTP/1.1 client handshake on `stream`.
pub(super) async fn http_handshake(stream: Channel) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    // The task exits when the sender is dropped or the peer closes. Errors surface through the
    // sender.
    tokio::spawn(connection);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Addresses;
    use crate::application::{Membership, Node};
    use crate::types::{LogIdRecord, MembershipRecord};

    fn record(index: u64, peer_addr: &str) -> MembershipRecord {
        let node = Node {
            peer_addr: peer_addr.to_owned(),
            ..Node::default()
        };
        MembershipRecord {
            log_id: Some(LogIdRecord {
                term: 1,
                leader: 1,
                index,
            }),
            membership: Membership {
                voters: Vec::new(),
                nodes: BTreeMap::from([(2, node)]),
            },
        }
    }

    #[test]
    fn older_membership_does_not_overwrite_addresses() {
        let mut addresses = Addresses::default();
        assert_eq!(addresses.update_membership(&record(3, "old:1")), [2]);
        assert_eq!(addresses.update_membership(&record(9, "new:1")), [2]);
        assert!(addresses.update_membership(&record(3, "old:1")).is_empty());
        assert_eq!(addresses.get(2).unwrap(), "new:1");
        // An announced address applies until the membership changes that member's address.
        addresses.announced.insert(2, "newest:1".to_owned());
        assert!(addresses.update_membership(&record(9, "new:1")).is_empty());
        assert_eq!(addresses.get(2).unwrap(), "newest:1");
        assert_eq!(addresses.update_membership(&record(12, "newest:1")), [2]);
        assert!(addresses.announced.is_empty());
    }
}
