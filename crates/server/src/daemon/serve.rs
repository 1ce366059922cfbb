//! The daemon's lifecycle. It opens the stores and starts the Raft member, the listeners and the
//! host agent, which manages the local database. It also commits a pending `cluster init` or
//! `cluster recover`. It runs until a signal or a fatal error, and then shuts down.
//!
//! The database keeps running however the daemon stops.

use std::future::pending;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, RecoverCluster, UpdateAddresses};
use aegis_updates_cluster::state_machine::state;
use aegis_updates_host::{
    Catalog, ClusterLink, DataPreview, Executor, HostPaths, LedgerFile, ReadinessState,
    ReadinessSwitch,
};
use aegis_updates_host_database::Adapter;
use aegis_updates_host_os::{run_blocking, start_lock};
use aegis_updates_host_release::{Inspector, Keyring, replace_with_copy};
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_raft::application::Node as RaftNode;
use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{self, Member, PeerSettings, Timing};
use aegis_updates_raft::pki::{Authority, Credentials};
use aegis_updates_raft::platform::TcpListener;
use aegis_updates_raft::store::{HostClock, Presence, Store, SystemClock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::bootstrap::fingerprint;
use super::data_directory::DataDirectory;
use super::error::{EXIT_STORAGE, Error};
use super::identity::Identity;
use super::listeners::Listeners;
use super::raft_runtime::RaftRuntime;
use super::{
    bootstrap, clone_check, host, listeners, local_host, memory, ownership, rejoin, rotation_guard,
    sd_notify, stored_format, worker,
};
use crate::config::Config;
use crate::control::agent_link::AgentLink;
use crate::control::evidence::SampleStore;
use crate::control::machine::{PublishedState, StateMachine};
use crate::control::member_service::{self, Keys, MemberService};
use crate::control::peers::server::{ServiceCell, handler};
use crate::control::replica::{Replica, Timeouts};
use crate::control::service::StatusService as _;
use crate::control::{notifier, reconciler, releases, snapshots, term};

/// After a fatal store error, the process exits within this time even if shutdown hangs.
const FATAL_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between attempts to commit a startup command. A single voter elects itself within a
/// few of these.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long in-flight requests have to finish during shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Startup options that are not part of the configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// Passed to the database supervisor (`run-database`), which reads the same file.
    pub config_path: std::path::PathBuf,
    /// The join token to use if this host is not a member yet. Otherwise it is ignored.
    pub join: Option<JoinTicket>,
}

fn has_drain_hooks(config: &Config) -> bool {
    !config.hooks.after_drain.is_empty() || !config.hooks.after_undrain.is_empty()
}

/// Runs the daemon until SIGTERM or SIGINT. It closes everything that it opened before returning.
pub async fn serve(config: Config, options: Options) -> Result<(), Error> {
    let dirs = DataDirectory::of(&config);
    stored_format::prepare(&config)
        .map_err(|error| super::damage::explain(&config, Error::Format(error)))?;
    dirs.check_first_use().map_err(Error::Files)?;
    dirs.create().map_err(Error::Files)?;
    super::damage::check_before_start(&config)?;
    let mut identity = identity(&config, &options).await?;
    clone_check::check(&config, &identity).await?;
    replace_with_copy(&config.database.install()).map_err(Error::Files)?;
    let is_claimed = ownership::claim(&config, &identity.cluster).map_err(Error::Marker)?;
    let adapter = host::adapter(&config).map_err(Error::Host)?;
    // The ledger is the host agent's durable record of its progress.
    let ledger = LedgerFile::new(&dirs.ledger, &dirs.supervisor);
    let initial_ledger = ledger.load(&config.node.name).map_err(Error::Ledger)?;
    super::certificates::renew_if_expired(&config, &identity);
    let listeners = Listeners::bind(&config).await?;
    // Use the ledger's last readiness until the first probe, so that a daemon restart does not
    // affect the load balancer.
    let readiness_switch = if initial_ledger.rotation.ready {
        ReadinessSwitch::new(
            ReadinessState::Ready,
            "the node was ready before the daemon started",
        )
    } else {
        ReadinessSwitch::new(
            ReadinessState::Drained,
            "the node was drained before the daemon started",
        )
    };

    if has_drain_hooks(&config) {
        readiness_switch.record_drain_hooks();
    }
    let has_rebooted = rotation_guard::hold_after_boot(&readiness_switch, &dirs.data_dir);

    // Start Raft, the background tasks and the listeners.
    let (fatal, mut fatal_errors) = fatal();
    let path = &options.config_path;
    let control = start_control_plane(
        &config,
        path,
        &dirs,
        &identity,
        &readiness_switch,
        &adapter,
        fatal,
    )
    .await;
    let control = control.map_err(|error| super::damage::explain(&config, error))?;
    let (stop_sender, stop_receiver) = watch::channel(false);
    let (mut background_tasks, mut servers) = (JoinSet::new(), JoinSet::new());
    let shutdown = CancellationToken::new();
    spawn_background_tasks(
        &mut background_tasks,
        &config,
        path,
        &control,
        adapter.clone(),
        &stop_receiver,
    );
    background_tasks.spawn(rotation_guard::run(
        control.replica.clone(),
        config.node.name.clone(),
        readiness_switch.clone(),
        has_rebooted,
    ));
    background_tasks
        .spawn(readiness_switch.remember_balancers(dirs.data_dir.join("balancers.json")));
    let disk_monitor = super::disk_monitor::run(control.replica.clone(), dirs.clone());
    background_tasks.spawn(disk_monitor);
    clone_check::record_address(&config);
    background_tasks.spawn(super::reload::warn_of_unapplied_keys(path.clone()));
    if !is_claimed {
        let (config, cluster) = (config.clone(), identity.cluster.clone());
        background_tasks
            .spawn(async move { ownership::claim_when_possible(&config, &cluster).await });
    }
    listeners::serve(
        &mut servers,
        listeners,
        control.member_service.clone(),
        &readiness_switch,
        &shutdown,
    )?;
    sd_notify::ready();

    // Run the host agent until a signal or a failure.
    let link: Arc<dyn ClusterLink> = Arc::new(AgentLink {
        member_service: control.member_service.clone(),
        node: config.node.name.clone(),
    });
    let standby = std::sync::OnceLock::new();
    let agent = worker::Worker {
        config: &config,
        config_path: path,
        dirs: &dirs,
        adapter,
        link,
        readiness: readiness_switch,
        ledger: ledger.clone(),
        initial_ledger,
        standby: &standby,
        executor: &control.executor,
    };
    let outcome = tokio::select! {
        reason = fatal_errors.recv() => Err(Error::Fatal(reason.unwrap_or_default())),
        agent_result = agent.run(stop_receiver.clone()) => agent_result,
        result = complete_bootstrap(&config, &control.replica, &mut identity) => result,
        () = shutdown_signal() => Ok(()),
    };
    if let Some(standby) = standby.get()
        && !matches!(
            timeout(SHUTDOWN_TIMEOUT, standby.finish_before_exit()).await,
            Ok(Ok(()))
        )
    {
        tracing::warn!(
            "cannot record the end of the plan, so a reboot may be reported as a possible loss"
        );
    }
    if outcome.is_err() {
        super::disk_monitor::report_before_exit(&control.replica, &dirs).await;
    }
    // The order matters: stop accepting requests, stop making decisions, then give up leadership
    // and close the store.
    shutdown.cancel();
    let servers_stopped = async { while servers.join_next().await.is_some() {} };
    if timeout(SHUTDOWN_TIMEOUT, servers_stopped).await.is_err() {
        tracing::warn!("timed out waiting for in-flight requests during shutdown");
    }
    release_start_lock(&config, ledger).await;
    // Sending fails only if every task has already exited.
    let _ = stop_sender.send(true);
    control.replica.member().shutdown().await;
    background_tasks.shutdown().await;
    outcome
}

/// Lets the process manager restart a failed database whose rollback awaits its next exit. Without a
/// daemon, the lock would keep that database down.
async fn release_start_lock(config: &Config, ledger: LedgerFile) {
    let node = config.node.name.clone();
    let install = config.database.install();
    let release = move || -> anyhow::Result<()> {
        if ledger.load(&node)?.locks_only_for_exit() {
            start_lock::unlock(&install)?;
        }
        Ok(())
    };
    if let Err(error) = run_blocking(release).await {
        tracing::warn!(%error, "failed to release the start lock, so the database may be unable to restart");
    }
}

/// Loads this host's identity. If it has none and a join token was given, joins the cluster first.
async fn identity(config: &Config, options: &Options) -> Result<Identity, Error> {
    let loaded =
        Identity::load(&config.node.data_dir, &config.node.name).map_err(Error::Identity)?;
    match (loaded, &options.join) {
        (Some(identity), _) => Ok(identity),
        (None, Some(ticket)) => {
            super::join_checks::wait_for(&super::join_checks::addresses(config)).await?;
            bootstrap::join(config, ticket).await.map_err(Error::Form)
        }
        (None, None) => Err(Error::NoCluster),
    }
}

/// The running Raft member and the services built on it.
struct ControlPlane {
    replica: Replica,
    /// The latest health samples from the hosts.
    samples: Arc<SampleStore>,
    member_service: Arc<MemberService>,
    /// See `DaemonHost::executor`.
    executor: Arc<OnceLock<Weak<Executor>>>,
    /// Keeps the Raft thread alive.
    _raft_runtime: RaftRuntime,
}

/// Starts the Raft member and builds the services on top of it.
async fn start_control_plane(
    config: &Config,
    config_path: &std::path::Path,
    dirs: &DataDirectory,
    identity: &Identity,
    readiness_switch: &ReadinessSwitch,
    adapter: &Arc<Adapter>,
    fatal: Fatal,
) -> Result<ControlPlane, Error> {
    let credentials = Credentials::load(&dirs.tls)
        .map_err(Error::Credentials)?
        .ok_or(Error::NoCredentials)?;
    let keys = Keys {
        credentials: credentials.clone(),
        authorities: Authority::load(&dirs.tls).map_err(Error::Credentials)?,
    };
    let ca_fingerprint = fingerprint(&credentials.authority_pem).map_err(Error::Form)?;
    // The handler for peer requests needs the member service, which needs the running member. The
    // cell breaks that cycle and is filled in below.
    let service_cell: ServiceCell = Arc::new(OnceLock::new());
    let (raft_runtime, member, published) =
        start_member(config, dirs, identity, credentials, fatal, &service_cell).await?;
    let sample_store = Arc::new(SampleStore::default());
    let clock: Arc<dyn HostClock> = Arc::new(SystemClock::new().map_err(Error::Clock)?);
    let timeouts = Timeouts {
        write: config.timeouts.write.as_duration(),
        read: config.timeouts.read.as_duration(),
    };
    let replica = Replica::new(member, published, sample_store.clone(), clock, timeouts);
    let member_identity = aegis_updates_api::member::Identity {
        cluster: identity.cluster.clone(),
        node: config.node.name.clone(),
        member: identity.member,
        ca_fingerprint,
        peer: config.listen.members_address(),
        insecure_plaintext: config.tls.is_none() && !config.listen.api.ip().is_loopback(),
    };
    let executor = Arc::new(OnceLock::new());
    let host = local_host::DaemonHost {
        executor: executor.clone(),
        readiness: readiness_switch.clone(),
        paths: executor_paths(config, dirs),
        addresses: UpdateAddresses {
            node: config.node.name.clone(),
            address: config.database.told_address().to_owned(),
            api: config.listen.api_address(config.tls.is_some()),
            peer: config.listen.members_address(),
        },
        tls: dirs.tls.clone(),
        process_manager: {
            let (config, path) = (config.clone(), config_path.to_owned());
            Arc::new(move || host::process_manager(&config, &path))
        },
        neighbors: super::neighbors::of(config, config_path),
        clients_wait: config.database.clients_wait.unwrap_or(true),
        carries_secrets: config.database.carry_secrets.unwrap_or(true),
        has_drain_hooks: has_drain_hooks(config),
        database: host::database_endpoint(&config.database.address)
            .unwrap_or_default()
            .to_owned(),
        data_preview: Some(DataPreview::new(
            adapter.clone(),
            super::data_helper::helper(config, config_path),
        )),
        catalog: Some(Catalog {
            adapter: adapter.clone(),
            helper: super::data_helper::helper(config, config_path),
            data_dir: config.database.data(),
        }),
        inspector: Arc::new(Inspector::new(
            dirs.artifacts.clone(),
            config.database.install().program().to_owned(),
        )),
        run_checks: Arc::new(super::doctor::configured_checks(config_path.to_owned())),
        doctor: Arc::new(super::doctor::preview_checks(
            config.clone(),
            config_path.to_owned(),
        )),
    };
    let member_service = MemberService::new(replica.clone(), member_identity, keys, Arc::new(host));
    let member_service = Arc::new(member_service);
    // This cannot fail, because the cell is set only here.
    let _ = service_cell.set(member_service.clone());
    Ok(ControlPlane {
        replica,
        samples: sample_store,
        member_service,
        executor,
        _raft_runtime: raft_runtime,
    })
}

/// Opens the Raft store and starts the member on its dedicated thread.
async fn start_member(
    config: &Config,
    dirs: &DataDirectory,
    identity: &Identity,
    credentials: Credentials,
    fatal: Fatal,
    service_cell: &ServiceCell,
) -> Result<(RaftRuntime, Member, Arc<PublishedState>), Error> {
    let store_identity = identity.store();
    let presence = if identity.established {
        Presence::MustExist
    } else {
        Presence::MayBeNew
    };
    let (machine, published) = StateMachine::new(fatal.clone());
    let published_state = published.clone();
    // Tells Raft whether a member ID belongs to a node that the cluster has admitted.
    let is_admitted = Arc::new(move |id| {
        let state = published_state.state();
        state.nodes.values().any(|node| node.member.0 == id)
    });
    let (heartbeat, min, max) = config.raft.timing();
    let settings = member::RaftSettings {
        timing: Timing {
            heartbeat_ms: heartbeat.0,
            election_min_ms: min.0,
            election_max_ms: max.0,
        },
        snapshots: raft_snapshot_policy(),
    };
    let (dir, address, handler) = (
        dirs.raft.clone(),
        config.listen.members,
        handler(service_cell.clone()),
    );
    let advertised = config.listen.members_address();
    let raft_runtime = RaftRuntime::start().map_err(Error::Consensus)?;
    // Open the store on the Raft thread too, so that the store's threads inherit its priority.
    let started = raft_runtime.run(async move {
        let store = Store::open(&dir, store_identity, presence, fatal).map_err(Error::Store)?;
        let listener = TcpListener::bind(address).await;
        let peers = PeerSettings {
            listener: listener.map_err(|source| Error::Listen { address, source })?,
            credentials,
            handler,
            join_filter: is_admitted,
            anonymous_join: true,
            advertised: Some(advertised),
            addresses: std::collections::BTreeMap::new(),
            faults: None,
        };
        let started = Member::start(settings, store, machine, peers).await;
        started.map_err(Error::Start)
    });
    let member = started.await.map_err(Error::Consensus)??;
    Ok((raft_runtime, member, published))
}

/// Returns the default Raft snapshot policy. Test builds can request more frequent snapshots.
fn raft_snapshot_policy() -> member::RaftSnapshotPolicy {
    let policy = member::RaftSnapshotPolicy::default();
    #[cfg(feature = "testing")]
    if let Some(entries) = aegis_updates_fail_point::raft_snapshot_every() {
        let keep = entries / 4;
        return member::RaftSnapshotPolicy {
            entries,
            keep,
            ..policy
        };
    }
    policy
}

/// Spawns the background tasks. Those for the leader are idle on other members.
fn spawn_background_tasks(
    background_tasks: &mut JoinSet<()>,
    config: &Config,
    config_path: &std::path::Path,
    control: &ControlPlane,
    adapter: Arc<Adapter>,
    stop_receiver: &watch::Receiver<bool>,
) {
    let (replica, sample_store) = (&control.replica, &control.samples);
    background_tasks.spawn(reconciler::run(
        replica.clone(),
        sample_store.clone(),
        stop_receiver.clone(),
    ));
    background_tasks.spawn(reconciler::probe_unreachable(
        replica.clone(),
        sample_store.clone(),
        local_host::probe(adapter.clone()),
        stop_receiver.clone(),
    ));
    background_tasks.spawn(releases::watch(
        control.member_service.clone(),
        config.origins.look_every,
        stop_receiver.clone(),
    ));
    background_tasks.spawn(snapshots::run_approvals(
        control.member_service.clone(),
        stop_receiver.clone(),
    ));
    background_tasks.spawn(snapshots::run_backups(
        control.member_service.clone(),
        adapter,
        stop_receiver.clone(),
    ));
    background_tasks.spawn(notifier::run(
        control.member_service.clone(),
        config.notify.clone(),
        config.origins.clone(),
        stop_receiver.clone(),
    ));
    background_tasks.spawn(term::run_ticks(replica.clone(), stop_receiver.clone()));
    background_tasks.spawn(memory::trim_after_startup());
    background_tasks.spawn(rejoin::log_rejoin_instructions(
        replica.member().participation(),
        control.member_service.identity().node,
        super::systemd_unit::config_flag(config_path),
    ));
    background_tasks.spawn(member_service::maintain_membership(
        control.member_service.clone(),
        stop_receiver.clone(),
    ));
}

/// Commits a pending `cluster init` or `cluster recover`, and records in `member.json` when this
/// member is part of the Raft group. Returns only on failure.
async fn complete_bootstrap(
    config: &Config,
    replica: &Replica,
    identity: &mut Identity,
) -> Result<(), Error> {
    let data_dir = &config.node.data_dir;
    if let Some(form_command) = identity.founding.clone() {
        let raft_node = RaftNode {
            name: form_command.node.to_string(),
            peer_addr: form_command.peer.clone(),
            key: form_command.key.map(|key| *key.as_bytes()),
        };
        // This fails harmlessly if Raft was initialized before a crash.
        if let Err(error) = replica.member().init(raft_node).await {
            tracing::debug!(%error, "skipped Raft initialization");
        }
        let form = Command::FormCluster(form_command);
        propose_until(replica, form, |state| state.head.cluster.is_some()).await;
        tracing::info!(cluster = identity.cluster, "created the cluster");
    }
    if identity.recovered {
        let incarnation = identity.incarnation;
        let recover = Command::RecoverCluster(RecoverCluster {
            node: identity.node.clone(),
            incarnation,
        });
        let cluster = |state: &state::State| {
            state
                .head
                .cluster
                .as_ref()
                .map(|cluster_meta| cluster_meta.incarnation)
        };
        propose_until(replica, recover, |state| {
            cluster(state) == Some(incarnation)
        })
        .await;
        tracing::warn!(
            "recovered the cluster with this member as its only voter; remove every other member with `aegis-updates cluster remove NODE`"
        );
        identity.recovered = false;
        identity.save(data_dir).map_err(Error::Identity)?;
    }
    // Wait until this member is in the Raft membership. If Raft shuts down first, never return.
    let mut progress = replica.member().watch();
    while !replica.consensus().nodes.contains_key(&identity.member.0) {
        if progress.changed().await.is_err() {
            return pending().await;
        }
    }
    if identity.founding.is_some() || !identity.established {
        identity.founding = None;
        identity.established = true;
        identity.save(data_dir).map_err(Error::Identity)?;
    }
    // The caller selects on this future, so returning would stop the daemon.
    pending().await
}

/// Proposes `command` until the state shows its effect. Attempts fail until the single voter has
/// elected itself.
async fn propose_until(
    replica: &Replica,
    command: Command,
    is_done: impl Fn(&state::State) -> bool,
) {
    while !is_done(&replica.state()) {
        if let Err(error) = replica
            .submit(replica.member_request(command.clone()))
            .await
        {
            tracing::debug!(%error, "failed to commit the startup command; retrying");
        }
        sleep(STARTUP_RETRY_DELAY).await;
    }
}

/// Creates the handler for fatal store errors. It reports the error on the returned channel, and
/// exits the process if the daemon has not shut down within `FATAL_EXIT_TIMEOUT`.
fn fatal() -> (Fatal, mpsc::UnboundedReceiver<String>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let fatal = Fatal::new(move |reason| {
        // The daemon may already be shutting down.
        let _ = sender.send(reason.to_owned());
        // Use a plain thread, because the runtime may be hung and the error can occur on any
        // thread.
        std::thread::spawn(|| {
            std::thread::park_timeout(FATAL_EXIT_TIMEOUT);
            std::process::exit(i32::from(EXIT_STORAGE));
        });
    });
    (fatal, receiver)
}

async fn shutdown_signal() {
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

/// Returns the paths and download settings with which this host installs releases.
pub(super) fn executor_paths(config: &Config, dirs: &DataDirectory) -> HostPaths {
    HostPaths {
        install: config.database.install(),
        artifacts: dirs.artifacts.clone(),
        backups: dirs.backups.clone(),
        // An address without a port is rejected before the agent acts.
        port: host::port(config).unwrap_or_default(),
        fetch_config: config.origins.clone(),
        keyring: Keyring::new(dirs.trust.clone(), &config.origins),
    }
}
