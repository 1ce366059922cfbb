//! Member startup: validates the settings, restores the application's state, and starts the Raft
//! core, the listener and the background tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use tokio::sync::watch;

use super::error::{InitError, StartError};
use super::monitor::{self, Monitor};
use super::pulse::Pulse;
use super::reports::Reporter;
use super::settings::{Peers, Settings, Timing};
use super::{Member, Running};
use crate::application::{Application, Node};
use crate::network::{Doors, Ends, Heard, Network, Routes, serve};
use crate::store::Store;
use crate::types::Raft;
use crate::view::Participation;

/// openraft's snapshot timeout. Each chunk, and the final installation, may take three quarters of
/// it.
const IMAGE_TIMEOUT_MS: u64 = 40_000;
/// The maximum number of entries in a replication request. The log reader limits their total size.
const REPLICATED_ENTRIES_MAX: u64 = 512;
/// The delays between attempts to contact an unreachable member. They start short, because a
/// restarted member is back within a second.
const BACKOFF: &str = "50ms 100ms 200ms ...1s";

impl Member {
    /// Starts a member on an open store. The member ID and the cluster name come from the store's
    /// identity.
    pub async fn start(
        settings: Settings,
        store: Store,
        application: impl Application,
        peers: Peers,
    ) -> Result<Self, StartError> {
        let (id, group) = (store.identity().member, store.identity().group());
        let Peers {
            listener,
            credentials,
            handler,
            joining,
            anonymous_join,
            advertised,
            addresses,
            faults,
        } = peers;
        let config = config(&group, &settings)?;
        let ends = Ends::new(
            &group,
            id,
            &credentials,
            anonymous_join,
            (advertised, addresses),
            (faults, settings.timing.append_within()),
            &store.disk,
        )
        .map_err(|error| StartError::Credentials(error.to_string()))?;
        let raft = core(config, &ends.network, &store, application).await?;
        let timing = settings.timing;
        let silence = Duration::from_millis(silence_ms(timing));
        let lease = Duration::from_millis(timing.election_max_ms);
        ends.network.follow(&raft, lease, silence);

        let (stop, stopped) = watch::channel(false);
        let heard = Heard::default();
        let participation = Arc::new(watch::Sender::new(Participation::Asking));
        let routes = Routes::new(&raft, &store, &ends.network, &heard, &participation);
        let doors = Arc::new(Doors::new(&group, routes, handler, joining));
        let serving = tokio::spawn(serve(listener, ends.acceptor, doors, stopped.clone()));
        let reporter = Reporter {
            raft: raft.clone(),
            disk: store.disk.clone(),
            network: ends.network.clone(),
            participation: participation.clone(),
        };
        let beating = Pulse::new(&reporter, &heard, timing).spawn(stopped.clone());
        let reporting = tokio::spawn(reporter.run(stopped.clone()));
        let monitor = Monitor {
            raft: raft.clone(),
            disk: store.disk.clone(),
            network: ends.network.clone(),
            images: settings.images,
        };
        let (monitoring, progress) = monitor::spawn(monitor, stopped);
        Ok(Self(Arc::new(Running {
            id,
            raft,
            network: ends.network,
            timing: settings.timing,
            progress,
            applied: store.disk.applied(),
            heard,
            participation,
            changing: tokio::sync::Mutex::new(()),
            stop,
            tasks: Mutex::new(vec![serving, beating, reporting, monitoring]),
            disk: Mutex::new(Some(store.disk)),
        })))
    }

    /// Initializes a new cluster with this member as its only voter. Fails if the store already
    /// contains a log.
    pub async fn init(&self, node: Node) -> Result<(), InitError> {
        let voters = BTreeMap::from([(self.0.id, node)]);
        let formed = self.0.raft.initialize(voters).await;
        formed.map_err(|error| match error.into_api_error() {
            Some(_) => InitError::AlreadyFormed,
            None => InitError::Fatal("the Raft core has stopped".to_owned()),
        })
    }
}

/// Restores the application's state and starts openraft on it.
async fn core(
    config: Config,
    network: &Network,
    store: &Store,
    application: impl Application,
) -> Result<Raft, StartError> {
    let fatal = |error: &dyn std::fmt::Display| StartError::Fatal(error.to_string());
    let state = store
        .state_machine(application)
        .map_err(|error| fatal(&error))?;
    let log = store.log();
    let (member, config) = (store.identity().member, Arc::new(config));
    Raft::new(member, config, network.clone(), log, state)
        .await
        .map_err(|error| fatal(&error))
}

/// Returns how long a leader without a quorum pauses its messages, so that the others can elect a
/// new one. The period covers a follower's lease, its random timeout and one round of voting.
/// openraft requires at least the first two.
fn silence_ms(timing: Timing) -> u64 {
    3 * timing.election_max_ms
}

fn config(cluster: &str, settings: &Settings) -> Result<Config, StartError> {
    let Settings { timing, images } = settings;
    let config = Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_pre_vote: Some(true),
        // `member::reports` enables elections once the peers confirm that this store is not
        // outdated.
        enable_elect: false,
        // A restarted leader must win a new election instead of resuming its old term. The entry
        // that opens the new term records how long nothing was committed, which is how the
        // application detects a past loss of quorum.
        enable_leader_restore: Some(false),
        // A leader without a quorum pauses for this long at a time. Otherwise its heartbeats would
        // keep a connected majority from electing a new leader.
        quorum_loss_probe_interval: Some(silence_ms(*timing)),
        install_snapshot_timeout: IMAGE_TIMEOUT_MS,
        max_payload_entries: REPLICATED_ENTRIES_MAX,
        replication_lag_threshold: images.entries.saturating_mul(2),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(images.entries),
        max_in_snapshot_log_to_keep: images.keep,
        purge_batch_size: (images.keep / 16).max(1),
        backoff: BACKOFF.to_owned(),
        ..Config::default()
    };
    config
        .validate()
        .map_err(|error| StartError::Settings(error.to_string()))
}
