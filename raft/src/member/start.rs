//! Starts a Raft member: validates the settings, restores the application's state, and starts the
//! Raft core, the listener and the background tasks. It also initializes a new cluster.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use tokio::sync::watch;

use super::election_driver::ElectionDriver;
use super::error::{InitError, StartError};
use super::monitor::{self, Monitor};
use super::reports::Reporter;
use super::settings::{PeerSettings, RaftSettings, Timing};
use super::{Member, MemberInner};
use crate::application::{Application, Node};
use crate::network::{LeaderContact, Network, Router, Routes, Transport, serve};
use crate::store::{Raft, StateMachine, Store};
use crate::types::MembershipRecord;
use crate::view::Participation;

/// openraft's snapshot timeout. Each chunk, and the final installation, may take three quarters of
/// it.
const SNAPSHOT_TIMEOUT_MS: u64 = 40_000;
/// The maximum number of entries in a replication request. The log reader limits their total size.
const REPLICATED_ENTRIES_MAX: u64 = 512;
/// The delays between attempts to contact an unreachable member. They start short, because a
/// restarted member is back within a second.
const BACKOFF: &str = "50ms 100ms 200ms ...1s";

/// Restores the application's state from the store.
type Restore = Box<dyn FnOnce(&Store) -> io::Result<StateMachine> + Send>;

impl Member {
    /// Starts a member on an open store. The member ID and the cluster name come from the store's
    /// identity.
    pub async fn start(
        settings: RaftSettings,
        store: Store,
        application: impl Application,
        peers: PeerSettings,
    ) -> Result<Self, StartError> {
        let restore = Box::new(|store: &Store| store.state_machine(application));
        Self::start_boxed(settings, store, restore, peers).await
    }

    /// An `async fn` is compiled in the crate that polls it. Boxing the future compiles openraft
    /// once and at this crate's optimization level, instead of in every crate that starts a member.
    #[inline(never)]
    fn start_boxed(
        settings: RaftSettings,
        store: Store,
        restore: Restore,
        peers: PeerSettings,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_tasks(settings, store, restore, peers))
    }

    async fn start_tasks(
        settings: RaftSettings,
        store: Store,
        restore: Restore,
        peers: PeerSettings,
    ) -> Result<Self, StartError> {
        let (id, cluster_name) = (
            store.identity().member,
            store.identity().certificate_cluster_name(),
        );
        let PeerSettings {
            listener,
            credentials,
            handler,
            join_filter,
            anonymous_join,
            advertised,
            addresses,
            faults,
        } = peers;
        // Start the transport and the Raft core.
        let config = config(&cluster_name, &settings)?;
        let transport = Transport::new(
            &cluster_name,
            id,
            &credentials,
            anonymous_join,
            (advertised, addresses),
            (faults, settings.timing.append_timeout()),
            &store.disk,
        )
        .map_err(|error| StartError::Credentials(error.to_string()))?;
        let raft = start_core(config, &transport.network, &store, restore).await?;
        let timing = settings.timing;

        // Start the peer listener. The member stays in `Verifying`, and does not vote, until its
        // peers confirm that its store was not restored from an old copy.
        let (stop, stopped) = watch::channel(false);
        let leader_contact = LeaderContact::default();
        let initial = if store.is_diverged() {
            Participation::Diverged
        } else {
            Participation::Verifying
        };
        let participation = Arc::new(watch::Sender::new(initial));
        let routes = Routes::new(
            &raft,
            &store,
            &transport.network,
            &leader_contact,
            &participation,
        );
        let router = Arc::new(Router::new(&cluster_name, routes, handler, join_filter));
        let server_task =
            tokio::spawn(serve(listener, transport.acceptor, router, stopped.clone()));
        // Start the background tasks: elections, the check for a restored store, and
        // the monitor of the core and the disk.
        let reporter = Reporter {
            raft: raft.clone(),
            disk: store.disk.clone(),
            network: transport.network.clone(),
            participation: participation.clone(),
        };
        let election_task =
            ElectionDriver::new(&reporter, &leader_contact, timing).spawn(stopped.clone());
        let reporter_task = tokio::spawn(reporter.run(stopped.clone()));
        let monitor = Monitor {
            raft: raft.clone(),
            disk: store.disk.clone(),
            network: transport.network.clone(),
            snapshots: settings.snapshots,
        };
        let (monitor_task, progress) = monitor::spawn(monitor, stopped);
        Ok(Self(Arc::new(MemberInner {
            id,
            raft,
            network: transport.network,
            timing: settings.timing,
            progress,
            applied: store.disk.applied(),
            leader_contact,
            participation,
            membership_lock: tokio::sync::Mutex::new(()),
            stop,
            tasks: Mutex::new(vec![
                server_task,
                election_task,
                reporter_task,
                monitor_task,
            ]),
            disk: Mutex::new(Some(store.disk)),
        })))
    }

    /// Initializes a new cluster with this member as its only voter. Fails if the store already
    /// contains a log.
    pub async fn init(&self, node: Node) -> Result<(), InitError> {
        let voters = BTreeMap::from([(self.0.id, node)]);
        let result = self.0.raft.initialize(voters).await;
        result.map_err(|error| match error.into_api_error() {
            Some(_) => InitError::AlreadyInitialized,
            None => InitError::Fatal("the Raft core has stopped".to_owned()),
        })
    }
}

/// Restores the application's state and starts openraft on it.
async fn start_core(
    config: Config,
    network: &Network,
    store: &Store,
    restore: Restore,
) -> Result<Raft, StartError> {
    let fatal = |error: &dyn std::fmt::Display| StartError::Fatal(error.to_string());
    let state = restore(store).map_err(|error| fatal(&error))?;
    let log = store.log();
    let (member, config) = (store.identity().member, Arc::new(config));
    let raft = Raft::new(member, config, network.clone(), log, state)
        .await
        .map_err(|error| fatal(&error))?;
    // The metrics have an empty membership until the core's task first runs. A member that read
    // them would pass the check for a restored store without asking any peer, and would reject its
    // peers as removed. The core publishes its metrics before it handles this request.
    raft.with_raft_state(|_| ())
        .await
        .map_err(|error| fatal(&error))?;
    // The first round of that check needs every peer's address, and may run before the monitor.
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    network.update_membership(&MembershipRecord::from(&*membership));
    Ok(raft)
}

/// Returns how long a leader without a quorum pauses its messages, so that the others can elect a
/// new one. The period covers a follower's lease, its random timeout and one round of voting.
/// openraft requires at least the first two.
fn quiet_period_ms(timing: Timing) -> u64 {
    3 * timing.election_max_ms
}

fn config(cluster: &str, settings: &RaftSettings) -> Result<Config, StartError> {
    let RaftSettings { timing, snapshots } = settings;
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_pre_vote: Some(true),
        // `member::election_driver` enables elections once the peers confirm that this store is not
        // outdated.
        enable_elect: false,
        // Otherwise a restarted leader would campaign at once, regardless of `enable_elect`, with a
        // store that its peers have not checked.
        enable_leader_restore: Some(false),
        // A leader without a quorum pauses for this long at a time. Otherwise its messages would
        // keep a connected majority from electing a new leader.
        quorum_loss_probe_interval: Some(quiet_period_ms(*timing)),
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        max_payload_entries: REPLICATED_ENTRIES_MAX,
        replication_lag_threshold: snapshots.entries.saturating_mul(2),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshots.entries),
        max_in_snapshot_log_to_keep: snapshots.keep,
        purge_batch_size: (snapshots.keep / 16).max(1),
        backoff: Some(BACKOFF.to_owned()),
        ..Config::default()
    };
    config
        .validate()
        .map_err(|error| StartError::Settings(error.to_string()))
}
