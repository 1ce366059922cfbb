//! Assembles one daemon for a chaos round: the Raft member, the leader's loops and the host driver.
//! The `member` module decides how the daemon is run, frozen and killed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use aegis_updates_api::member::Identity;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::host_machine::Host;
use aegis_updates_host::boot::Boot;
use aegis_updates_host::driver::Driver;
use aegis_updates_host::ledger_file::LedgerFile;
use aegis_updates_host::readiness::{State, Switch};
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, ImagePolicy, Member, Peers};
use aegis_updates_raft::pki::{Authority, Credentials};
use aegis_updates_raft::store::{self, Presence, Store};
use aegis_updates_server::control::evidence::Evidence;
use aegis_updates_server::control::machine::{Machine, Published};
use aegis_updates_server::control::member_service::{Keys, MemberService};
use aegis_updates_server::control::own_host::OwnHost;
use aegis_updates_server::control::peers::server::{Slot, handler};
use aegis_updates_server::control::replica::{Replica, Timeouts};
use aegis_updates_server::control::{member_service, reconciler, term};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::acts::ModelEffects;
use super::platform;
use super::watched::Watched;
use super::world::World;
use crate::support::{CLUSTER, LATE, NoHost, TIMING};

/// The part of a member that survives while its daemon is dead: its identity, address, directory
/// and keys.
pub struct Place {
    pub name: NodeName,
    pub id: MemberId,
    pub address: SocketAddr,
    pub dir: TempDir,
    pub credentials: Credentials,
    pub authority: Option<Authority>,
}

/// Builds Raft snapshots often and keeps little log, so that a member needs a snapshot after a
/// short absence.
const IMAGES: ImagePolicy = ImagePolicy {
    entries: 40,
    log_bytes: u64::MAX,
    keep: 16,
};

/// The start of the fatal error for a stalled disk. A busy test machine can cause it, so it is not
/// a violation.
const STOOD_STILL: &str = "a Raft store operation has been blocked";
const FREE_AGAIN: Duration = Duration::from_millis(20);

/// Starts the daemon's consensus and agent tasks on the current runtime. The database is a model.
/// Fatal errors are ignored once `dying` is set.
pub async fn open(
    place: Arc<Place>,
    world: Arc<World>,
    dying: Arc<AtomicBool>,
) -> (Arc<MemberService>, Arc<Published>) {
    let (around, here) = (world.clone(), place.clone());
    let fatal = Fatal::new(move |reason| {
        if dying.load(Ordering::SeqCst) {
        } else if reason.starts_with(STOOD_STILL) {
            around.met.count("disk_stood_still");
            around.fallen.lock().unwrap().push(here.name.clone());
        } else {
            let who = here.id;
            around.watch.wrong(format!("member {who} failed: {reason}"));
        }
    });
    let slot: Slot = Arc::new(OnceLock::new());
    let (member, published) = start_member(&place, &world, fatal, &slot).await;
    let evidence = Arc::new(Evidence::default());
    let clock = Arc::new(platform::clock(place.id));
    let replica = Replica::new(
        member,
        published.clone(),
        evidence.clone(),
        clock,
        Timeouts::default(),
    );
    let identity = Identity {
        cluster: CLUSTER.to_owned(),
        node: place.name.clone(),
        member: place.id,
        ca_fingerprint: Digest::of(b"fingerprint"),
        peer: place.address.to_string(),
        insecure_plaintext: false,
    };
    let keys = Keys {
        credentials: place.credentials.clone(),
        authorities: place.authority.clone().into_iter().collect(),
    };
    let member_service = MemberService::new(replica.clone(), identity, keys, Arc::new(NoHost));
    let member_service = Arc::new(member_service);
    assert!(slot.set(member_service.clone()).is_ok());
    // These tasks run until the runtime shuts down.
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(reconciler::run(
        replica.clone(),
        evidence.clone(),
        stopped.clone(),
    ));
    tokio::spawn(reconciler::probe_silent(
        replica.clone(),
        evidence,
        world.probe(),
        stopped.clone(),
    ));
    tokio::spawn(term::tick(replica, stopped.clone()));
    tokio::spawn(member_service::keep(
        member_service.clone(),
        stopped.clone(),
    ));
    let driver = driver(&place, &world, member_service.clone());
    tokio::spawn(async move {
        let ended = driver.run(stopped).await;
        drop(stop);
        ended.expect("the ledger can be written");
    });
    (member_service, published)
}

async fn start_member(
    place: &Place,
    world: &World,
    fatal: Fatal,
    slot: &Slot,
) -> (Member, Arc<Published>) {
    let owner = store::Identity {
        cluster: CLUSTER.to_owned(),
        member: place.id.0,
        incarnation: 1,
    };
    let store = open_store(place, owner, &fatal).await;
    let listener = platform::listen(place.address).await;
    let (machine, published) = Machine::new(fatal);
    let watched = Watched {
        inner: machine,
        published: published.clone(),
        me: place.id,
        watch: world.watch.clone(),
        restored: false,
    };
    let peers = Peers {
        listener,
        credentials: place.credentials.clone(),
        handler: handler(slot.clone()),
        joining: Arc::new(|_| true),
        anonymous_join: true,
        advertised: None,
        addresses: BTreeMap::new(),
        faults: Some(world.weather.clone()),
    };
    let settings = member::Settings {
        timing: TIMING,
        images: IMAGES,
    };
    let member = Member::start(settings, store, watched, peers)
        .await
        .unwrap();
    (member, published)
}

fn driver(place: &Place, world: &World, member_service: Arc<MemberService>) -> Driver {
    let (ledgers, supervisor) = (
        place.dir.path().join("ledger"),
        place.dir.path().join("supervisor"),
    );
    for dir in [&ledgers, &supervisor] {
        std::fs::create_dir_all(dir).unwrap();
    }
    let file = LedgerFile::new(&ledgers, &supervisor);
    let ledger = file.load(&place.name).unwrap();
    let switch = if ledger.ready {
        Switch::new(State::Ready, "as before this daemon started")
    } else {
        Switch::new(State::Drained, "the node is being updated")
    };
    world
        .fleet
        .with(|hosts| hosts.attach(&place.name, switch.clone()));
    let hands = ModelEffects {
        name: place.name.clone(),
        fleet: world.fleet.clone(),
        file,
        random: Mutex::new(world.random()),
        acts: AtomicU64::new(0),
    };
    Driver {
        host: Host::new(ledger),
        effects: Arc::new(hands),
        link: Arc::new(OwnHost {
            member_service,
            node: place.name.clone(),
        }),
        switch,
        boot: Boot::read().unwrap(),
    }
}

/// Opens the store, retrying until the previous daemon has released it.
async fn open_store(place: &Place, owner: store::Identity, fatal: &Fatal) -> Store {
    let dir = place.dir.path().join("raft");
    let end = Instant::now() + LATE;
    loop {
        let (owner, fatal, clock) = (owner.clone(), fatal.clone(), platform::clock(place.id));
        match Store::open_with_clock(&dir, owner, Presence::MayBeNew, fatal, clock) {
            Ok(store) => return store,
            Err(error) => assert!(Instant::now() < end, "still in use: {error}"),
        }
        sleep(FREE_AGAIN).await;
    }
}
