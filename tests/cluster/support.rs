//! Test fixture: a cluster of real Raft members in one process, without agents or databases. Tests
//! can join, stop, restart and partition its members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use aegis_updates_api::member::Identity;
use aegis_updates_core::access::token::Permission;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::state_machine::commands::{
    Command, CreateToken, FormCluster, JoinCluster, Settings,
};
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_raft::application::Node as Seat;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, PeerSettings, RaftSnapshotPolicy};
use aegis_updates_raft::network::{FaultAction, Faults, JOIN, MessageKind, request_join};
use aegis_updates_raft::pki::{self, Authority, Credentials, Request};
use aegis_updates_raft::store::{self, Presence, Store};
use aegis_updates_server::control::evidence::SampleStore;
use aegis_updates_server::control::machine::StateMachine;
use aegis_updates_server::control::member_service::{Keys, LocalHost, MemberService};
use aegis_updates_server::control::peers::server::{ServiceCell, handler};
use aegis_updates_server::control::peers::wire;
use aegis_updates_server::control::peers::wire::{
    Admitted, HostCheck, HostCheckRequest, JoinRequest, JoinResponse,
};
use aegis_updates_server::control::replica::{Replica, Timeouts};
use aegis_updates_server::control::service::{StateService as _, StatusService as _, WriteError};
use aegis_updates_server::control::{member_service, reconciler, term};
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::clock_skew::{OffsetClock, sample};
pub use crate::helpers::{
    CLUSTER, StubHost, TIMING, WAIT_TIMEOUT, admin_call, create_token, eventually,
};

/// A placeholder for the CA's fingerprint in a new member's identity.
const SECRET: [u8; 32] = [7; 32];

/// The members that are partitioned off. Every message to or from them is refused.
#[derive(Default)]
pub struct Cuts(Mutex<BTreeSet<u64>>);

impl Faults for Cuts {
    fn before(&self, from: u64, to: u64, _: MessageKind) -> FaultAction {
        let cut = self.0.lock().unwrap();
        if cut.contains(&from) || cut.contains(&to) {
            FaultAction::Refuse
        } else {
            FaultAction::Pass
        }
    }
}

impl Cuts {
    pub fn cut(&self, id: MemberId) {
        self.0.lock().unwrap().insert(id.0);
    }

    pub fn heal(&self) {
        self.0.lock().unwrap().clear();
    }
}

/// One running member and its background tasks.
pub struct One {
    pub member_service: Arc<MemberService>,
    pub clock: Arc<OffsetClock>,
    stop: watch::Sender<bool>,
    work: JoinSet<()>,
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
    pub fn new(number: usize, id: u64, peer: &str, keys: &Keys) -> Self {
        let host = Self {
            number,
            id,
            peer: peer.to_owned(),
            dir: TempDir::new().unwrap(),
        };
        Files(host.dir.path().to_owned()).save_keys(keys).unwrap();
        host
    }

    pub fn keys(&self) -> Keys {
        let dir = self.dir.path();
        Keys {
            credentials: Credentials::load(dir).unwrap().unwrap(),
            authorities: Authority::load(dir).unwrap(),
        }
    }
}

/// A stub host without a database that saves its keys to a directory, as the daemon does.
struct Files(PathBuf);

impl LocalHost for Files {
    fn check_release(
        &self,
        ask: HostCheckRequest,
        origins: Vec<String>,
    ) -> BoxFuture<'_, HostCheck> {
        StubHost.check_release(ask, origins)
    }

    fn database_ready(&self) -> bool {
        true
    }

    fn save_keys(&self, keys: &Keys) -> Result<(), pki::Error> {
        Authority::save(&keys.authorities, &self.0)?;
        keys.credentials.save(&self.0)
    }
}

impl One {
    pub fn id(&self) -> MemberId {
        self.member_service.replica().me()
    }

    /// Starts a task that sends health samples until the member stops, as a host's driver does.
    pub fn tell(&mut self) {
        let (member_service, node) = (
            self.member_service.clone(),
            self.member_service.identity().node,
        );
        self.work.spawn(async move {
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
    pub async fn end(mut self) -> Host {
        let _ = self.stop.send(true);
        self.member_service.replica().member().shutdown().await;
        self.work.shutdown().await;
        self.host
    }
}

/// A cluster of running members. Methods that take `index` address a member by its position in
/// `members`.
pub struct Group {
    pub members: Vec<One>,
    pub cuts: Arc<Cuts>,
    /// The CA that the cluster was formed with.
    pub authority: Authority,
}

impl Group {
    /// Starts a cluster of `count` members. The first forms it, and the others join through a peer
    /// listener.
    pub async fn of(count: usize) -> Self {
        let authority = Authority::create(CLUSTER, wall_now()).unwrap();
        let mut group = Self {
            members: Vec::new(),
            cuts: Arc::default(),
            authority,
        };
        group.found().await;
        for number in 2..=count {
            group.join(number).await;
        }
        group
    }

    /// Starts the first member and forms the cluster.
    async fn found(&mut self) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let request = Request::create().unwrap();
        let host = ["127.0.0.1".to_owned()];
        let now = wall_now();
        let certificate_pem = self
            .authority
            .issue(&request.csr_pem, CLUSTER, 1, &host, now)
            .unwrap();
        let credentials = Credentials {
            authority_pem: self.authority.certificate_pem.clone(),
            certificate_pem,
            key_pem: request.key_pem,
        };
        let keys = Keys {
            credentials,
            authorities: vec![self.authority.clone()],
        };
        let one = self.start(Host::new(1, 1, &peer, &keys), listener).await;
        let replica = one.member_service.replica().clone();
        let seat = Seat {
            name: "node-1".to_owned(),
            peer_addr: peer.clone(),
            key: None,
        };
        replica.member().init(seat).await.unwrap();
        let founder = FormCluster {
            cluster: CLUSTER.to_owned(),
            node: "node-1".parse().unwrap(),
            member: MemberId(1),
            address: "http://127.0.0.1:1".to_owned(),
            api: String::new(),
            peer,
            zone: None,
            key: None,
            // `watched` means observe-only.
            watched: false,
            settings: Settings {
                url_allow: vec!["https://".to_owned()],
                ..Settings::default()
            },
            token: None,
            version: None,
        };
        let form = replica.member_request(Command::FormCluster(founder));
        eventually("the cluster is formed", async || {
            let _ = replica.submit(form.clone()).await;
            replica.state().head.cluster.is_some()
        })
        .await;
        self.members.push(one);
    }

    /// Adds the member `node-NUMBER`, as `serve --join` does.
    pub async fn join(&mut self, number: usize) -> MemberId {
        self.join_as(number, &format!("ticket {number}")).await
    }

    /// Like `join`, but derives the join token from `token_seed`. Reusing a node name requires a
    /// new token.
    pub async fn join_as(&mut self, number: usize, ticket: &str) -> MemberId {
        let secret = Digest::of(ticket.as_bytes());
        let token = Command::CreateToken(CreateToken {
            id: format!("join-{}", ticket.replace(' ', "-")),
            hash: Digest::of(secret.as_bytes()),
            grants: Permission::Join,
            ttl_ms: 60_000,
            key: None,
        });
        self.write_at(0, token).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let request = Request::create().unwrap();
        let ask = JoinRequest {
            owned_by: None,
            joiner: JoinCluster {
                token: Digest::of(secret.as_bytes()),
                nonce: Digest::of(format!("nonce of {ticket}").as_bytes()),
                node: format!("node-{number}").parse().unwrap(),
                address: format!("http://{peer}"),
                api: String::new(),
                peer: peer.clone(),
                zone: None,
                key: None,
                watched: false,
            },
            csr_pem: request.csr_pem.clone(),
            supports: None,
        };
        // Join through the last member, which forwards the request to the holder of the CA's key.
        let door = self.members.last().unwrap();
        let admitted = ask_in(&door.member_service.identity(), &ask).await;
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
        let host = Host::new(number, id.0, &peer, &keys);
        let one = self.start(host, listener).await;
        eventually("the joiner is a member", async || {
            one.member_service.consensus().leader.is_some()
        })
        .await;
        self.members.push(one);
        id
    }

    /// Restarts the member of a stopped host.
    pub async fn again(&mut self, host: Host) {
        let listener = TcpListener::bind(&host.peer).await.unwrap();
        let one = self.start(host, listener).await;
        self.members.push(one);
    }

    /// Starts a member on `host` without adding it to `members`.
    pub async fn start(&self, host: Host, listener: TcpListener) -> One {
        let (number, id, keys) = (host.number, host.id, host.keys());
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
        let slot: ServiceCell = Arc::new(OnceLock::new());
        let peer = listener.local_addr().unwrap().to_string();
        let peers = PeerSettings {
            listener,
            credentials: keys.credentials.clone(),
            handler: handler(slot.clone()),
            joining: Arc::new(|_| true),
            anonymous_join: true,
            advertised: None,
            addresses: BTreeMap::new(),
            faults: Some(self.cuts.clone()),
        };
        let settings = member::Settings {
            timing: TIMING,
            snapshots: RaftSnapshotPolicy::default(),
        };
        let member = Member::start(settings, store, machine, peers)
            .await
            .unwrap();
        let evidence = Arc::new(SampleStore::default());
        let clock = Arc::new(OffsetClock::new());
        let timeouts = Timeouts::default();
        let replica = Replica::new(member, published, evidence.clone(), clock.clone(), timeouts);
        let identity = Identity {
            cluster: CLUSTER.to_owned(),
            node: format!("node-{number}").parse().unwrap(),
            member: MemberId(id),
            ca_fingerprint: Digest::from_bytes(SECRET),
            peer,
            insecure_plaintext: false,
        };
        let beside = Arc::new(Files(host.dir.path().to_owned()));
        let member_service = MemberService::new(replica.clone(), identity, keys, beside);
        let member_service = Arc::new(member_service);
        assert!(slot.set(member_service.clone()).is_ok());
        let (stop, stopped) = watch::channel(false);
        let mut work = JoinSet::new();
        work.spawn(reconciler::run(replica.clone(), evidence, stopped.clone()));
        work.spawn(term::run_ticks(replica, stopped.clone()));
        work.spawn(member_service::maintain_membership(
            member_service.clone(),
            stopped,
        ));
        One {
            member_service,
            clock,
            stop,
            work,
            host,
        }
    }

    pub fn member_service(&self, at: usize) -> &MemberService {
        &self.members[at].member_service
    }

    /// Submits a client's write to the member at `index`.
    pub async fn write_at(&self, at: usize, command: Command) -> Result<Reply, WriteError> {
        self.member_service(at).submit(admin_call(command)).await
    }

    /// Waits until every member sees `count` voters and no membership change in progress.
    pub async fn all_vote(&self, count: usize) {
        for one in &self.members {
            eventually("all vote", async || {
                let seen = one.member_service.consensus();
                seen.voters.len() == count && !seen.changing
            })
            .await;
        }
    }

    /// Returns whether the member has applied the write that creates `token`.
    pub fn has(&self, at: usize, token: &str) -> bool {
        let replica = self.member_service(at).replica();
        replica.state().tokens.contains_key(token)
    }

    /// Returns the index of the leader, as the first member sees it.
    pub fn leader(&self) -> usize {
        let leader = self.members[0].member_service.consensus().leader.unwrap();
        let at = self.members.iter().position(|one| one.id() == leader);
        at.unwrap()
    }

    pub async fn end(self) {
        for one in self.members {
            one.end().await;
        }
    }
}

/// Sends a join request until it is accepted. A member that has just joined may not yet know who
/// holds the CA's key.
async fn ask_in(door: &Identity, ask: &JoinRequest) -> Admitted {
    let fingerprint = *door.ca_fingerprint.as_bytes();
    let end = Instant::now() + WAIT_TIMEOUT;
    loop {
        let request = http::Request::post(JOIN)
            .body(Bytes::from(wire::encode(ask).unwrap()))
            .unwrap();
        let answer = request_join(&door.peer, fingerprint, request, WAIT_TIMEOUT)
            .await
            .unwrap();
        match wire::decode(answer.body()).unwrap() {
            JoinResponse::Admitted(admitted) => return admitted,
            other => assert!(Instant::now() < end, "not admitted: {other:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates of these real listeners are valid from now on"
)]
pub fn wall_now() -> SystemTime {
    SystemTime::now()
}
