//! Holds (delays) the start of a database that was the primary of its replication group when it exited.
//! "Leader" in this file means that primary, and not the Raft leader of the daemons.
//!
//! A database without elections starts as the primary again, with whatever it last saved. Its replicas
//! then copy that state, and lose their newer data. The start is therefore held while a replica may have
//! data.
//!
//! The daemon keeps the file `leader.json`, which lists the peers, while the database is the primary. The
//! supervisor, the separate process that restarts the database, reads the file and probes those peers
//! itself, so the hold also works without the daemon. Deleting the file ends the hold.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_host_database::{Adapter, Peer};
use aegis_updates_host_os::{files, json_file, run_blocking, shell_quote};
use aegis_updates_node::host_machine::{HealthProbe, Process};
use aegis_updates_node::restart_guard::{must_hold, successor};
use anyhow::Context as _;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

const FILE_NAME: &str = "leader.json";

/// Builds the database adapter from the host's configuration file. Blocking.
pub type AdapterLoader = Arc<dyn Fn() -> anyhow::Result<Arc<Adapter>> + Send + Sync>;

/// The content of `leader.json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LeaderRecord {
    peers: Vec<Peer>,
}

/// Writes or removes `leader.json` as the daemon's health probes find the database's role.
pub(crate) struct RoleRecorder {
    path: PathBuf,
    /// The last recorded process and its role: the file's content for a primary, or `None` for a replica.
    /// `record` touches the file only if this value changes. Otherwise, after an operator has deleted the
    /// file to end a hold, a late probe result for the exited primary would write the file again.
    written: Mutex<Option<(Process, Option<LeaderRecord>)>>,
}

impl RoleRecorder {
    pub(crate) fn new(supervisor_dir: &Path) -> Self {
        Self {
            path: supervisor_dir.join(FILE_NAME),
            written: Mutex::default(),
        }
    }

    /// Makes the next call of `record` update the file even if the role is unchanged. This is needed if
    /// `LeaderGuard::release` has deleted the file for a stop, and that stop has then failed.
    pub(crate) async fn invalidate(&self) {
        *self.written.lock().await = None;
    }

    /// Records the role that `probe` found. An unknown role changes nothing.
    pub(crate) async fn record(&self, probe: &HealthProbe, peers: Vec<Peer>) {
        let (Some(process), Some(role)) = (probe.process, &probe.replication) else {
            return;
        };
        let record = role.is_leader.then_some(LeaderRecord { peers });
        let current = Some((process, record.clone()));
        let mut written = self.written.lock().await;
        // A former primary's file stays until the database has copied the new primary's data.
        let is_lagging_replica = !role.is_leader && role.caught_up.is_err();
        if *written == current || is_lagging_replica {
            return;
        }
        let path = self.path.clone();
        let write = move || match record {
            Some(record) => json_file::write(&path, &record),
            None => files::remove_durably(&path),
        };
        match run_blocking(write).await {
            Ok(()) => *written = current,
            Err(error) => tracing::warn!(%error, "failed to record the database's role"),
        }
    }
}

/// Decides whether a start must be held. It runs in the supervisor, or in the daemon if another process
/// manager runs the database.
pub(crate) struct LeaderGuard {
    path: PathBuf,
    load_adapter: AdapterLoader,
    is_held: bool,
}

impl LeaderGuard {
    pub(crate) fn new(supervisor_dir: &Path, load_adapter: AdapterLoader) -> Self {
        Self {
            path: supervisor_dir.join(FILE_NAME),
            load_adapter,
            is_held: false,
        }
    }

    pub(crate) const fn is_held(&self) -> bool {
        self.is_held
    }

    /// Deletes `leader.json`, so that the start after a planned stop is not held. A database that stops
    /// cleanly saves its data, so its replicas lose nothing if it starts as the primary again.
    pub(crate) async fn release(&self) {
        let path = self.path.clone();
        if let Err(error) = run_blocking(move || files::remove_durably(&path)).await {
            tracing::warn!(%error, "failed to remove the record of the database's role");
        }
    }

    /// Checks whether the start must be held, and updates `is_held`. Returns `None` if the database may
    /// start, and otherwise a message that tells the operator why it may not, and what to do.
    pub(crate) async fn check(&mut self) -> Option<String> {
        let remove = format!("`rm {}`", shell_quote(&self.path.to_string_lossy()));
        let advice = match self.advice_if_held(&remove).await {
            Ok(advice) => advice,
            Err(why) => Some(format!("The replicas cannot be checked: {why:#}")),
        };
        self.is_held = advice.is_some();
        let advice = advice?;
        Some(format!(
            "the start is held because the database was the primary, and its replicas would replace their data \
             with what it last saved. {advice}. To start it as the primary and lose any unsaved writes, run only \
             {remove} on its host"
        ))
    }

    /// Probes the peers. `remove` is the shell command that ends the hold.
    ///
    /// - `Ok(None)`: the database may start.
    /// - `Ok(Some(steps))`: the start is held, and these steps let an operator keep the replicas' data.
    /// - `Err`: the start is held, but there are no steps. Either the file or the configuration is unreadable,
    ///   or no peer is known to have data.
    async fn advice_if_held(&self, remove: &str) -> anyhow::Result<Option<String>> {
        let path = self.path.clone();
        let load_adapter = self.load_adapter.clone();
        let record = run_blocking(move || json_file::read(&path)).await;
        let Some(LeaderRecord { peers }) = record.map_err(anyhow::Error::msg)? else {
            return Ok(None);
        };
        let adapter = run_blocking(move || load_adapter()).await?;
        let http = match &*adapter {
            Adapter::Http(http) if http.has_restart_guard() => http,
            // The guard applies only to a database whose configuration enables it.
            _ => return Ok(None),
        };
        let probes: Vec<_> = peers.iter().map(|peer| http.peer_data(peer)).collect();
        let found = join_all(probes).await;
        // A peer that is down does not begin a hold, so that a group that was down as a whole can start. It
        // does prolong an existing hold, because it may return with its data.
        if !must_hold(&found, self.is_held) {
            return Ok(None);
        }
        let peer = successor(&found).and_then(|index| peers.get(index));
        let peer = peer.context(
            "one is down or fails its probes. Run `aegis-updates doctor` on the primary's host",
        )?;
        // There is always advice, because `has_restart_guard` was true.
        Ok(http.promotion_advice(peer, &peers).map(|steps| {
            format!(
                "To keep the data, make {} the primary. On the former primary's host, {steps}; run {remove}. Then \
                 send writes to {}",
                peer.name, peer.address
            )
        }))
    }
}
