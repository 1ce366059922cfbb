//! The interface through which the host reaches the cluster. The `server` crate implements it, so
//! this crate does not depend on how members communicate.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_database::Peer;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::handover::HandoverFacts;
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_node::claim::Claim;
use aegis_updates_node::data::replication::ActivePlan;
use aegis_updates_node::host_machine::AppliedState;
use anyhow::bail;
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use tokio::sync::watch;

/// A range of bytes from a file that a member has or is still downloading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Empty if no more bytes are available yet.
    pub bytes: Bytes,
    /// The size of the whole file, or `None` while it is still being downloaded.
    pub size: Option<u64>,
}

/// Reads this member's replica of the cluster state, and sends requests to other members. The
/// default implementations are for tests, whose links need only some of the methods.
pub trait ClusterLink: Send + Sync + 'static {
    /// Returns this node's part of the cluster state, as of the last applied Raft log entry.
    /// Returns `None` if the node is not in it yet.
    fn applied(&self) -> Option<AppliedState>;

    /// Returns this node's name, for log messages.
    fn node(&self) -> Option<&NodeName> {
        None
    }

    /// Returns the plan that is active on this node, if any. During that plan, the host must store the
    /// writes that peers replicate to its database while the database is down.
    fn active_plan(&self) -> Option<ActivePlan> {
        None
    }

    /// Returns whether the node's active plan needs the node now.
    fn claim(&self) -> Claim {
        Claim::None
    }

    /// Returns the waits for load balancers that the active plan lets this host skip. A plan normally
    /// gives load balancers time to notice that a node has left or rejoined the rotation. Those waits are
    /// useless on a host that has no load balancer.
    fn optional_waits(&self) -> BTreeSet<BalancerWait> {
        BTreeSet::new()
    }

    /// Returns whether the active plan has yet to restart this node, and accepts its drift: changes
    /// to its binary or settings that were made outside aegis-updates.
    fn will_apply_drift(&self) -> bool {
        false
    }

    /// Asks a peer's daemon from which source addresses its host connects to this node's database, so
    /// that this host can distinguish replicated writes from clients' requests.
    ///
    /// A host can have several addresses. `aliases` are addresses that this host believes to belong to
    /// some peer, and the result also includes those that this peer's host has. The result is empty if
    /// the peer's daemon does not respond.
    fn sources_of(
        &self,
        _peer: &Peer,
        _aliases: BTreeSet<IpAddr>,
    ) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(async { Vec::new() })
    }

    /// Whether every other daemon confirms that its database replicates to no peer.
    fn others_have_no_peers(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// Asks a peer's daemon whether the peer's database runs without a data directory, and so would lose
    /// its data at a reboot. Returns `None` if that daemon does not respond.
    fn is_in_memory(&self, _peer: &Peer) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async { Some(false) })
    }

    /// Asks a peer's daemon for the digest of its database's SQL files. If two calls return the same
    /// digest, the peer had no write to replicate between them. Returns `None` if that daemon has no
    /// digest or does not respond.
    fn sql_digest_of(&self, _peer: &Peer) -> BoxFuture<'_, Option<Digest>> {
        Box::pin(async { None })
    }

    /// Returns the `host:port` of each database whose host an operator has marked down.
    fn marked_down_databases(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns a receiver that wakes whenever the result of `applied` may have changed.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Returns the latest Raft term whose leader has started making decisions. If the term changes, the
    /// host sends a health sample immediately, because a new leader has no samples.
    fn term(&self) -> u64;

    /// The databases of the other nodes.
    fn peers(&self) -> Vec<Peer>;

    /// Returns the cluster state that the host needs for a handover. In a database that has a leader of
    /// its own, such as etcd, a handover moves that role to another node before a restart.
    fn handover_facts(&self) -> HandoverFacts {
        HandoverFacts::default()
    }

    /// Whether the cluster has blocked this release from being rolled.
    fn is_quarantined(&self, _binary: Digest) -> bool {
        false
    }

    /// Returns the version of a binary that a plan installed or replaced.
    fn version_of(&self, _binary: Digest) -> Option<String> {
        None
    }

    /// Returns the origins (download locations) from which the cluster allows releases to be fetched.
    fn origins(&self) -> Vec<String>;

    /// Returns the release repository that the cluster trusts, and the cluster's replicated
    /// wall-clock time in milliseconds. The default implementation has neither.
    fn repository(&self) -> (Option<Repository>, u64) {
        (None, 0)
    }

    /// Returns the release that the cluster will install automatically later, if any.
    fn upcoming_release(&self) -> Option<Release> {
        None
    }

    /// Chooses the member from which this host fetches a binary, so that not every host downloads it
    /// from the origin. The choice assumes that all nodes of the active plan need the binary, or all
    /// nodes of the cluster if there is no plan. Members in `excluded` are skipped. `None` means that
    /// this host downloads from the origin.
    fn choose_source_peer(&self, _excluded: &[NodeName]) -> Option<NodeName> {
        None
    }

    /// Fetches part of a binary from another member, starting at `offset`.
    fn fetch_piece(
        &self,
        _peer: &NodeName,
        _digest: Digest,
        _offset: u64,
    ) -> BoxFuture<'_, anyhow::Result<Piece>> {
        Box::pin(async { bail!("fetching from other members is not available") })
    }

    /// Returns the time since this host last knew that the cluster had a quorum.
    fn contact_age(&self) -> Duration;

    /// Proposes a report of this host's progress or result for the Raft log.
    fn send_report(&self, observation: Observation) -> BoxFuture<'_, Result<(), ProposalError>>;

    /// Asks the leader for a permit to drain, restart or start the database. The
    /// leader appends it to the log only if its safety checks pass.
    fn request_permit(&self, permit: Permit) -> BoxFuture<'_, Result<(), ProposalError>>;

    /// Sends a health sample to the leader. Samples are not written to the log.
    fn send_sample(&self, sample: Sample) -> BoxFuture<'_, ()>;
}

/// Why a host's proposal is not known to have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// The state machine rejected the command, and would reject it again.
    #[error("{message}")]
    Refused { code: &'static str, message: String },
    /// The command is not in the log, for example because there is no leader.
    #[error("{0}")]
    NotWritten(String),
    /// The command may be in the log, and may still commit.
    #[error("the request may or may not have taken effect")]
    OutcomeUnknown,
}
