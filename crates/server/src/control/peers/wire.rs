//! The HTTP paths and message types of the requests that cluster members send to each other, apart
//! from Raft's own traffic.
//!
//! A message type is named after its path: `SubmitRequest` is sent to `SUBMIT`, and so on. Messages
//! are encoded as MessagePack with field names. A change to a path or a message needs a new cluster
//! version.

use std::collections::BTreeMap;

use aegis_updates_api::member::{HostView, Preview, PreviewNode};
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::state_machine::commands::{Command, JoinCluster};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::submission::RequestKey;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::msgpack;
use aegis_updates_model::fleet::ca_rotation::Step;
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::spec::Spec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::control::service::{MembershipAction, WriteError};

pub const SUBMIT: &str = "/peer/submit";
pub const PERMIT: &str = "/peer/permit";
pub const SAMPLE: &str = "/peer/sample";
/// Reports the sender's disk fault to a voter, or that it has none.
pub(crate) const DISK: &str = "/peer/disk";
/// Returns what the cluster is waiting for, as the leader sees it.
pub(crate) const EXPLAIN: &str = "/peer/explain";
pub const HOSTS: &str = "/peer/hosts";
/// Returns the receiver's own latest health sample. Used when there is no leader to serve `HOSTS`.
pub(crate) const OWN_HOST: &str = "/peer/own-host";
pub(crate) const PREVIEW: &str = "/peer/preview";
pub(crate) const HOST_CHECK: &str = "/peer/host-check";
/// Returns warnings about what the host's data checks cannot verify.
pub(crate) const DATA_CAUTIONS: &str = "/peer/data-cautions";
/// Returns the known reasons for which the host would refuse a restart.
pub(crate) const FORECAST: &str = "/peer/forecast";
/// Returns the addresses from which the receiver's host connects to the sender's database.
pub(crate) const SOURCES: &str = "/peer/sources";
/// Returns whether the receiver's database is known to replicate to no peer.
pub(crate) const NO_PEERS: &str = "/peer/no-peers";
/// Returns the digest of the SQL files of the receiver's database.
pub(crate) const SQL_DIGEST: &str = "/peer/sql-digest";
/// Returns `Forecast::strands_writes`, which also applies to a drain.
pub(crate) const STRANDS_WRITES: &str = "/peer/strands-writes";
/// Returns why the receiver's host would refuse a drain.
pub(crate) const DRAIN_CHECK: &str = "/peer/drain-check";
/// Returns the last lines of the receiver's database log.
pub(crate) const LOG: &str = "/peer/log";
/// Lists the receiver's data-directory copies.
pub const COPIES: &str = "/peer/copies";
pub const DELETE_COPY: &str = "/peer/delete-copy";
pub const MEMBERSHIP: &str = "/peer/membership";
/// Returns the certificate and key of the cluster's certificate authority (CA).
pub(crate) const AUTHORITY: &str = "/peer/authority";
pub(crate) const CERTIFY: &str = "/peer/certify";
pub(crate) const ROTATE_CA: &str = "/peer/rotate-ca";
pub(crate) const CHUNK: &str = "/peer/chunk";
/// The response header with a release's total size, sent with a chunk if the member has the whole
/// file.
pub(crate) const SIZE_HEADER: &str = "x-size";

/// A write that a follower forwards to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct SubmitRequest {
    pub actor: Principal,
    pub reason: Option<String>,
    /// The idempotency key, if the client sent one.
    pub request: Option<RequestKey>,
    pub command: Command,
    /// How long the sender will wait for the result.
    pub within_ms: u64,
}

pub type SubmitResponse = Result<CommittedWrite, WriteError>;

/// A write that was committed, applied and accepted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CommittedWrite {
    /// The write's index in the Raft log.
    pub index: u64,
    pub reply: Reply,
}

/// A host's request for a permit, the short lease that it needs to drain, restart or start its
/// database.
#[derive(Debug, Serialize, Deserialize)]
pub struct PermitRequest {
    pub node: NodeName,
    pub permit: Permit,
}

/// `Ok` once the permit is committed. It is rejected if a safety check fails on the leader, or if
/// the state machine does not accept it.
pub type PermitResponse = Result<(), WriteError>;

/// A host's periodic health sample, sent to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct SampleRequest {
    pub node: NodeName,
    pub sample: Sample,
    /// The sender's wall clock when it sent the sample.
    pub wall_ms: Option<u64>,
    /// The last step of a CA rotation that this host has completed.
    pub ca_rotation_step: Option<Step>,
    /// The index of the last entry that the sender has applied.
    pub applied: Option<u64>,
    /// Whether the database is known to run without a data directory.
    pub is_in_memory: bool,
}

/// Tells a host whether its sample reached the leader, and when a majority last acknowledged that
/// leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleResponse {
    pub is_leader: bool,
    pub quorum_ack_age_ms: Option<u64>,
}

/// The response to a request that only the leader can serve.
#[derive(Debug, Serialize, Deserialize)]
/// The receiver is the leader, and this is its result.
pub enum LeaderResponse<T> {
    Known(T),
    NotLeader,
}

pub type ExplainResponse = LeaderResponse<Vec<Wait>>;
pub type HostsResponse = LeaderResponse<BTreeMap<NodeName, HostView>>;
pub type PreviewResponse = LeaderResponse<Preview>;

/// Asks the leader what a plan would do, without creating it.
#[derive(Debug, Serialize, Deserialize)]
pub struct PreviewRequest {
    pub spec: Spec,
}

/// Asks a host whether it can fetch and install a release, for a plan preview.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostCheckRequest {
    pub url: String,
    pub sha256: Digest,
}

/// The result of a host check: the parts of a `PreviewNode` that only that host knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCheck {
    pub disk_free_bytes: Option<u64>,
    /// Why the release cannot be installed on the host.
    pub install_error: Option<String>,
    /// The release's size if its origin reports one, or the error from asking. `None` if the origin
    /// was not asked.
    pub artifact: Option<Result<Option<u64>, String>>,
    /// The release's size, if the host already has it. Other hosts can then fetch it from this one.
    pub stored_bytes: Option<u64>,
    /// The path of the binary inside the release's archive, if this host has read it.
    pub binary_path: Option<String>,
    /// The problems that `doctor` finds on the host.
    pub problems: Vec<String>,
}

impl HostCheck {
    /// Copies the result into `node`. `stored_bytes` is the release's size if any host already has
    /// it, in which case the origin is not needed and its errors are ignored.
    pub(crate) fn apply_to(self, stored_bytes: Option<u64>, node: &mut PreviewNode) {
        node.disk_free_bytes = self.disk_free_bytes;
        let size_result = match stored_bytes {
            Some(_) => Some(Ok(stored_bytes)),
            None => self.artifact,
        };
        let is_installable = self.install_error.is_none();
        match self.install_error.map(Err).or(size_result) {
            None => {}
            Some(Ok(bytes)) => node.artifact_bytes = bytes,
            Some(Err(why)) => {
                node.artifact_error = Some(why);
                node.origin_failed = Some(is_installable);
            }
        }
    }
}

/// Requests a chunk of a release that the member has or is downloading, starting at `offset`. The
/// response body is the raw bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChunkRequest {
    pub sha256: Digest,
    pub offset: u64,
}

/// Asks the leader to transfer leadership or change the membership.
#[derive(Debug, Serialize, Deserialize)]
pub struct MembershipRequest {
    pub actor: Principal,
    pub reason: Option<String>,
    pub act: MembershipOperation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipOperation {
    Transfer {
        to: NodeName,
    },
    Change {
        node: NodeName,
        act: MembershipAction,
    },
    /// Changes nothing.
    CheckRemoval {
        node: NodeName,
        /// The learner that is promoted first.
        promoted: Option<NodeName>,
    },
}

pub type MembershipResponse = LeaderResponse<Result<Reply, WriteError>>;

/// A request to join the cluster: the new node's details, and a certificate signing request for its
/// key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRequest {
    pub joiner: JoinCluster,
    pub csr_pem: String,
    /// The cluster that already manages the joiner's database, according to the ownership marker
    /// file next to its binary.
    pub owned_by: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum JoinResponse {
    /// Another cluster manages the joiner's database. Sent only in response to `owned_by`.
    OwnedByOther,
    Admitted(Admitted),
    NotAdmitted(WriteError),
    /// The member does not have the CA key, and could not reach a member that does.
    NoAuthority(String),
}

/// Asks a voter to sign a certificate for the sender's existing key. `authority` is the fingerprint
/// of the CA to sign with.
#[derive(Debug, Serialize, Deserialize)]
pub struct CertifyRequest {
    pub authority: Digest,
    pub csr_pem: String,
}

/// The certificate in PEM. `None` if the member cannot sign for that CA, or the key is not the
/// sender's registered key.
pub(crate) type CertifyResponse = Option<String>;

/// Asks the leader to start a CA rotation. It can contain a private key, so it does not implement
/// `Debug`.
#[derive(Serialize, Deserialize)]
pub struct RotateCaRequest {
    pub actor: Principal,
    pub reason: Option<String>,
    /// The certificate and key of an existing CA to use, in PEM.
    pub imported_ca: Option<(String, String)>,
}

/// The newest CA's certificate and key. `None` if the sender is not a voter, or the member does not
/// have the key.
pub(crate) type AuthorityResponse = Option<(String, String)>;

/// The identity and certificates that a new member needs to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    pub cluster: String,
    /// Starts at 1 and increases with each `cluster recover`.
    pub incarnation: u64,
    pub member: MemberId,
    pub certificate_pem: String,
    pub authority_pem: String,
}

/// Converts a result to its wire form, in which an error is its message with all causes.
pub(crate) fn reply<T>(result: anyhow::Result<T>) -> Result<T, String> {
    result.map_err(|error| format!("{error:#}"))
}

/// The inverse of `reply`.
pub(crate) fn from_reply<T>(reply: Result<T, String>) -> anyhow::Result<T> {
    reply.map_err(anyhow::Error::msg)
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    #[error("failed to encode a peer message: {0}")]
    Encode(rmp_serde::encode::Error),
    #[error("failed to decode a peer message: {0}")]
    Decode(rmp_serde::decode::Error),
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    rmp_serde::to_vec_named(value).map_err(CodecError::Encode)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    msgpack::decode(bytes).map_err(CodecError::Decode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_request_is_an_origin_error() {
        let node = serde_json::json!({
            "node": "n1",
            "leads": false,
            "already_there": false,
            "forecast": aegis_updates_model::forecast::Forecast::default(),
            "forecast_missing": false,
        });
        let mut node: PreviewNode = serde_json::from_value(node).unwrap();
        let unfit = HostCheck {
            install_error: Some("no space for https://example.com/db".to_owned()),
            ..HostCheck::default()
        };
        unfit.apply_to(None, &mut node);
        assert_eq!(node.origin_failed, Some(false));

        let unreachable = HostCheck {
            artifact: Some(Err("connection refused".to_owned())),
            ..HostCheck::default()
        };
        unreachable.apply_to(None, &mut node);
        assert_eq!(node.origin_failed, Some(true));
    }
}
