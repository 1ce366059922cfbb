//! The messages between members, and their encoding: MessagePack with field names, so that members of
//! two versions understand each other. No message is acted on here.

use std::collections::BTreeMap;

use aegis_updates_api::member::{HostView, Preview, PreviewNode};
use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::{packed, version};
use aegis_updates_core::decision::waiting::Wait;
use aegis_updates_core::fleet::ca_replacement::Step;
use aegis_updates_core::fleet::intent::Permit;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::state_machine::commands::{Command, JoinCluster};
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_core::state_machine::submission::RequestKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::control::service::{MembershipAct, WriteError};

pub const SUBMIT: &str = "/peer/submit";
pub const PERMIT: &str = "/peer/permit";
pub const SAMPLE: &str = "/peer/sample";
pub const EXPLAIN: &str = "/peer/explain";
pub const HOSTS: &str = "/peer/hosts";
pub const OWN_HOST: &str = "/peer/own-host";
pub const PREVIEW: &str = "/peer/preview";
pub const LOOK: &str = "/peer/look";
/// Since cluster version 2.
pub const DATA_CAUTIONS: &str = "/peer/data-cautions";
pub const LOG: &str = "/peer/log";
pub const STEER: &str = "/peer/steer";
pub const AUTHORITY: &str = "/peer/authority";
pub const CERTIFY: &str = "/peer/certify";
pub const REPLACE: &str = "/peer/replace-ca";
pub const PIECE: &str = "/peer/piece";
/// Says in the answer to it how large the whole is, where the member has all of it.
pub const SIZE: &str = "x-size";

/// A write on its way to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct SubmitAsk {
    pub actor: Principal,
    pub reason: Option<String>,
    pub request: Option<RequestKey>,
    pub command: Command,
    /// The asker waits no longer.
    pub within_ms: u64,
}

pub type SubmitAnswer = Result<Written, WriteError>;

/// A write that was committed, applied and accepted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Written {
    pub index: u64,
    pub reply: Reply,
}

/// A host asks whether it may begin.
#[derive(Debug, Serialize, Deserialize)]
pub struct PermitRequest {
    pub node: NodeName,
    pub permit: Permit,
}

/// It lies committed. Refused: a gate is shut at this moment, or the log does not admit it.
pub type PermitAnswer = Result<(), WriteError>;

#[derive(Debug, Serialize, Deserialize)]
pub struct SampleAsk {
    pub node: NodeName,
    pub sample: Sample,
    /// The cluster versions that this host's daemon supports.
    #[serde(default)]
    pub supports: Option<version::Supported>,
    /// This member's wall clock as it sent this; older daemons do not say.
    #[serde(default)]
    pub wall_ms: Option<u64>,
    /// How far this host has followed a replacement of the cluster's CA.
    #[serde(default)]
    pub replaced: Option<Step>,
    /// The newest entry that this member has applied.
    #[serde(default)]
    pub applied: Option<u64>,
}

/// What a host learns from the leader that took its sample: whether a majority stood behind it lately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleAnswer {
    pub leads: bool,
    pub quorum_ack_age_ms: Option<u64>,
}

/// The leader's answer to whoever wants to know something that only it knows.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer<T> {
    Known(T),
    NotLeader,
}

pub type ExplainAnswer = Answer<Vec<Wait>>;
pub type HostsAnswer = Answer<BTreeMap<NodeName, HostView>>;
pub type PreviewAnswer = Answer<Preview>;

#[derive(Debug, Serialize, Deserialize)]
pub struct PreviewAsk {
    pub spec: Spec,
}

/// One host looks at the artifact and at its own disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostCheckRequest {
    pub url: String,
    pub sha256: Digest,
}

/// What one host found: the parts of [`PreviewNode`] that only it can know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCheck {
    pub disk_free_bytes: Option<u64>,
    /// Why the release cannot be put in place there.
    pub unfit: Option<String>,
    /// Its size, where its origin tells it.
    pub artifact: Option<Result<Option<u64>, String>>,
    /// Its size, if this host has it already: the others take it from there.
    pub has_bytes: Option<u64>,
    /// What `doctor` would say there.
    #[serde(default)]
    pub wrong: Vec<String>,
}

impl HostCheck {
    /// `lies_bytes`: what some host has needs no origin.
    pub fn put_into(self, lies_bytes: Option<u64>, node: &mut PreviewNode) {
        node.disk_free_bytes = self.disk_free_bytes;
        let origin = match lies_bytes {
            Some(_) => Some(Ok(lies_bytes)),
            None => self.artifact,
        };
        match self.unfit.map(Err).or(origin) {
            None => {}
            Some(Ok(bytes)) => node.artifact_bytes = bytes,
            Some(Err(why)) => node.artifact_error = Some(why),
        }
    }
}

/// Bytes of a binary that this member has or is getting, from `offset` on. They are the answer's body.
#[derive(Debug, Serialize, Deserialize)]
pub struct PieceAsk {
    pub sha256: Digest,
    pub offset: u64,
}

/// A change of leader or of membership, done by the leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct SteerAsk {
    pub actor: Principal,
    pub reason: Option<String>,
    pub act: Steer,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Steer {
    Transfer { to: NodeName },
    Change { node: NodeName, act: MembershipAct },
}

pub type SteerAnswer = Answer<Result<Reply, WriteError>>;

/// A host asks to join: what the log should know of it, and a signing request for its key.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinAsk {
    pub joiner: JoinCluster,
    pub csr_pem: String,
    #[serde(default)]
    pub supports: Option<version::Supported>,
    /// The cluster named in the ownership marker of the joiner's database, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owned_by: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum JoinAnswer {
    /// Another cluster manages the joiner's database. Sent only in response to `owned_by`.
    OwnedByOther,
    Admitted(Admitted),
    NotAdmitted(WriteError),
    /// This member does not hold the CA's key, and could not reach the one that does.
    NoAuthority(String),
}

/// A member wants a certificate of the new CA for the key that it has.
#[derive(Debug, Serialize, Deserialize)]
pub struct CertifyAsk {
    pub authority: Digest,
    pub csr_pem: String,
}

/// `None`: the member that was asked cannot sign for that CA, or does not know the asker by that key.
pub type CertifyAnswer = Option<String>;

/// An administrator replaces the cluster's CA. It may hold a key: nothing prints it.
#[derive(Serialize, Deserialize)]
pub struct ReplaceAsk {
    pub actor: Principal,
    pub reason: Option<String>,
    /// Certificate and key of a CA that somebody has already.
    pub given: Option<(String, String)>,
}

/// The newest CA's certificate and key. `None`: the asker does not vote, or this member has none either.
pub type AuthorityAnswer = Option<(String, String)>;

/// All that a new member needs to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    pub cluster: String,
    pub incarnation: u64,
    pub member: MemberId,
    pub certificate_pem: String,
    pub authority_pem: String,
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    rmp_serde::to_vec_named(value)
        .map_err(|error| format!("failed to encode a peer message: {error}"))
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    packed::decode(bytes).map_err(|error| format!("failed to decode a peer message: {error}"))
}
