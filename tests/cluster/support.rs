//! Provides `TestCluster`, a cluster of real Raft members in one process, without databases or the
//! agents that update them. Tests can join, stop, restart and partition its members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use aegis_updates_api::member::{Consistency, Identity, StateRead};
use aegis_updates_cluster::state_machine::commands::{
    Command, CreateToken, FormCluster, JoinCluster, Settings,
};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::application::Node as RaftNode;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_raft::member::{self, Member, PeerSettings, RaftSnapshotPolicy};
use aegis_updates_raft::network::{FaultAction, Faults, JOIN, MessageKind, request_join};
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};
use aegis_updates_raft::store::{self, Presence, Store};
use aegis_updates_server::testing::wire::{
    Admitted, HostCheck, HostCheckRequest, JoinRequest, JoinResponse,
};
use aegis_updates_server::testing::{
    Keys, LocalHost, MemberService, Replica, SampleStore, ServiceCell, StateMachine,
    StateService as _, StatusService as _, Timeouts, WriteError, maintain_membership, peer_handler,
    run_reconciler, run_ticks, wire,
};
use aegis_updates_testbed::chaos::harness::bootstrap::{
    founder, founder_credentials, requested_key,
};
pub use aegis_updates_testbed::chaos::harness::helpers::{
    CLUSTER, StubHost, TIMING, WAIT_TIMEOUT, admin_call, create_token, eventually,
};
pub use aegis_updates_testbed::chaos::harness::platform::wall_now;
use aegis_updates_testbed::support::ports::lease;
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::clock_skew::{OffsetClock, sample};

/// A placeholder for the CA's fingerprint in a new member's identity.
const PLACEHOLDER_FINGERPRINT: [u8; 32] = [7; 32];
/// Each member's store takes about 8 MiB, and several tests run at once.
const MEMORY_FREE_BYTES_MIN: u64 = 512 << 20;

/// The members that are partitioned off. Every message to or from them is refused.
#[derive(Default)]
pub struct Partitions(Mutex<BTreeSet<u64>>);

impl Faults for Partitions {
    fn before(&self, from: u64, to: u64, _: MessageKind) -> FaultAction {
        let isolated = self.0.lock().unwrap();
        if isolated.contains(&from) || isolated.contains(&to) {
            FaultAction::Refuse
        } else {
            FaultAction::Pass
        }
    }
}

impl Partitions {
    pub fn isolate(&self, id: MemberId) {
        self.0.lock().unwrap().insert(id.0);
    }

    pub fn heal(&self) {
        self.0.lock().unwrap().clear();
    }
}

/// One running member and its background tasks.
pub struct TestMember {
    pub member_service: Arc<MemberService>,
    pub clock: Arc<OffsetClock>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    host: Host,
}

/// The part of a member that survives while its daemon is stopped: its ID, address and directory.
pub struct Host {
    /// The number in the node's name, `node-NUMBER`.
    pub number: usize,
    /// The member ID.
    pub id: u64,
    /// The address of the peer listener.
    pub peer: String,
    dir: TempDir,
}

impl Host {
    pub fn keys(&self) -> Keys {
        let dir = self.dir.path();
        Keys {
            credentials: Credentials::load(dir).unwrap().unwrap(),
            authorities: Authority::load(dir).unwrap(),
        }
    }
}

/// A stub host without a database that saves its keys to a directory, as the daemon does.
struct KeySavingHost(PathBuf);

impl LocalHost for KeySavingHost {
    fn check_release(
        &self,
        message: HostCheckRequest,
        origins: Vec<String>,
    ) -> BoxFuture<'_, HostCheck> {
        StubHost.check_release(message, origins)
    }

    fn database_ready(&self) -> bool {
        true
    }

    fn save_keys(&self, keys: &Keys) -> Result<(), pki::Error> {
        Authority::save(&keys.authorities, &self.0)?;
        keys.credentials.save(&self.0)
    }
}

impl TestMember {
    pub fn id(&self) -> MemberId {
        self.member_service.replica().me()
    }

    /// Starts a task that sends health samples until the member stops, as a host's driver does.
    pub fn start_sampling(&mut self) {
        let (member_service, node) = (
            self.member_service.clone(),
            self.member_service.identity().node,
        );
        self.tasks.spawn(async move {
            loop {
                member_service.send_sample(node.clone(), sample()).await;
                sleep(Duration::from_millis(200)).await;
            }
        });
    }

    /// Loads the member's keys from its directory.
    pub fn keys(&self) -> Keys {
        self.host.keys()
    }

    /// Stops the member and returns its host, from which `TestCluster::restart` can start it again.
    pub async fn shutdown(mut self) -> Host {
        let _ = self.stop.send(true);
        self.member_service.replica().member().shutdown().await;
        self.tasks.shutdown().await;
        self.host
    }
}

/// A cluster of running members. Methods that take `index` address a member by its position in
/// `members`.
pub struct TestCluster {
    pub members: Vec<TestMember>,
    pub partitions: Arc<Partitions>,
    /// The CA that the cluster was formed with.
    pub authority: Authority,
    /// The parent of the hosts' directories.
    parent_dir: PathBuf,
}

/// Returns `/dev/shm` if it has room, and otherwise the temporary directory.
///
/// The members share one disk with other tests. If it stalls, all of them stall at once, and the
/// cluster loses its quorum without any fault in the product.
fn memory_or_temp_dir() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let free_bytes = rustix::fs::statvfs(&memory).map_or(0, |fs| fs.f_bavail * fs.f_frsize);
    if free_bytes >= MEMORY_FREE_BYTES_MIN {
        memory
    } else {
        std::env::temp_dir()
    }
}

impl TestCluster {
    /// Starts a cluster of `count` members. The first forms it, and the others join through a peer
    /// listener.
    pub async fn new(count: usize) -> Self {
        Self::new_in(count, memory_or_temp_dir()).await
    }

    pub async fn with_three_voters() -> Self {
        let cluster = Self::new(3).await;
        cluster.wait_for_voters(3).await;
        cluster
    }

    /// Like `new`, with the members' stores below `parent_dir`.
    pub async fn new_in(count: usize, parent_dir: PathBuf) -> Self {
        let authority = Authority::create(CLUSTER, wall_now()).unwrap();
        let mut cluster = Self {
            members: Vec::new(),
            partitions: Arc::default(),
            authority,
            parent_dir,
        };
        cluster.form().await;
        for number in 2..=count {
            cluster.join(number).await;
        }
        cluster
    }

    /// Creates a host whose directory holds `keys`.
    pub fn new_host(&self, number: usize, id: u64, peer: &str, keys: &Keys) -> Host {
        let dir = TempDir::new_in(&self.parent_dir).unwrap();
        KeySavingHost(dir.path().to_owned())
            .save_keys(keys)
            .unwrap();
        Host {
            number,
            id,
            peer: peer.to_owned(),
            dir,
        }
    }

    /// Starts the first member and forms the cluster.
    async fn form(&mut self) {
        let listener = member_listener().await;
        let peer = listener.local_addr().unwrap().to_string();
        let credentials = founder_credentials(&self.authority, listener.local_addr().unwrap());
        let keys = Keys {
            credentials,
            authorities: vec![self.authority.clone()],
        };
        let test_member = self
            .start_member(self.new_host(1, 1, &peer, &keys), listener)
            .await;
        let replica = test_member.member_service.replica().clone();
        let raft_node = RaftNode {
            name: "node-1".to_owned(),
            peer_addr: peer.clone(),
            key: None,
        };
        replica.member().init(raft_node).await.unwrap();
        let founder = FormCluster {
            address: "http://127.0.0.1:1".to_owned(),
            peer,
            settings: Settings {
                url_allow: vec!["https://".to_owned()],
                ..Settings::default()
            },
            ..founder(CLUSTER, "node-1".parse().unwrap())
        };
        let form = replica.member_request(Command::FormCluster(founder));
        eventually("the cluster is formed", async || {
            // This fails until the member has elected itself.
            let _ = replica.submit(form.clone()).await;
            replica.state().head.cluster.is_some()
        })
        .await;
        self.members.push(test_member);
    }

    /// Adds the member `node-NUMBER`, as `serve --join` does.
    pub async fn join(&mut self, number: usize) -> MemberId {
        self.join_as(number, &format!("ticket {number}")).await
    }

    /// Like `join`, but derives the join token from `token_seed`. Reusing a node name requires a
    /// new token.
    pub async fn join_as(&mut self, number: usize, token_seed: &str) -> MemberId {
        // Create a join token, exchange it for a certificate, and start the member with that.
        let secret = Digest::of(token_seed.as_bytes());
        let token = Command::CreateToken(CreateToken {
            id: format!("join-{}", token_seed.replace(' ', "-")),
            hash: Digest::of(secret.as_bytes()),
            grants: Permission::Join,
            ttl_ms: 60_000,
            key: None,
        });
        self.write_at(0, token).await.unwrap();
        let listener = member_listener().await;
        let peer = listener.local_addr().unwrap().to_string();
        let request = Request::create().unwrap();
        let join_request = JoinRequest {
            owned_by: None,
            joiner: JoinCluster {
                token: Digest::of(secret.as_bytes()),
                nonce: Digest::of(format!("nonce of {token_seed}").as_bytes()),
                node: format!("node-{number}").parse().unwrap(),
                address: format!("http://{peer}"),
                api: String::new(),
                peer: peer.clone(),
                zone: None,
                key: Some(requested_key(&request)),
                observe_only: false,
            },
            csr_pem: request.csr_pem.clone(),
        };
        // Join through the last member, which forwards the request to the holder of the CA's key.
        let contact = self.members.last().unwrap();
        let admitted = join_until_admitted(&contact.member_service.identity(), &join_request).await;
        let credentials = Credentials {
            authority_pem: admitted.authority_pem,
            certificate_pem: admitted.certificate_pem,
            key_pem: request.key_pem,
        };
        let id = admitted.member;
        let keys = Keys {
            credentials,
            authorities: Vec::new(),
        };
        let host = self.new_host(number, id.0, &peer, &keys);
        let test_member = self.start_member(host, listener).await;
        eventually("the new member knows the leader", async || {
            test_member.member_service.consensus().leader.is_some()
        })
        .await;
        self.members.push(test_member);
        id
    }

    /// Restarts the member of a stopped host.
    pub async fn restart(&mut self, host: Host) {
        let listener = TcpListener::bind(&host.peer).await.unwrap();
        let test_member = self.start_member(host, listener).await;
        self.members.push(test_member);
    }

    /// Starts a member on `host` without adding it to `members`.
    pub async fn start_member(&self, host: Host, listener: TcpListener) -> TestMember {
        let (number, id, keys) = (host.number, host.id, host.keys());
        // Open the store and start the Raft member.
        let owner = store::Identity {
            cluster: CLUSTER.to_owned(),
            member: id,
            incarnation: 1,
        };
        let fatal = Fatal::new(|reason| eprintln!("a member failed: {reason}"));
        let store = Store::open(
            &host.dir.path().join("raft"),
            owner,
            Presence::MayBeNew,
            fatal.clone(),
        )
        .unwrap();
        let (machine, published) = StateMachine::new(fatal);
        let service_cell: ServiceCell = Arc::new(OnceLock::new());
        let peer = listener.local_addr().unwrap().to_string();
        let peers = PeerSettings {
            listener,
            credentials: keys.credentials.clone(),
            handler: peer_handler(service_cell.clone()),
            join_filter: Arc::new(|_| true),
            anonymous_join: true,
            advertised: None,
            addresses: BTreeMap::new(),
            faults: Some(self.partitions.clone()),
        };
        let settings = member::RaftSettings {
            timing: TIMING,
            snapshots: RaftSnapshotPolicy::default(),
        };
        let member = Member::start(settings, store, machine, peers)
            .await
            .unwrap();
        // Build the service on top of it, and hand that to the peer listener through the cell.
        let samples = Arc::new(SampleStore::default());
        let clock = Arc::new(OffsetClock::new());
        let timeouts = Timeouts::default();
        let replica = Replica::new(member, published, samples.clone(), clock.clone(), timeouts);
        let identity = Identity {
            cluster: CLUSTER.to_owned(),
            node: format!("node-{number}").parse().unwrap(),
            member: MemberId(id),
            ca_fingerprint: Digest::from_bytes(PLACEHOLDER_FINGERPRINT),
            peer,
            insecure_plaintext: false,
        };
        let local_host = Arc::new(KeySavingHost(host.dir.path().to_owned()));
        let member_service = MemberService::new(replica.clone(), identity, keys, local_host);
        let member_service = Arc::new(member_service);
        assert!(service_cell.set(member_service.clone()).is_ok());
        // Start the background loops, which act while this member is the leader.
        let (stop, stopped) = watch::channel(false);
        let mut background_tasks = JoinSet::new();
        background_tasks.spawn(run_reconciler(replica.clone(), samples, stopped.clone()));
        background_tasks.spawn(run_ticks(replica, stopped.clone()));
        background_tasks.spawn(maintain_membership(member_service.clone(), stopped));
        TestMember {
            member_service,
            clock,
            stop,
            tasks: background_tasks,
            host,
        }
    }

    pub fn member_service(&self, index: usize) -> &MemberService {
        &self.members[index].member_service
    }

    pub fn start_sampling(&mut self) {
        self.members.iter_mut().for_each(TestMember::start_sampling);
    }

    pub async fn read_at(&self, index: usize, mode: Consistency) -> Result<StateRead, Unavailable> {
        self.member_service(index).read(mode).await
    }

    /// Submits a client's write to the member at `index`.
    pub async fn write_at(&self, index: usize, command: Command) -> Result<Reply, WriteError> {
        self.member_service(index).submit(admin_call(command)).await
    }

    /// Waits until every member sees `count` voters and no membership change in progress.
    pub async fn wait_for_voters(&self, count: usize) {
        for test_member in &self.members {
            eventually(
                "the member sees the expected number of voters",
                async || {
                    let view = test_member.member_service.consensus();
                    view.voters.len() == count && !view.changing
                },
            )
            .await;
        }
    }

    /// Returns whether the member has applied the write that creates `token`.
    pub fn has_token(&self, index: usize, token: &str) -> bool {
        let replica = self.member_service(index).replica();
        replica.state().tokens.contains_key(token)
    }

    /// Returns the index of the leader, as the first member sees it.
    pub fn leader(&self) -> usize {
        let leader = self.members[0].member_service.consensus().leader.unwrap();
        let index = self
            .members
            .iter()
            .position(|test_member| test_member.id() == leader);
        index.unwrap()
    }

    pub async fn shutdown(self) {
        for test_member in self.members {
            test_member.shutdown().await;
        }
    }
}

/// Sends a join request until it is accepted. A member that has just joined may not yet know who
/// holds the CA's key.
async fn join_until_admitted(contact: &Identity, join_request: &JoinRequest) -> Admitted {
    let fingerprint = *contact.ca_fingerprint.as_bytes();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let request = http::Request::post(JOIN)
            .body(Bytes::from(wire::encode(join_request).unwrap()))
            .unwrap();
        let response = request_join(&contact.peer, fingerprint, request, WAIT_TIMEOUT)
            .await
            .unwrap();
        match wire::decode(response.body()).unwrap() {
            JoinResponse::Admitted(admitted) => return admitted,
            other => assert!(Instant::now() < deadline, "not admitted: {other:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Listens on a port that stays leased until this process exits, so that nothing takes it while its
/// member restarts.
async fn member_listener() -> TcpListener {
    let port = std::mem::ManuallyDrop::new(lease());
    TcpListener::bind(port.socket()).await.unwrap()
}
