//! A harness for API tests: one real Raft member (openraft, RocksDB and the listener for other
//! members) behind a real API listener, inside the test process.
//!
//! The leader's decision loop, its periodic ticks and the other background tasks do not run. Only
//! the request under test can therefore change the state between two reads.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use aegis_updates_api::member::{Identity, Order};
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::persistence::digest_of_effects;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_host::Piece;
use aegis_updates_host_release::{InspectRequest, TrustError, VerifiedRepository};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_raft::application::{Node as RaftNode, Payload};
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, PeerSettings, RaftSnapshotPolicy, Timing};
use aegis_updates_raft::pki::{Authority, Credentials, Request};
use aegis_updates_raft::store::{self, Presence, Store, SystemClock};
use aegis_updates_raft::view::Role;
use aegis_updates_server::testing::wire::{HostCheck, HostCheckRequest};
use aegis_updates_server::testing::{
    ApiState, Keys, Limiter, LocalHost, MemberService, Replica, SampleStore, ServiceCell,
    StateMachine, StateService as _, StatusService as _, Timeouts, WriteError, api_router,
    decode_reply, encode_submission, open_term, peer_handler, serve_tcp,
};
use futures_util::future::BoxFuture;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::fixtures::data_copy;
use crate::support::wait::wait_until;

/// The cluster's name.
pub const CLUSTER: &str = "paper";
/// The contents of the only binary that the stub host can serve.
pub const TEST_BINARY: &[u8] = b"a small program";
/// The ID of the rig's member.
pub const ME: MemberId = MemberId(1);
/// The timeout for operations that are expected to succeed.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const TIMING: Timing = Timing {
    heartbeat_ms: 50,
    election_min_ms: 150,
    election_max_ms: 300,
};

/// A running member with its listeners and its temporary data directory.
pub struct Rig {
    pub member_service: Arc<MemberService>,
    /// The address of the API listener.
    pub api: String,
    /// The address of the member listener.
    pub peer: String,
    /// The cluster's certificate authority.
    pub authority: Authority,
    credentials: Credentials,
    stop: CancellationToken,
    dir: TempDir,
}

/// Summarizes everything that a rejected command must leave unchanged.
#[derive(Debug, PartialEq, Eq)]
pub struct StateFingerprint {
    /// A digest of the cluster state.
    effects: Digest,
    journal_index: u64,
    journal_count: u64,
}

impl Rig {
    /// Starts a member that leads its first term but has not opened it. A leader opens its term by
    /// committing `OpenTerm`, and other commands are rejected until then.
    pub async fn unopened() -> Self {
        let authority = Authority::create(CLUSTER, wall_now()).unwrap();
        let credentials = issue_credentials(&authority, ME.0, CLUSTER);
        let dir = TempDir::new().unwrap();
        let rig = Self::start(dir, authority, credentials).await;
        let raft_node = RaftNode {
            name: "node-1".to_owned(),
            peer_addr: rig.peer.clone(),
            key: None,
        };
        rig.member().init(raft_node).await.unwrap();
        rig.wait_for_leadership().await;
        // The member becomes leader before its membership entry is applied. That entry writes to
        // the journal, so wait for it.
        let applied = async || rig.state().head.membership.voters.contains(&ME);
        wait_until(TIMEOUT, "the first membership is applied", applied).await;
        rig
    }

    /// Starts a member that has opened its term but has not formed a cluster.
    pub async fn unformed() -> Self {
        let rig = Self::unopened().await;
        rig.open_term().await;
        rig
    }

    pub async fn open_term(&self) {
        let replica = self.member_service.replica();
        wait_until(TIMEOUT, "the term is open", async || {
            open_term(replica).await
        })
        .await;
    }

    /// Restarts the member from the same data directory. It leads a new term, which is not open
    /// yet.
    pub async fn restart(self) -> Self {
        let previous_term = self.member_service.consensus().term;
        let Self {
            member_service,
            authority,
            credentials,
            stop,
            dir,
            ..
        } = self;
        stop.cancel();
        member_service.replica().member().shutdown().await;
        drop(member_service);
        let rig = Self::start(dir, authority, credentials).await;
        rig.wait_for_leadership().await;
        assert!(rig.member_service.consensus().term > previous_term);
        rig
    }

    async fn start(dir: TempDir, authority: Authority, credentials: Credentials) -> Self {
        // Open the store and start the Raft member.
        let owner = store::Identity {
            cluster: CLUSTER.to_owned(),
            member: ME.0,
            incarnation: 1,
        };
        let fatal = Fatal::new(|reason| eprintln!("the member failed: {reason}"));
        let store = Store::open(dir.path(), owner, Presence::MayBeNew, fatal.clone()).unwrap();
        let (machine, published) = StateMachine::new(fatal);
        // The member listener needs the service, which needs the member, so this is filled in
        // later.
        let service_cell: ServiceCell = Arc::new(OnceLock::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let peers = PeerSettings {
            listener,
            credentials: credentials.clone(),
            handler: peer_handler(service_cell.clone()),
            join_filter: Arc::new(|_| true),
            anonymous_join: true,
            advertised: None,
            addresses: BTreeMap::new(),
            faults: None,
        };
        let settings = member::RaftSettings {
            timing: TIMING,
            snapshots: RaftSnapshotPolicy::default(),
        };
        let member = Member::start(settings, store, machine, peers)
            .await
            .unwrap();
        // Build the service on top of the member, and serve the API from it.
        let clock = Arc::new(SystemClock::new().unwrap());
        let evidence = Arc::new(SampleStore::default());
        let replica = Replica::new(member, published, evidence, clock, Timeouts::default());
        let identity = Identity {
            cluster: CLUSTER.to_owned(),
            node: "node-1".parse().unwrap(),
            member: ME,
            ca_fingerprint: Digest::of(b"ca"),
            peer: peer.clone(),
            insecure_plaintext: false,
        };
        let keys = Keys {
            credentials: credentials.clone(),
            authorities: vec![authority.clone()],
        };
        let member_service = MemberService::new(replica, identity, keys, Arc::new(StubHost));
        let member_service = Arc::new(member_service);
        assert!(service_cell.set(member_service.clone()).is_ok());
        let mut rig = Self {
            member_service,
            api: String::new(),
            peer,
            authority,
            credentials,
            stop: CancellationToken::new(),
            dir,
        };
        // The rate limit is high enough never to apply.
        rig.api = rig.listen(Limiter::new(1_000_000, 1_000_000)).await;
        rig
    }

    /// Starts another API listener for this member and returns its address.
    pub async fn listen(&self, limiter: Limiter) -> String {
        let api = ApiState::with_limiter(self.member_service.clone(), limiter);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serving = serve_tcp(listener, None, api_router(&api), self.stop.clone());
        tokio::spawn(serving);
        address
    }

    pub fn member(&self) -> &Member {
        self.member_service.replica().member()
    }

    pub fn state(&self) -> Arc<State> {
        self.member_service.replica().state()
    }

    async fn wait_for_leadership(&self) {
        let leads = async || self.member().view().role == Role::Leader;
        wait_until(TIMEOUT, "the member leads", leads).await;
    }

    /// Appends a submission directly to the log, bypassing the checks that the member makes before
    /// proposing.
    pub async fn append(&self, submission: &Submission) -> Result<Reply, Refusal> {
        let bytes = encode_submission(submission).unwrap();
        self.append_bytes(bytes).await
    }

    pub async fn append_bytes(&self, bytes: Vec<u8>) -> Result<Reply, Refusal> {
        let term = self.member().view().term;
        let payload = Payload::new(bytes);
        let proposed: Result<_, WriteError> =
            self.member().propose_in_term(term, payload, TIMEOUT).await;
        decode_reply(&proposed.unwrap().bytes).unwrap()
    }

    pub fn fingerprint(&self) -> StateFingerprint {
        let state = self.state();
        StateFingerprint {
            effects: digest_of_effects(&state).unwrap(),
            journal_index: state.head.journal.last_index,
            journal_count: state.head.journal.count,
        }
    }

    /// Reads the journal from disk, oldest record first.
    pub async fn journal(&self) -> Vec<Record> {
        let service = &self.member_service;
        let journal = service.journal(Order::Oldest, None, 100_000).await;
        let records = journal.unwrap().into_iter();
        records.map(|record| (*record).clone()).collect()
    }

    pub async fn shutdown(self) {
        self.stop.cancel();
        self.member().shutdown().await;
    }
}

/// Issues credentials for a member of `cluster`, signed by `authority`.
pub fn issue_credentials(authority: &Authority, member: u64, cluster: &str) -> Credentials {
    let request = Request::create().unwrap();
    let host = ["127.0.0.1".to_owned()];
    let issued = authority.issue(&request.csr_pem, cluster, member, &host, wall_now());
    Credentials {
        authority_pem: authority.certificate_pem.clone(),
        certificate_pem: issued.unwrap(),
        key_pem: request.key_pem,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates of these real listeners are valid from now on"
)]
pub fn wall_now() -> SystemTime {
    SystemTime::now()
}

/// Stands in for the host agent with fixed responses.
struct StubHost;

impl LocalHost for StubHost {
    fn copies(&self) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>> {
        Box::pin(ready(Ok(vec![data_copy(2), data_copy(1)])))
    }

    /// Accepts only the first copy.
    fn delete_copy(&self, copy: CopyId) -> BoxFuture<'_, anyhow::Result<()>> {
        let result = (copy.number() == Some(1)).then_some(());
        Box::pin(ready(result.ok_or_else(|| anyhow::anyhow!("it is in use"))))
    }

    fn check_release(&self, _: HostCheckRequest, _: Vec<String>) -> BoxFuture<'_, HostCheck> {
        Box::pin(ready(HostCheck::default()))
    }

    /// Always reports that the archive is still being fetched.
    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
        _: Vec<String>,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>> {
        // An archive never finishes downloading.
        let is_binary = !aegis_updates_host_release::testing::has_archive_extension(&request.url);
        Box::pin(ready(Ok(is_binary.then_some(request.digest))))
    }

    /// Returns an empty repository, or an error if the root is the text `forged`. If the root is
    /// `revoking`, a download finds that the binary `new` is revoked.
    fn read_repository(
        &self,
        mut repository: Repository,
        origins: Option<Vec<String>>,
        _: u64,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>> {
        Box::pin(async move {
            if repository.root == "forged" {
                return Err(TrustError::Untrusted {
                    url: repository.url,
                    why: "no signature holds".to_owned(),
                    code: "untrusted_repository",
                });
            }
            if repository.root == "revoking" && origins.is_some() {
                let revocation = Revocation {
                    version: "1.1.0".to_owned(),
                    reason: "it loses writes".to_owned(),
                };
                let metadata = &mut repository.metadata;
                metadata.versions.timestamp = 1;
                metadata.revoked.insert(Digest::of(b"new"), revocation);
            }
            Ok(VerifiedRepository {
                ignored: Vec::new(),
                releases: Arc::default(),
                metadata: repository.metadata,
                expires_wall_ms: 4_102_444_800_000,
                newer_root: None,
                root: Digest::of(b"root"),
                allows_unsigned: false,
            })
        })
    }

    /// Serves the test binary in chunks of four bytes.
    fn read_chunk(&self, sha256: Digest, offset: u64) -> BoxFuture<'_, Option<Piece>> {
        let rest = TEST_BINARY.get(offset as usize..).unwrap_or_default();
        let piece = Piece {
            bytes: rest[..rest.len().min(4)].into(),
            size: Some(TEST_BINARY.len() as u64),
        };
        Box::pin(ready((sha256 == Digest::of(TEST_BINARY)).then_some(piece)))
    }

    fn database_ready(&self) -> bool {
        true
    }
}
