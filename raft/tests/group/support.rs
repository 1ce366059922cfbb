//! Shared fixtures: a small key-value application, and a cluster of real members that run in one
//! process and connect over mutual TLS on loopback.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use aegis_updates_raft::application::{
    Application, Applied, Column, EntryContext, EntryKind, Node, Payload, RestoreError, Row,
    StoredRow,
};
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{
    Member, PeerSettings, RaftSettings, RaftSnapshotPolicy, Reply, Timing, WriteError,
};
use aegis_updates_raft::network::{Body, Faults, Handler, PeerIdentity};
use aegis_updates_raft::pki::{Authority, Credentials, Request};
use aegis_updates_raft::store::{Identity, Presence, Store};
use futures_util::FutureExt;
use http_body_util::{BodyExt, Full};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket};

pub const CLUSTER: &str = "paper";
/// How long to wait for an event that must happen. It only keeps a failing test from hanging.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Slower than production, because the tests may share two cores with other work.
pub const TIMING: Timing = Timing {
    heartbeat_ms: 100,
    election_min_ms: 500,
    election_max_ms: 1_000,
};

/// A reserved key that stores the last applied index, written together with each entry's changes.
const LAST_APPLIED_KEY: &[u8] = b"\0newest";

/// The state of the test application: the value of each key, and every entry that it has applied.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct KvState {
    /// The last applied index, which survives a restore. It detects an entry that is skipped or
    /// applied twice.
    pub last_applied: Option<u64>,
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub applied_entries: Vec<EntryContext>,
    pub restores: usize,
}

/// The test application. A payload `key=value` sets a key, is appended to the journal and returns
/// the previous value. The stored value includes the `=`. The key `panic` makes the application
/// panic.
#[derive(Clone, Default)]
pub struct KvApplication(pub Arc<Mutex<KvState>>);

impl KvApplication {
    pub fn rows(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.0.lock().unwrap().rows.clone()
    }
}

impl Application for KvApplication {
    fn apply(&mut self, entry: &EntryContext, payload: &[u8]) -> Applied {
        assert!(
            !payload.starts_with(b"panic="),
            "the test requested a panic"
        );
        let mut kv = self.0.lock().unwrap();
        if let Some(last_applied) = kv.last_applied.replace(entry.index) {
            assert_eq!(
                entry.index,
                last_applied + 1,
                "applied twice, or with a gap"
            );
        }
        let last_applied = Row {
            column: Column::Application,
            key: LAST_APPLIED_KEY.to_vec(),
            value: Some(entry.index.to_be_bytes().to_vec()),
        };
        kv.applied_entries.push(entry.clone());
        let EntryKind::Normal { .. } = entry.kind else {
            return Applied {
                reply: Vec::new(),
                rows: vec![last_applied],
                ..Applied::default()
            };
        };
        let (key, value) = payload.split_at(payload.iter().position(|byte| *byte == b'=').unwrap());
        let previous_value = kv
            .rows
            .insert(key.to_vec(), value.to_vec())
            .unwrap_or_default();
        let state_row = Row {
            column: Column::Application,
            key: key.to_vec(),
            value: Some(value.to_vec()),
        };
        let journal_key = entry.index.to_be_bytes().to_vec();
        let journal_row = Row {
            column: Column::Journal,
            key: journal_key,
            value: Some(payload.to_vec()),
        };
        Applied {
            reply: previous_value,
            rows: vec![state_row, journal_row, last_applied],
            ..Applied::default()
        }
    }

    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
        let mut kv = self.0.lock().unwrap();
        kv.rows = rows.collect::<Result<_, _>>()?;
        let stored_index = kv.rows.remove(LAST_APPLIED_KEY);
        kv.last_applied = stored_index.map(|index| u64::from_be_bytes(index.try_into().unwrap()));
        kv.restores += 1;
        Ok(())
    }
}

/// A running member with its application and the fatal errors that it has reported.
pub struct Host {
    pub member: Member,
    pub app: KvApplication,
    pub address: String,
    pub fatal_errors: Arc<Mutex<Vec<String>>>,
}

/// The CA, directories and settings from which a test starts its members.
pub struct TestCluster {
    pub dir: TempDir,
    pub authority: Authority,
    pub snapshots: RaftSnapshotPolicy,
    pub timing: Timing,
    pub faults: Option<Arc<dyn Faults>>,
    /// Distinguishes a recovered cluster from the original in store identities and certificates. A
    /// test increments it after recovering the cluster from one member.
    pub incarnation: u64,
    /// A socket that is bound to each member's port but does not listen. It keeps other tests from
    /// taking the port while the member is stopped.
    ports: BTreeMap<u64, TcpSocket>,
}

impl TestCluster {
    pub fn new() -> Self {
        Self {
            dir: TempDir::new().unwrap(),
            authority: Authority::create(CLUSTER, now()).unwrap(),
            snapshots: RaftSnapshotPolicy::default(),
            timing: TIMING,
            faults: None,
            incarnation: 1,
            ports: BTreeMap::new(),
        }
    }

    /// Returns a cluster whose leases and election timeouts outlast the test, so that a busy machine
    /// cannot cost the leader its quorum.
    pub fn with_long_leases() -> Self {
        let timing = Timing {
            election_min_ms: 60_000,
            election_max_ms: 90_000,
            ..TIMING
        };
        Self {
            timing,
            ..Self::new()
        }
    }

    pub fn credentials(&self, cluster: &str, id: u64) -> Credentials {
        credentials(&self.authority, cluster, id)
    }

    pub fn store_dir(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("member-{id}"))
    }

    /// Starts a member. A restarted member reuses its previous address.
    pub async fn start(&mut self, id: u64) -> Host {
        let port = self.ports.entry(id).or_insert_with(reserve_port);
        let address = port.local_addr().unwrap().to_string();
        let listener = bind(&address).await;
        let fatal_errors: Arc<Mutex<Vec<String>>> = Arc::default();
        let recorded = fatal_errors.clone();
        let fatal = Fatal::new(move |reason| recorded.lock().unwrap().push(reason.to_owned()));
        let owner = Identity {
            incarnation: self.incarnation,
            ..identity(id)
        };
        let cluster_name = owner.certificate_cluster_name();
        let store = Store::open(&self.store_dir(id), owner, Presence::MayBeNew, fatal).unwrap();
        let app = KvApplication::default();
        let peers = PeerSettings {
            listener,
            credentials: self.credentials(&cluster_name, id),
            handler: echo(id),
            join_filter: Arc::new(|_| false),
            anonymous_join: true,
            advertised: None,
            addresses: BTreeMap::new(),
            faults: self.faults.clone(),
        };
        let settings = RaftSettings {
            timing: self.timing,
            snapshots: self.snapshots,
        };
        let member = Member::start(settings, store, app.clone(), peers)
            .await
            .unwrap();
        Host {
            member,
            app,
            address,
            fatal_errors,
        }
    }

    /// Starts a cluster with voters 1 to `count` and member 1 as the leader.
    pub async fn form(&mut self, count: u64) -> Vec<Host> {
        let first = self.start(1).await;
        first.member.init(node(1, &first.address)).await.unwrap();
        self.grow(first, count).await
    }

    /// Forms a cluster of three voters, and waits until they have applied the same entries.
    pub async fn form_converged(&mut self) -> [Host; 3] {
        let hosts = <[Host; 3]>::try_from(self.form(3).await).ok().unwrap();
        assert_converged(&hosts.each_ref()).await;
        hosts
    }

    /// Adds voters 2 to `count` to the single-member cluster of `first`.
    pub async fn grow(&mut self, first: Host, count: u64) -> Vec<Host> {
        wait_until_leader(&first).await;
        let mut hosts = vec![first];
        for id in 2..=count {
            let host = self.start(id).await;
            add_learner(&hosts[0], &host).await;
            hosts[0].member.promote(id, LONG_TIMEOUT).await.unwrap();
            hosts.push(host);
        }
        // A member has its peers' addresses only once it has published its progress.
        let applied = hosts[0].member.view().last_applied;
        eventually("every member has the final membership", || {
            hosts.iter().all(|host| {
                let view = host.member.view();
                view.voters.len() == hosts.len()
                    && !view.membership_changing
                    && host.member.watch().borrow().applied >= applied
            })
        })
        .await;
        hosts
    }
}

/// Returns the real time, because certificates must be valid while the test runs.
#[expect(
    clippy::disallowed_methods,
    reason = "TLS compares with the real clock"
)]
pub fn now() -> SystemTime {
    SystemTime::now()
}

pub fn identity(member: u64) -> Identity {
    Identity {
        cluster: CLUSTER.to_owned(),
        member,
        incarnation: 1,
    }
}

pub fn node(id: u64, address: &str) -> Node {
    node_with(id, address, None)
}

/// Like `node`, but can also record the hash of the member's public key.
pub fn node_with(id: u64, address: &str, key: Option<[u8; 32]>) -> Node {
    Node {
        name: format!("n{id}"),
        peer_addr: address.to_owned(),
        key,
    }
}

/// Creates a key pair and issues a certificate for member `id` of `cluster`.
pub fn credentials(authority: &Authority, cluster: &str, id: u64) -> Credentials {
    let request = Request::create().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let issued = authority
        .issue(&request.csr_pem, cluster, id, &hosts, now())
        .unwrap();
    Credentials {
        authority_pem: authority.certificate_pem.clone(),
        certificate_pem: issued,
        key_pem: request.key_pem,
    }
}

pub fn payload(key: &str, value: &str) -> Payload {
    Payload::new(format!("{key}={value}").into_bytes())
}

/// Proposes `key=value` on `host`, which must be the leader.
pub async fn put(host: &Host, key: &str, value: &str) -> Result<Reply, WriteError> {
    host.member.propose(payload(key, value), LONG_TIMEOUT).await
}

pub async fn add_learner(leader: &Host, learner: &Host) {
    let id = learner.member.id();
    let node = node(id, &learner.address);
    let added = leader.member.add_learner(id, node, LONG_TIMEOUT);
    added.await.unwrap();
}

pub async fn wait_until_leader(host: &Host) {
    let id = host.member.id();
    eventually("the member is the leader and has a quorum", || {
        let view = host.member.view();
        view.leader == Some(id) && view.leads_within(Duration::from_secs(1))
    })
    .await;
}

/// Waits until all hosts have caught up with the first, and asserts that they have the same rows.
pub async fn assert_converged(hosts: &[&Host]) {
    let index = hosts[0].member.read_index(LONG_TIMEOUT).await.unwrap();
    for host in hosts {
        host.member
            .wait_until_applied(index, LONG_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(
            host.app.rows(),
            hosts[0].app.rows(),
            "member {}",
            host.member.id()
        );
    }
}

/// Polls `check` until it is true, for conditions that have no notification. Panics on timeout.
pub async fn eventually(description: &str, mut check: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + LONG_TIMEOUT;
    while !check() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "timed out after {LONG_TIMEOUT:?} waiting until {description}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Asserts that `call` returns no later than a timer of length `limit` that starts after its first
/// poll. This compares the order of two timers, which the machine's load does not affect.
pub async fn assert_returns_by<T>(limit: Duration, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    tokio::select! {
        biased;
        result = &mut call => result,
        // Timers that expire in the same millisecond fire in any order.
        () = async { tokio::time::sleep(limit + Duration::from_millis(2)).await } => {
            call.now_or_never().expect("the call returns when its timeout expires")
        }
    }
}

pub fn files_in(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

/// Binds `address` with retries, because the previous listener may still be closing.
async fn bind(address: &str) -> TcpListener {
    let deadline = tokio::time::Instant::now() + LONG_TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{address}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns a handler that responds with its member ID, the request path and the caller's identity.
fn echo(id: u64) -> Handler {
    Arc::new(move |identity: PeerIdentity, request| {
        Box::pin(async move {
            let path = request.uri().path().to_owned();
            let text = format!("{id} heard {path} from {identity}");
            let body: Body = Full::from(text).map_err(|never| match never {}).boxed();
            http::Response::new(body)
        })
    })
}
