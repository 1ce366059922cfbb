//! The transport between members: HTTP/1.1 over mutual TLS.
//!
//! Each member has one listener. `server` authorizes each request, passes paths under `/raft/` to
//! `routes` and passes all other paths to the application's `Handler`. `wire` defines the Raft
//! messages, and `version` keeps members of different cluster versions apart.
//!
//! Outgoing requests come from openraft through `client`, or from the application through
//! `PeerClient`. Both use `dialer`, which takes connections from the pool in `connections`. The
//! pool has a separate *lane* for each kind of traffic, so that a large request cannot delay a
//! heartbeat.

#[cfg(feature = "testing")]
pub mod bodies;
// Deterministic simulation replaces TLS with a plaintext channel.
#[cfg_attr(feature = "replay", path = "plain.rs")]
mod channel;
mod client;
mod connections;
mod dialer;
mod exclusion;
mod faults;
mod lateness;
mod leader_contact;
mod matched;
mod peer;
mod piggyback;
mod reachability;
mod removals;
mod routes;
mod server;
mod tls;
mod version;
mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::combinators::BoxBody;
use hyper::body::{Bytes, Incoming};

use self::channel::Acceptor;
pub(crate) use self::client::Network;
use self::connections::Lane;
use self::dialer::Dialer;
pub(crate) use self::exclusion::Exclusion;
pub use self::faults::{FaultAction, Faults, MessageKind};
pub(crate) use self::leader_contact::LeaderContact;
pub use self::peer::{
    JoinError, PeerClient, PeerError, accepts_as_member, member_at, request_join,
};
pub(crate) use self::routes::{Routes, local_read_index};
pub(crate) use self::server::{Router, serve};
pub use self::version::VersionMismatch;
pub use self::wire::JOIN;
pub(crate) use self::wire::{ReadIndexResponse, ReportResponse};
use crate::pki::{self, CertIdentity, Credentials};
use crate::store::Disk;
use crate::types::MembershipRecord;

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A response body. Both `http_body_util::Full` and axum's body can be boxed into it.
pub type Body = BoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

/// The application's handler for all paths outside `/raft/`.
pub type Handler = Arc<
    dyn Fn(PeerIdentity, http::Request<Incoming>) -> BoxFuture<http::Response<Body>> + Send + Sync,
>;

/// Decides whether a member that is not in the membership yet may call the application's routes.
pub type JoinFilter = Arc<dyn Fn(u64) -> bool + Send + Sync>;

/// The identity of a connected peer, taken from its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The peer has no certificate and may only call `/join`.
    Anonymous,
    /// The peer has a certificate for this cluster and this member ID.
    Member(u64),
}

/// A peer's identity and the SHA-256 of its public key.
type PresentedIdentity = (PeerIdentity, Option<[u8; 32]>);

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("a peer without a certificate"),
            Self::Member(id) => write!(f, "member {id}"),
        }
    }
}

/// The outgoing and incoming halves of a member's transport, before the listener starts.
pub(crate) struct Transport {
    pub(crate) network: Network,
    pub(crate) acceptor: Acceptor,
}

impl Transport {
    /// Builds the transport. `advertised` is the address that this member announces, and
    /// `addresses` override the peers' addresses in the membership.
    pub(crate) fn new(
        cluster: &str,
        member: u64,
        credentials: &Credentials,
        anonymous_join: bool,
        (advertised, addresses): (Option<String>, BTreeMap<u64, String>),
        (faults, append_timeout): (Option<Arc<dyn Faults>>, Duration),
        disk: &Arc<Disk>,
    ) -> Result<Self, pki::Error> {
        let tls = tls::member_configs(credentials, anonymous_join)?;
        let me = CertIdentity {
            cluster: cluster.to_owned(),
            member,
            key: None,
        };
        let acceptor = Acceptor::new(&me, &tls);
        let dialer = Arc::new(Dialer::new(me, tls.client, addresses, faults));
        Ok(Self {
            network: Network {
                dialer,
                acceptor: acceptor.clone(),
                anonymous_join,
                advertised: advertised.map(Arc::from),
                append_timeout,
                matched: Arc::default(),
                reachability: Arc::default(),
                clock: disk.clock(),
                disk: Arc::downgrade(disk),
            },
            acceptor,
        })
    }
}

impl Router {
    pub(crate) fn new(
        cluster: &str,
        routes: Routes,
        handler: Handler,
        join_filter: JoinFilter,
    ) -> Self {
        Self {
            routes,
            handler,
            join_filter,
            cluster: cluster.to_owned(),
        }
    }
}

impl Network {
    pub(crate) fn peer_client(&self) -> PeerClient {
        PeerClient {
            dialer: self.dialer.clone(),
        }
    }

    /// Switches to new credentials. Existing outgoing connections are replaced as they are used, or
    /// closed by `is_renewed`.
    pub(crate) fn renew(&self, credentials: &Credentials) -> Result<(), pki::Error> {
        let tls = tls::member_configs(credentials, self.anonymous_join)?;
        self.acceptor.renew(&tls);
        self.dialer.renew(tls.client);
        Ok(())
    }

    /// Closes idle outgoing connections that use old credentials, and returns whether none remain.
    pub(crate) fn is_renewed(&self) -> bool {
        self.dialer.is_renewed()
    }

    /// Updates the peers' addresses and keys from a membership.
    pub(crate) fn update_membership(&self, record: &MembershipRecord) {
        self.dialer.update_membership(record);
    }

    /// Records an announced address. `first_hand` is true if member `id` announced it itself, and
    /// false if another member relayed it.
    pub(crate) fn record_address(&self, id: u64, address: &str, first_hand: bool) {
        self.dialer.record_address(id, address, first_hand);
    }

    /// Returns whether member `to` accepts a connection at its known address.
    pub(crate) async fn can_connect(&self, to: u64) -> bool {
        self.dialer.can_connect(to).await
    }

    /// Returns the latest error for the peer in `members` with the longest outage.
    pub(crate) fn unreachable_reason(&self, members: &[u64]) -> Option<String> {
        self.reachability.reason(members)
    }

    pub(crate) fn version_mismatch(&self, member: u64) -> Option<VersionMismatch> {
        self.dialer.mismatches.get(member)
    }

    pub(crate) fn recovered_at(&self) -> Option<String> {
        self.dialer.recovered_at()
    }

    pub(crate) fn removals(&self) -> &removals::Removals {
        &self.dialer.removals
    }

    /// Returns whether the host of member `to` refuses connections, which indicates that its
    /// process has exited.
    pub(crate) async fn is_refused(&self, to: u64) -> bool {
        self.dialer.is_refused(to).await
    }

    /// Requests a read index from `leader`. Returns `None` if the request fails or times out.
    pub(crate) async fn read_index(
        &self,
        leader: u64,
        time_limit: Duration,
    ) -> Option<ReadIndexResponse> {
        let timeout_ms = u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX);
        let request = wire::ReadIndexRequest { timeout_ms };
        let leader = self.link(leader, Lane::Read);
        let response = leader.post(
            MessageKind::ReadIndex,
            wire::READ_INDEX,
            &request,
            time_limit,
        );
        response.await.ok()
    }

    /// Sends this member's report number and the known address changes to `to`. The report number
    /// is a counter with which peers detect a restored store (see `store::reports`). Returns `None`
    /// if the request fails or times out.
    pub(crate) async fn report(
        &self,
        to: u64,
        number: u64,
        store: wire::StoreReport,
        time_limit: Duration,
    ) -> Option<ReportResponse> {
        let mut addresses = self.dialer.announced_addresses();
        let own_address = self.advertised.as_deref().map(str::to_owned);
        addresses.extend(own_address.map(|own_address| (self.dialer.member(), own_address)));
        let (to, request) = (
            self.link(to, Lane::Control),
            wire::ReportRequest {
                number,
                addresses,
                store,
            },
        );
        to.post(MessageKind::Report, wire::REPORT, &request, time_limit)
            .await
            .ok()
    }
}
