//! Assembles one daemon for a chaos round: the Raft member, the leader's loops and the host driver.
//! The `member` module decides how the daemon is run, frozen and killed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use aegis_updates_api::member::Identity;
use aegis_updates_host::{Driver, LedgerFile, ReadinessState, ReadinessSwitch};
use aegis_updates_host_os::BootClock;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_node::host_machine::Host;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, PeerSettings, RaftSnapshotPolicy};
use aegis_updates_raft::pki::{Authority, Credentials};
use aegis_updates_raft::store::{self, Presence, Store};
use aegis_updates_server::testing::{
    AgentLink, Keys, MemberService, PublishedState, Replica, SampleStore, ServiceCell,
    StateMachine, Timeouts, maintain_membership, peer_handler, probe_unreachable, run_approvals,
    run_reconciler, run_ticks,
};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::checked_machine::CheckedMachine;
use super::cluster::ChaosCluster;
use super::helpers::{CLUSTER, StubHost, TIMING, WAIT_TIMEOUT};
use super::model_effects::ModelEffects;
use super::platform;

/// The part of a member that survives while its daemon is dead: its identity, address, directory
/// and keys.
pub struct MemberHost {
    pub name: NodeName,
    pub id: MemberId,
    pub address: SocketAddr,
    pub api: Option<SocketAddr>,
    pub dir: TempDir,
    pub credentials: Credentials,
    /// The CA with its private key. Only the founder starts with it.
    pub authority: Option<Authority>,
}

/// Builds Raft snapshots often and keeps little log, so that a member needs a snapshot after a
/// short absence.
const SNAPSHOT_POLICY: RaftSnapshotPolicy = RaftSnapshotPolicy {
    entries: 40,
    log_bytes: u64::MAX,
    keep: 16,
};

/// The start of the fatal error for a stalled disk. A busy test machine can cause it, so it is not
/// a violation.
const DISK_STALL_ERROR: &str = "a Raft store operation has been blocked";
/// The start of the fatal error with which a restored leader gives up its leadership.
const OUTDATED_LEADER_ERROR: &str = "this member became the leader, but";
const REOPEN_DELAY: Duration = Duration::from_millis(20);

/// Starts the daemon's consensus and driver tasks on the current runtime. The database is a model.
pub async fn open(
    member_host: Arc<MemberHost>,
    world: Arc<ChaosCluster>,
    dying: Arc<AtomicBool>,
) -> (Arc<MemberService>, Arc<PublishedState>) {
    // Ignore a fatal error while the daemon is being killed (`dying`). Request a restart after a
    // disk stall, and report any other error as a violation.
    let (hook_cluster, hook_host) = (world.clone(), member_host.clone());
    let fatal = Fatal::new(move |reason| {
        if dying.load(Ordering::SeqCst) {
        } else if reason.starts_with(DISK_STALL_ERROR) {
            hook_cluster.coverage.count("disk_stood_still");
            hook_cluster
                .stalled
                .lock()
                .unwrap()
                .push(hook_host.name.clone());
        } else if hook_cluster.config.may_fork && reason.starts_with(OUTDATED_LEADER_ERROR) {
            hook_cluster.coverage.count("outdated_leader_exited");
            let mut exited = hook_cluster.stalled.lock().unwrap();
            exited.push(hook_host.name.clone());
        } else {
            let member_id = hook_host.id;
            hook_cluster
                .checker
                .report_violation(format!("member {member_id} failed: {reason}"));
        }
    });
    // Start the Raft member and build the service on top of it. The peer listener finds the service
    // through this cell once it is set.
    let service_cell: ServiceCell = Arc::new(OnceLock::new());
    let (member, published) = start_member(&member_host, &world, fatal, &service_cell).await;
    let samples = Arc::new(SampleStore::default());
    let clock = Arc::new(platform::clock(member_host.id));
    let replica = Replica::new(
        member,
        published.clone(),
        samples.clone(),
        clock,
        Timeouts::default(),
    );
    let identity = Identity {
        cluster: CLUSTER.to_owned(),
        node: member_host.name.clone(),
        member: member_host.id,
        ca_fingerprint: Digest::of(b"fingerprint"),
        peer: member_host.address.to_string(),
        insecure_plaintext: false,
    };
    let keys = Keys {
        credentials: member_host.credentials.clone(),
        authorities: member_host.authority.clone().into_iter().collect(),
    };
    let member_service = MemberService::new(replica.clone(), identity, keys, Arc::new(StubHost));
    let member_service = Arc::new(member_service);
    assert!(service_cell.set(member_service.clone()).is_ok());
    #[cfg(not(feature = "replay"))]
    if let Some(address) = member_host.api {
        super::http_api::start(address, member_service.clone(), world.clone()).await;
    }
    // These tasks run until the runtime shuts down.
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(run_reconciler(
        replica.clone(),
        samples.clone(),
        stopped.clone(),
    ));
    tokio::spawn(probe_unreachable(
        replica.clone(),
        samples,
        world.probe(),
        stopped.clone(),
    ));
    tokio::spawn(run_ticks(replica, stopped.clone()));
    tokio::spawn(maintain_membership(member_service.clone(), stopped.clone()));
    // Restore rounds need state snapshots to prune the journal.
    if world.config.may_fork || world.config.serves_api {
        tokio::spawn(run_approvals(member_service.clone(), stopped.clone()));
    }
    let driver = driver(&member_host, &world, member_service.clone());
    tokio::spawn(async move {
        let result = driver.run(stopped).await;
        drop(stop);
        result.expect("the ledger can be written");
    });
    (member_service, published)
}

/// Opens the store and starts the Raft member, with the checked state machine and the faulty
/// network.
async fn start_member(
    member_host: &MemberHost,
    world: &ChaosCluster,
    fatal: Fatal,
    service_cell: &ServiceCell,
) -> (Member, Arc<PublishedState>) {
    let owner = store::Identity {
        cluster: CLUSTER.to_owned(),
        member: member_host.id.0,
        incarnation: 1,
    };
    let store = open_store(member_host, owner, &fatal).await;
    let listener = platform::listen(member_host.address).await;
    let (machine, published) = StateMachine::new(fatal);
    let checked_machine = CheckedMachine {
        inner: machine,
        published: published.clone(),
        me: member_host.id,
        checker: world.checker.clone(),
        restored: false,
    };
    let peers = PeerSettings {
        listener,
        credentials: member_host.credentials.clone(),
        handler: peer_handler(service_cell.clone()),
        join_filter: Arc::new(|_| true),
        anonymous_join: true,
        advertised: None,
        addresses: BTreeMap::new(),
        faults: Some(world.network.clone()),
    };
    let settings = member::RaftSettings {
        timing: TIMING,
        snapshots: SNAPSHOT_POLICY,
    };
    let member = Member::start(settings, store, checked_machine, peers)
        .await
        .unwrap();
    (member, published)
}

/// Builds the host driver from the saved ledger, and connects it to the model host.
fn driver(
    member_host: &MemberHost,
    cluster: &ChaosCluster,
    member_service: Arc<MemberService>,
) -> Driver {
    let (ledger_dir, supervisor_dir) = (
        member_host.dir.path().join("ledger"),
        member_host.dir.path().join("supervisor"),
    );
    for dir in [&ledger_dir, &supervisor_dir] {
        std::fs::create_dir_all(dir).unwrap();
    }
    let file = LedgerFile::new(&ledger_dir, &supervisor_dir);
    let ledger = file.load(&member_host.name).unwrap();
    // The switch is the readiness that a load balancer would see. It starts as the ledger recorded
    // it.
    let switch = if ledger.rotation.ready {
        ReadinessSwitch::new(ReadinessState::Ready, "as before this daemon started")
    } else {
        ReadinessSwitch::new(ReadinessState::Drained, "the node is being updated")
    };
    cluster
        .fleet
        .with(|hosts| hosts.attach(&member_host.name, switch.clone()));
    let model_effects = ModelEffects {
        name: member_host.name.clone(),
        fleet: cluster.fleet.clone(),
        file,
        random: Mutex::new(cluster.random()),
        action_count: AtomicU64::new(0),
    };
    Driver {
        host: Host::new(ledger),
        effects: Arc::new(model_effects),
        link: Arc::new(AgentLink {
            member_service,
            node: member_host.name.clone(),
        }),
        readiness: switch,
        clock: BootClock::read().unwrap(),
    }
}

/// Opens the store, retrying until the previous daemon has released it.
async fn open_store(member_host: &MemberHost, owner: store::Identity, fatal: &Fatal) -> Store {
    let dir = member_host.dir.path().join("raft");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let (owner, fatal, clock) = (
            owner.clone(),
            fatal.clone(),
            platform::clock(member_host.id),
        );
        match Store::open_with_clock(&dir, owner, Presence::MayBeNew, fatal, clock) {
            Ok(store) => return store,
            Err(error) => assert!(
                Instant::now() < deadline,
                "the store is still in use: {error}"
            ),
        }
        sleep(REOPEN_DELAY).await;
    }
}
