//! What the host's driver needs of the cluster. The control floor gives it; nothing here knows how.

use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::intent::Permit;
use aegis_updates_core::fleet::observation::Observation;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::host_machine::Applied;
use aegis_updates_core::plans::spec::Release;
use aegis_updates_core::releases::repository::Repository;
use aegis_updates_core::state_machine::refusal::Refusal;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::adapter::Peer;
use crate::binary::fetch::shared::Piece;

pub trait Link: Send + Sync + 'static {
    /// What the log says of this host's node; `None` while it does not know the node.
    fn applied(&self) -> Option<Applied>;

    /// Wakes whenever that may have changed.
    fn changes(&self) -> watch::Receiver<u64>;

    /// The newest term whose leader has begun to decide. A new one knows nothing of this host yet.
    fn term(&self) -> u64;

    /// The databases of the other nodes.
    fn peers(&self) -> Vec<Peer>;

    /// Origins from which the cluster lets artifacts come.
    fn origins(&self) -> Vec<String>;

    /// The release repository that the cluster trusts, and the log's time.
    fn repository(&self) -> (Option<Repository>, u64) {
        (None, 0)
    }

    /// A release that the cluster will roll by itself later.
    fn awaited(&self) -> Option<Release> {
        None
    }

    /// Of whom this host takes a binary that all its plan's nodes get, or without a plan all nodes; `None`: it reads the origin. Not of those `left_out`.
    fn sender(&self, _left_out: &[NodeName]) -> Option<NodeName> {
        None
    }

    /// What that member has of a binary from `offset` on, or why there is nothing.
    fn piece(
        &self,
        _of: &NodeName,
        _digest: Digest,
        _offset: u64,
    ) -> BoxFuture<'_, Result<Piece, String>> {
        Box::pin(async { Err("fetching from other members is not available".to_owned()) })
    }

    /// How long ago this host last knew that the group could commit.
    fn contact_age(&self) -> Duration;

    fn observe(&self, observation: Observation) -> BoxFuture<'_, Result<(), ProposalError>>;

    /// Asked of the leader, who appends it only while its gates hold.
    fn permit(&self, permit: Permit) -> BoxFuture<'_, Result<(), ProposalError>>;

    fn sample(&self, sample: Sample) -> BoxFuture<'_, ()>;
}

/// Why a host's proposal is not known to have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// The state machine rejected the command, and would reject it again.
    #[error(transparent)]
    Refused(Refusal),
    /// The command is not in the log, for example because there is no leader.
    #[error("{0}")]
    NotWritten(String),
    /// The command may be in the log, and may still commit.
    #[error("the request may or may not have taken effect")]
    OutcomeUnknown,
}
