//! The daemon's lifecycle. It opens the stores and starts the Raft member, the listeners and the
//! host agent. It runs until a signal or a fatal error, and then shuts them down in reverse order.
//!
//! The database keeps running however the daemon stops.

use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aegis_updates_core::access::secret::JoinTicket;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::version::Supported;
use aegis_updates_core::state_machine::commands::{Command, FormCluster, MoveNode, RecoverCluster};
use aegis_updates_core::state_machine::state;
use aegis_updates_host::adapter::Adapter;
use aegis_updates_host::data::Data;
use aegis_updates_host::link::Link;
use aegis_updates_host::protection::preview::DataPreview;
use aegis_updates_host::readiness::{State, Switch};
use aegis_updates_host::trust::Keyring;
use aegis_updates_host::{executor, ledger_file, marker};
use aegis_updates_raft::application::Node as Seat;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, Peers, Timing};
use aegis_updates_raft::pki::{Authority, Credentials};
use aegis_updates_raft::platform::TcpListener;
use aegis_updates_raft::store::{HostClock, Presence, Store, SystemClock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::consensus::Consensus;
use super::data_directory::DataDirectory;
use super::error::{EXIT_STORAGE, Error};
use super::faces::{self, Listeners};
use super::form::{self, fingerprint};
use super::identity::Identity;
use super::{former, host, local_host, memory, sd_notify, stored_format, worker};
use crate::config::Config;
use crate::control::evidence::Evidence;
use crate::control::machine::{Machine, Published};
use crate::control::member_service::{self, Keys, MemberService};
use crate::control::own_host::OwnHost;
use crate::control::peers::server::{Slot, handler};
use crate::control::replica::{Replica, Timeouts};
use crate::control::{notifier, reconciler, releases, service, snapshots, term};

/// After a fatal store error, the process exits within this time even if shutdown hangs.
const FATAL_PATIENCE: Duration = Duration::from_secs(5);

/// The delay between attempts to commit a startup command. A single voter elects itself within a
/// few of these.
const FORM_AGAIN: Duration = Duration::from_millis(50);
/// How long in-flight requests have to finish during shutdown.
const ANSWERS_MAX: Duration = Duration::from_secs(3);
/// How often the release repository is polled by default, which bounds the time to notice a
/// revocation.
const LOOK_EVERY: Millis = Millis::seconds(300);

/// Startup options that are not part of the configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// Passed to `run-database`, which reads the same file.
    pub config_path: std::path::PathBuf,
    /// The join token to use if this host is not a member yet. Otherwise it is ignored.
    pub join: Option<JoinTicket>,
}

/// Runs the daemon until SIGTERM or SIGINT. It closes everything that it opened before returning.
pub async fn serve(config: Config, options: Options) -> Result<(), Error> {
    let places = DataDirectory::of(&config);
    stored_format::prepare(&config).map_err(Error::Format)?;
    places.create().map_err(Error::Files)?;
    let mut identity = identity(&config, &options).await?;
    match marker::claim(config.database.install().replaced(), &identity.cluster) {
        // Start anyway, so that the database does not stay down. A plan preview reports the
        // problem.
        Err(marker::Error::Io(error)) if error.is_not_writable() => {
            tracing::error!(%error, source = %error.source, "the install directory is not writable; releases cannot be installed");
        }
        claimed => drop(claimed.map_err(Error::Marker)?),
    }
    let adapter = host::adapter(&config).map_err(Error::Host)?;
    let ledger = ledger_file::LedgerFile::new(&places.ledger, &places.supervisor);
    let ledger_then = ledger.load(&config.node.name).map_err(Error::Ledger)?;
    let listeners = Listeners::bind(&config).await?;
    // Use the ledger's last readiness until the first probe, so that a daemon restart does not
    // affect the load balancer.
    let switch = if ledger_then.ready {
        Switch::new(State::Ready, "the node was ready before the daemon started")
    } else {
        Switch::new(
            State::Drained,
            "the node was drained before the daemon started",
        )
    };

    let (fatal, mut died) = fatal();
    let path = &options.config_path;
    let began = begin(&config, path, &places, &identity, &switch, fatal).await?;
    let (stop, stopped) = watch::channel(false);
    let (mut work, mut answering) = (JoinSet::new(), JoinSet::new());
    let ending = CancellationToken::new();
    run_control(&mut work, &config, &began, adapter.clone(), &stopped);
    faces::serve(
        &mut answering,
        listeners,
        began.member_service.clone(),
        &switch,
        &ending,
    )?;
    sd_notify::ready();

    let link: Arc<dyn Link> = Arc::new(OwnHost {
        member_service: began.member_service.clone(),
        node: config.node.name.clone(),
    });
    let hand = worker::Worker {
        config: &config,
        config_path: path,
        places: &places,
        adapter,
        link,
        switch,
        ledger,
        host: ledger_then,
    };
    let outcome = tokio::select! {
        reason = died.recv() => Err(Error::Fatal(reason.unwrap_or_default())),
        failed = hand.run(stopped.clone()) => failed,
        settled = settle(&config, &began.replica, &mut identity) => settled,
        () = signalled() => Ok(()),
    };
    // The order matters: stop accepting requests, stop making decisions, then give up leadership
    // and close the store.
    ending.cancel();
    let answered = async { while answering.join_next().await.is_some() {} };
    if timeout(ANSWERS_MAX, answered).await.is_err() {
        tracing::warn!("timed out waiting for in-flight requests during shutdown");
    }
    // Sending fails only if every task has already exited.
    let _ = stop.send(true);
    began.replica.member().shutdown().await;
    work.shutdown().await;
    outcome
}

/// Loads this host's identity. If it has none and a join token was given, joins the cluster first.
async fn identity(config: &Config, options: &Options) -> Result<Identity, Error> {
    let known =
        Identity::load(&config.node.data_dir, &config.node.name).map_err(Error::Identity)?;
    match (known, &options.join) {
        (Some(identity), _) => Ok(identity),
        (None, Some(ticket)) => form::join(config, ticket).await.map_err(Error::Form),
        (None, None) => Err(Error::NoCluster),
    }
}

/// The running Raft member and the services built on it.
struct Began {
    replica: Replica,
    evidence: Arc<Evidence>,
    member_service: Arc<MemberService>,
    /// Keeps the Raft thread alive.
    _consensus: Consensus,
}

async fn begin(
    config: &Config,
    config_path: &std::path::Path,
    places: &DataDirectory,
    identity: &Identity,
    switch: &Switch,
    fatal: Fatal,
) -> Result<Began, Error> {
    let credentials = Credentials::load(&places.tls)
        .map_err(Error::Credentials)?
        .ok_or(Error::NoCredentials)?;
    let keys = Keys {
        credentials: credentials.clone(),
        authorities: Authority::load(&places.tls).map_err(Error::Credentials)?,
    };
    let ca_fingerprint = fingerprint(&credentials.authority_pem).map_err(Error::Form)?;
    let slot: Slot = Arc::new(OnceLock::new());
    let (consensus, member, published) =
        start_member(config, places, identity, credentials, fatal, &slot).await?;
    let evidence = Arc::new(Evidence::default());
    let clock: Arc<dyn HostClock> = Arc::new(SystemClock::new().map_err(Error::Clock)?);
    let timeouts = Timeouts {
        write: config.timeouts.write.as_duration(),
        read: config.timeouts.read.as_duration(),
    };
    let replica = Replica::new(member, published, evidence.clone(), clock, timeouts);
    let who = aegis_updates_api::member::Identity {
        cluster: identity.cluster.clone(),
        node: config.node.name.clone(),
        member: identity.member,
        ca_fingerprint,
        peer: config.listen.members_address(),
        insecure_plaintext: config.tls.is_none() && !config.listen.api.ip().is_loopback(),
    };
    let host = local_host::Host {
        switch: switch.clone(),
        places: executor_places(config, places),
        addresses: MoveNode {
            node: config.node.name.clone(),
            address: config.database.told_address().to_owned(),
            api: config.listen.api_address(config.tls.is_some()),
            peer: config.listen.members_address(),
        },
        tls: places.tls.clone(),
        log: config.database.log.clone(),
        log_command: host::log_command(&config.database),
        data: host::adapter(config).ok().map(|adapter| {
            DataPreview::new(adapter, super::data_helper::helper(config, config_path))
        }),
        doctor: Arc::new(super::doctor::for_previews(
            config.clone(),
            config_path.to_owned(),
        )),
    };
    let member_service = MemberService::new(replica.clone(), who, keys, Arc::new(host));
    let member_service = Arc::new(member_service);
    // This cannot fail, because the cell is set only here.
    let _ = slot.set(member_service.clone());
    Ok(Began {
        replica,
        evidence,
        member_service,
        _consensus: consensus,
    })
}

async fn start_member(
    config: &Config,
    places: &DataDirectory,
    identity: &Identity,
    credentials: Credentials,
    fatal: Fatal,
    slot: &Slot,
) -> Result<(Consensus, Member, Arc<Published>), Error> {
    let owner = identity.store();
    let presence = if identity.established {
        Presence::MustExist
    } else {
        Presence::MayBeNew
    };
    let (machine, published) = Machine::new(fatal.clone());
    let known = published.clone();
    let joining = Arc::new(move |id| {
        let state = known.state();
        state.nodes.values().any(|node| node.member.0 == id)
    });
    let (heartbeat, min, max) = config.raft.timing();
    let settings = member::Settings {
        timing: Timing {
            heartbeat_ms: heartbeat.0,
            election_min_ms: min.0,
            election_max_ms: max.0,
        },
        images: image_policy(),
    };
    let (dir, address, handler) = (
        places.raft.clone(),
        config.listen.members,
        handler(slot.clone()),
    );
    let advertised = config.listen.members_address();
    let consensus = Consensus::start().map_err(Error::Consensus)?;
    // Open the store on the Raft thread too, so that the store's threads inherit its priority.
    let started = consensus.run(async move {
        let store = Store::open(&dir, owner, presence, fatal).map_err(Error::Store)?;
        let listener = TcpListener::bind(address).await;
        let peers = Peers {
            listener: listener.map_err(|source| Error::Listen { address, source })?,
            credentials,
            handler,
            joining,
            anonymous_join: true,
            advertised: Some(advertised),
            addresses: std::collections::BTreeMap::new(),
            faults: None,
        };
        let started = Member::start(settings, store, machine, peers).await;
        started.map_err(Error::Start)
    });
    let member = started.await.map_err(Error::Consensus)??;
    Ok((consensus, member, published))
}

fn image_policy() -> member::ImagePolicy {
    let policy = member::ImagePolicy::default();
    #[cfg(feature = "testing")]
    if let Some(entries) = aegis_updates_fail_point::image_every() {
        let keep = entries / 4;
        return member::ImagePolicy {
            entries,
            keep,
            ..policy
        };
    }
    policy
}

/// Spawns the background tasks. Those for the leader are idle on other members.
fn run_control(
    work: &mut JoinSet<()>,
    config: &Config,
    began: &Began,
    adapter: Arc<Adapter>,
    stopped: &watch::Receiver<bool>,
) {
    let (replica, evidence) = (&began.replica, &began.evidence);
    work.spawn(reconciler::run(
        replica.clone(),
        evidence.clone(),
        stopped.clone(),
    ));
    work.spawn(reconciler::probe_silent(
        replica.clone(),
        evidence.clone(),
        local_host::probe(adapter.clone()),
        stopped.clone(),
    ));
    let look_every = config.origins.look_every.unwrap_or(LOOK_EVERY);
    work.spawn(releases::watch(
        began.member_service.clone(),
        look_every.as_duration(),
        stopped.clone(),
    ));
    work.spawn(snapshots::approve(
        began.member_service.clone(),
        stopped.clone(),
    ));
    work.spawn(snapshots::back_up(
        began.member_service.clone(),
        adapter,
        stopped.clone(),
    ));
    work.spawn(notifier::run(
        began.member_service.clone(),
        config.notify.clone(),
        stopped.clone(),
    ));
    work.spawn(term::tick(replica.clone(), stopped.clone()));
    work.spawn(stored_format::record_when_finalized(
        config.clone(),
        replica.clone(),
    ));
    work.spawn(memory::settle());
    work.spawn(former::name_the_way_out(
        replica.member().participation(),
        service::Service::identity(&*began.member_service).node,
    ));
    work.spawn(member_service::keep(
        began.member_service.clone(),
        stopped.clone(),
    ));
}

/// Commits a pending `cluster init` or `cluster recover`, and records in `member.json` when this
/// member is part of the Raft group. Returns only on failure.
async fn settle(config: &Config, replica: &Replica, identity: &mut Identity) -> Result<(), Error> {
    let data_dir = &config.node.data_dir;
    if let Some(founder) = identity.founding.clone() {
        let seat = Seat {
            name: founder.node.to_string(),
            peer_addr: founder.peer.clone(),
            key: founder.key.map(|key| *key.as_bytes()),
        };
        // This fails harmlessly if Raft was initialized before a crash.
        if let Err(error) = replica.member().init(seat).await {
            tracing::debug!(%error, "skipped Raft initialization");
        }
        // Set here and not by `cluster init`: only the build that applies the entry knows which
        // versions it supports.
        let version = Some(Supported::OURS.newest);
        let form = Command::FormCluster(FormCluster { version, ..founder });
        until(replica, form, |state| state.head.cluster.is_some()).await;
        tracing::info!(cluster = identity.cluster, "created the cluster");
    }
    if identity.recovered {
        let incarnation = identity.incarnation;
        let recover = Command::RecoverCluster(RecoverCluster {
            node: identity.node.clone(),
            incarnation,
        });
        let cluster =
            |state: &state::State| state.head.cluster.as_ref().map(|known| known.incarnation);
        until(replica, recover, |state| {
            cluster(state) == Some(incarnation)
        })
        .await;
        tracing::warn!(
            "recovered the cluster with this member as its only voter; remove every other member with `aegis-updates cluster remove NODE`"
        );
        identity.recovered = false;
        identity.save(data_dir).map_err(Error::Identity)?;
    }
    let mut progress = replica.member().watch();
    while !replica.consensus().nodes.contains_key(&identity.member.0) {
        if progress.changed().await.is_err() {
            let never: std::convert::Infallible = pending().await;
            match never {}
        }
    }
    if identity.founding.is_some() || !identity.established {
        identity.founding = None;
        identity.established = true;
        identity.save(data_dir).map_err(Error::Identity)?;
    }
    pending().await
}

/// Proposes `command` until the state shows its effect. Attempts fail until the single voter has
/// elected itself.
async fn until(replica: &Replica, command: Command, is_so: impl Fn(&state::State) -> bool) {
    while !is_so(&replica.state()) {
        if let Err(lost) = replica.submit(replica.own(command.clone())).await {
            tracing::debug!(%lost, "failed to commit the startup command; retrying");
        }
        sleep(FORM_AGAIN).await;
    }
}

/// Creates the handler for fatal store errors. It reports the error on the returned channel, and
/// exits the process if the daemon has not shut down within `FATAL_EXIT_TIMEOUT`.
fn fatal() -> (Fatal, mpsc::UnboundedReceiver<String>) {
    let (tell, told) = mpsc::unbounded_channel();
    let fatal = Fatal::new(move |reason| {
        // The daemon may already be shutting down.
        let _ = tell.send(reason.to_owned());
        // Use a plain thread, because the runtime may be hung and the error can occur on any
        // thread.
        std::thread::spawn(|| {
            std::thread::park_timeout(FATAL_PATIENCE);
            std::process::exit(i32::from(EXIT_STORAGE));
        });
    });
    (fatal, told)
}

async fn signalled() {
    let (Ok(mut terminate), Ok(mut interrupt)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
    ) else {
        tracing::error!("failed to install signal handlers; use SIGKILL to stop this daemon");
        return pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!("shutting down; the database keeps running");
}

pub(super) fn executor_places(config: &Config, places: &DataDirectory) -> executor::Places {
    executor::Places {
        install: config.database.install(),
        artifacts: places.artifacts.clone(),
        backups: places.backups.clone(),
        data: config.database.data().map(Data::new),
        // An address without a port is rejected before the agent acts.
        port: host::port(config).unwrap_or_default(),
        reach: config.origins.clone(),
        keyring: Keyring::new(places.trust.clone(), &config.origins),
    }
}
