//! An in-memory implementation of the service traits behind the HTTP API, for API tests. Writes run
//! the real state machine (`apply`) on a single state, without a Raft log, clock or network. Most
//! other operations return fixed responses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_api::member::{
    Consistency, HostView, Identity, Order, Preview, RaftStatus, StateRead,
};
use aegis_updates_api::nodes::{DatabaseLog, Excerpt};
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{
    Command, CreateToken, FormCluster, OpenTerm, Settings,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::{Position, RequestKey, Submission};
use aegis_updates_host_release::{
    InspectRequest, SignedRelease, TrustError, Upload, VerifiedRepository,
};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::secret::Secret;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::platform;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_server::testing::{
    ArtifactService, HostService, JournalCursor, JournalError, MembershipAction, MembershipService,
    MetadataSource, PlanningService, Readiness, RepositoryService, StateService, StatusService,
    Watcher, WriteError, WriteRequest,
};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use tokio::sync::watch;

pub struct InMemoryService {
    inner: Mutex<Inner>,
    /// Publishes the index of the last applied entry.
    applied: watch::Sender<u64>,
}

struct Inner {
    state: State,
    journal: Vec<Record>,
    /// If set, writes and linearizable reads fail for this reason.
    unavailable: Option<Unavailable>,
    /// The value that `unavailable` takes after the next write.
    unavailable_after_write: Option<Unavailable>,
    /// The host's wall clock, which only `advance_clock` moves.
    local_wall_ms: u64,
    adjust_status: fn(&mut RaftStatus),
    /// How long the hosts take to return their samples.
    hosts_delay: Option<Duration>,
}

const ME: MemberId = MemberId(1);
/// The Unix time in milliseconds that every entry carries.
const FORMED_WALL_MS: u64 = 1_795_000_000_000;
/// The lifetime of the tokens that `InMemoryService::formed` creates.
pub const TTL_MS: u64 = 1_000_000;

impl InMemoryService {
    /// Creates a cluster with one node and one token per role. `secret_of` returns the secrets.
    pub fn formed() -> Arc<Self> {
        let service = Arc::new(Self {
            inner: Mutex::new(Inner {
                state: State::default(),
                journal: Vec::new(),
                unavailable: None,
                unavailable_after_write: None,
                hosts_delay: None,
                local_wall_ms: FORMED_WALL_MS,
                adjust_status: |_| {},
            }),
            applied: watch::Sender::new(0),
        });
        let member = Principal::Member { member: ME };
        service.must_apply(&member, Command::OpenTerm(OpenTerm { idle_ms: None }));
        service.must_apply(&member, Command::FormCluster(founder()));
        for role in Role::ALL {
            let command = Command::CreateToken(CreateToken {
                id: format!("{role}-1"),
                hash: Secret::from(secret_of(role).as_str()).hash(),
                grants: Permission::Role(role),
                ttl_ms: TTL_MS,
                key: None,
            });
            service.must_apply(&member, command);
        }
        service
    }

    /// Makes writes and linearizable reads fail for this reason.
    pub fn set_unavailable(&self, reason: Unavailable) {
        self.locked().unavailable = Some(reason);
    }

    /// Changes the reported Raft status, which is that of a healthy leader by default.
    pub fn adjust_status(&self, adjust: fn(&mut RaftStatus)) {
        self.locked().adjust_status = adjust;
    }

    /// Advances the host's wall clock without appending an entry.
    pub fn advance_clock(&self, ms: u64) {
        self.locked().local_wall_ms += ms;
    }

    pub fn delay_hosts(&self, delay: Duration) {
        self.locked().hosts_delay = Some(delay);
    }

    /// Like `set_unavailable`, but takes effect after the next write.
    pub fn set_unavailable_after_write(&self, reason: Unavailable) {
        self.locked().unavailable_after_write = Some(reason);
    }

    /// Sets the status of every node in every plan.
    pub fn set_node_statuses(&self, status: &Status) {
        let mut inner = self.locked();
        let plans = inner.state.plans.values_mut();
        for node in plans.flat_map(|plan| plan.nodes.values_mut()) {
            node.status = status.clone();
        }
    }

    /// Returns the number of journal records, which a rejected request must not change.
    pub fn journal_length(&self) -> usize {
        self.locked().journal.len()
    }

    fn must_apply(&self, actor: &Principal, command: Command) {
        let outcome = self.commit(actor.clone(), None, None, command);
        assert!(outcome.is_ok(), "{outcome:?}");
    }

    /// Applies a command as the next log entry.
    fn commit(
        &self,
        actor: Principal,
        reason: Option<String>,
        request: Option<RequestKey>,
        command: Command,
    ) -> Result<Reply, WriteError> {
        let mut inner = self.locked();
        if let Some(unavailable) = inner.unavailable {
            return Err(unavailable.into());
        }
        let position = Position {
            index: inner.state.head.applied + 1,
            term: 1,
            leader: ME,
        };
        let submission = Submission {
            elapsed_ms: 1,
            run_ms: None,
            wall_ms: FORMED_WALL_MS,
            actor,
            reason,
            request,
            command,
        };
        let outcome = apply(&mut inner.state, position, &submission);
        inner.journal.extend(outcome.facts);
        inner.unavailable = inner.unavailable_after_write.take();
        self.applied.send_replace(position.index);
        outcome.result.map_err(WriteError::Refused)
    }

    fn locked(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the secret of the token that `InMemoryService::formed` creates for this role.
pub fn secret_of(role: Role) -> String {
    format!("aut_{role}")
}

fn founder() -> FormCluster {
    FormCluster {
        cluster: "c-1".into(),
        node: "node-1".parse().expect("a name"),
        member: ME,
        address: "http://127.0.0.1:9090".into(),
        api: "http://127.0.0.1:7460".into(),
        peer: "127.0.0.1:7461".into(),
        zone: None,
        key: None,
        observe_only: false,
        settings: Settings {
            url_allow: vec!["https://ok.example/".into(), "upload://".into()],
            ..Settings::default()
        },
        token: None,
    }
}

impl StateService for InMemoryService {
    fn submit(&self, write: WriteRequest) -> BoxFuture<'_, Result<Reply, WriteError>> {
        ready(self.commit(write.actor, write.reason, write.request, write.command)).boxed()
    }

    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<StateRead, Unavailable>> {
        let inner = self.locked();
        let reading = match (consistency, inner.unavailable) {
            (Consistency::Linearizable, Some(unavailable)) => Err(unavailable),
            (_, unavailable) => Ok(StateRead {
                state: Arc::new(inner.state.clone()),
                stale_ms: unavailable.map(|_| 1_500),
            }),
        };
        ready(reading).boxed()
    }

    fn response_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn journal(
        &self,
        order: Order,
        after: Option<JournalCursor>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, JournalError>> {
        let mut records: Vec<_> = self
            .locked()
            .journal
            .iter()
            .cloned()
            .map(Arc::new)
            .collect();
        records.retain(|record| {
            let position = (record.index, record.ordinal);
            after.is_none_or(|after| match order {
                Order::Oldest => position > after,
                Order::Newest => position < after,
            })
        });
        if order == Order::Newest {
            records.reverse();
        }
        records.truncate(limit);
        ready(Ok(records)).boxed()
    }

    fn watch_applied(&self) -> Watcher {
        Watcher::new(self.applied.subscribe())
    }
}

impl StatusService for InMemoryService {
    fn consensus(&self) -> RaftStatus {
        let mut status = RaftStatus {
            leader: Some(ME),
            term: 1,
            role: "leader".into(),
            voters: vec![ME],
            learners: Vec::new(),
            quorum_ack_age_ms: Some(3),
            applied: self.locked().state.head.applied,
            changing: false,
            outdated: false,
            diverged: false,
            restored: Vec::new(),
            halted: None,
            removed: false,
            removed_hosts: Vec::new(),
            lost: None,
        };
        (self.locked().adjust_status)(&mut status);
        status
    }

    fn identity(&self) -> Identity {
        Identity {
            cluster: "c-1".into(),
            node: "node-1".parse().expect("a name"),
            member: ME,
            ca_fingerprint: Digest::of(b"ca"),
            peer: "127.0.0.1:7461".into(),
            insecure_plaintext: false,
        }
    }

    fn readiness(&self) -> Readiness {
        Readiness {
            database_ready: false,
            alive: true,
            member_ready: true,
        }
    }

    fn wall_ms(&self) -> u64 {
        self.locked().local_wall_ms
    }
}

impl MembershipService for InMemoryService {
    fn transfer_leader(
        &self,
        _: Principal,
        _: Option<String>,
        _: NodeName,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        ready(Ok(Reply::Unchanged)).boxed()
    }

    fn change_member(
        &self,
        _: Principal,
        _: Option<String>,
        _: NodeName,
        _: MembershipAction,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        ready(Ok(Reply::Unchanged)).boxed()
    }

    fn check_removal(
        &self,
        _: Principal,
        _: NodeName,
        _: Option<NodeName>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        ready(Ok(Reply::Unchanged)).boxed()
    }

    fn rotate_ca(
        &self,
        _: Principal,
        _: Option<String>,
        _: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        ready(Ok(Reply::Unchanged)).boxed()
    }

    fn set_peer_address(&self, node: &NodeName, _peer: &str) -> Result<(), Refusal> {
        self.locked().state.node(node).map(drop)
    }
}

impl PlanningService for InMemoryService {
    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>> {
        let outcome = self.locked().unavailable.map_or(Ok(Vec::new()), Err);
        ready(outcome).boxed()
    }

    fn preview(&self, _: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>> {
        let preview = Preview {
            binary_path: None,
            waves: Vec::new(),
            handoff_to: None,
            min_available: 0,
            takes_ms: 0,
            soak_ms: 0,
            cautions: Vec::new(),
            blocked: Vec::new(),
            refused: None,
            basis: None,
        };
        ready(Ok(preview)).boxed()
    }
}

impl HostService for InMemoryService {
    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>> {
        let delay = self.locked().hosts_delay;
        Box::pin(async move {
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            BTreeMap::new()
        })
    }

    fn database_log(&self, _: MemberId, _: usize) -> BoxFuture<'_, anyhow::Result<DatabaseLog>> {
        let lines = vec!["listening".to_owned()];
        let excerpt = Excerpt {
            source: "the database".to_owned(),
            recorded_at: None,
            lines: lines.clone(),
        };
        let log = DatabaseLog {
            lines,
            problem: None,
            excerpts: vec![excerpt],
        };
        ready(Ok(log)).boxed()
    }

    fn copies(&self, _: MemberId) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>> {
        ready(Ok(vec![super::fixtures::data_copy(1)])).boxed()
    }

    fn delete_copy(&self, _: MemberId, _: CopyId) -> BoxFuture<'_, anyhow::Result<()>> {
        ready(Ok(())).boxed()
    }

    fn local_host_view(&self) -> HostView {
        HostView::default()
    }
}

impl ArtifactService for InMemoryService {
    /// Returns a digest derived from the URL, or an error if the URL contains `unsigned`.
    fn published_digest(&self, url: String) -> BoxFuture<'_, anyhow::Result<Digest>> {
        let published = if url.contains("unsigned") {
            Err(anyhow::anyhow!("no digest of {url}"))
        } else {
            Ok(Digest::of(url.as_bytes()))
        };
        ready(published).boxed()
    }

    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>> {
        ready(Ok(Some(request.digest))).boxed()
    }

    /// Verifies the upload against its digest, then discards it.
    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        let stored = async move {
            let directory = tempfile::tempdir()?;
            let stored = upload.store(directory.path(), &sha256).await;
            stored.map(|_| sha256).map_err(anyhow::Error::from)
        };
        stored.boxed()
    }
}

impl RepositoryService for InMemoryService {
    /// Lists two signed releases: 1.2.0, and 1.3.0, which is revoked. A repository whose URL ends
    /// in `lax` also allows unsigned releases.
    fn read_repository(
        &self,
        repository: Repository,
        _: MetadataSource,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>> {
        let signed_release = |version: &str, revoked: Option<&str>| SignedRelease {
            manifest: Manifest {
                product: repository.product.clone(),
                version: version.parse().expect("a version"),
                platform: platform(),
                program: None,
                notes: None,
                upgrades_from: None,
                back_up_data: false,
                hard_fork: false,
                revoked: revoked.map(str::to_owned),
                superseded_by: None,
                cohort: None,
                not_before: None,
                certificates: Vec::new(),
                critical: Vec::new(),
                provenance: None,
                irreversible: false,
            },
            url: format!("{}/targets/{version}", repository.url),
            sha256: Digest::of(version.as_bytes()),
            size: 7,
            builders: Ok(Default::default()),
        };
        let verified = VerifiedRepository {
            ignored: Vec::new(),
            releases: Arc::new(vec![
                signed_release("1.3.0", Some("it loses writes")),
                signed_release("1.2.0", None),
            ]),
            metadata: repository.metadata.clone(),
            expires_wall_ms: 4_102_444_800_000,
            newer_root: None,
            root: Digest::of(b"root"),
            allows_unsigned: repository.url.ends_with("lax"),
        };
        ready(Ok(verified)).boxed()
    }
}
