//! The state that the data checks persist across daemon restarts, and the methods that count the
//! running database's records.
//!
//! The data checks compare the record counts (the inventory) of each model, such as `sql` or
//! `documents`, before and after a database restart. The counts from before are the baseline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::DataTask;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{Protector, describe};
use crate::binary::DigestCache;
use crate::files::run_blocking;
use crate::inventory::Inventory;
use crate::json_file;
use crate::process::RunningProcess;
use crate::process::launch::Launch;

const SAMPLE_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The latest baseline. It is used if the database is too unhealthy to be counted.
    pub last_known: Option<Baseline>,
    /// The restart in progress, until its record counts have passed the comparison.
    pub restart: Option<Restart>,
    /// The baseline of each saved copy of the data directory, oldest first.
    pub copies: Vec<Baseline>,
    /// Set while replicated writes are stored.
    pub hold: Option<WriteHold>,
    /// Findings that have not been reported to the operator yet.
    pub notes: Vec<String>,
}

/// The database's binary, launch settings and record counts before a restart.
#[derive(Clone, Serialize, Deserialize)]
pub struct Baseline {
    pub binary: Digest,
    pub launch: Launch,
    pub inventory: Inventory,
    /// Models whose counts changed while they were sampled.
    pub busy: BTreeSet<String>,
    /// Whether peers replicate writes to this node.
    pub replicates: bool,
}

/// The progress of the data checks for one restart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restart {
    pub task: DataTask,
    pub baseline: Baseline,
    /// Whether the baseline is still exact, because no write has reached the database since.
    pub is_exact: bool,
    /// The models to restore in a rollback. `None` until that is decided.
    pub restore: Option<BTreeSet<String>>,
    /// Whether the copy and the restore between stop and start are complete or unnecessary.
    pub files_done: bool,
    /// Whether another binary has been started on the data since the baseline.
    pub is_started: bool,
}

/// The state of the listener that stores the peers' replicated writes while the database is down.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WriteHold {
    pub listener: super::listener::Settings,
    /// By how many rows each table differed from each peer's before the restart.
    pub row_gaps: RowGaps,
}

/// This node's row count minus the peer's, by peer and table.
pub type RowGaps = BTreeMap<String, BTreeMap<String, i64>>;

/// Shows only the inventory, because the launch settings can contain secrets.
impl std::fmt::Debug for Baseline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inventory.fmt(f)
    }
}

impl Restart {
    /// Whether models will be restored, or that is still undecided.
    pub fn may_restore(&self) -> bool {
        self.restore
            .as_ref()
            .is_none_or(|models| !models.is_empty())
    }
}

impl State {
    /// Returns the baseline of the saved copy that belongs to this binary, if there is one.
    pub fn copy_of(&self, binary: Digest) -> Option<&Baseline> {
        self.copies.iter().find(|copy| copy.binary == binary)
    }
}

impl Protector {
    pub(super) async fn load_state(&self) -> Result<State, String> {
        let path = self.helper.directory.join("state.json");
        let state = run_blocking(move || json_file::read(&path)).await;
        Ok(state.map_err(describe)?.unwrap_or_default())
    }

    /// Applies a change and persists it. Only one step of the data checks runs at a time, so no
    /// lock is needed.
    pub(super) async fn update_state(&self, change: impl FnOnce(&mut State)) -> Result<(), String> {
        let mut state = self.load_state().await?;
        change(&mut state);
        let helper = self.helper.clone();
        run_blocking(move || {
            helper.create_directory()?;
            json_file::write(&helper.directory.join("state.json"), &state).map_err(describe)
        })
        .await
    }

    /// Takes a baseline from the running database. Returns `None` if it is unhealthy or cannot be
    /// counted.
    pub(super) async fn take_baseline(&self) -> Result<Option<Baseline>, String> {
        if !self.adapter.health().await.healthy {
            return Ok(None);
        }
        let inventory = self.adapter.inventory().await;
        if !inventory.is_usable() {
            return Ok(None);
        }
        let running =
            RunningProcess::find(&*self.process, &std::sync::Arc::new(DigestCache::default()))
                .await;
        let running = running.map_err(|error| error.to_string())?;
        let process_info = running
            .and_then(|running| Some((running.digest, Launch::from_pid(running.identity.pid)?)));
        let (binary, launch) =
            process_info.ok_or("cannot read the arguments of the database's process")?;
        Ok(Some(Baseline {
            binary,
            launch,
            inventory,
            busy: BTreeSet::new(),
            replicates: self.adapter.accepts_replication().await,
        }))
    }

    /// Counts repeatedly for `duration`. Returns the last inventory and the models that changed.
    pub(super) async fn sample_inventory(
        &self,
        duration: Duration,
    ) -> (Inventory, BTreeSet<String>) {
        let deadline = Instant::now() + duration;
        let (mut last, mut busy) = (self.adapter.inventory().await, BTreeSet::new());
        loop {
            sleep(SAMPLE_PAUSE).await;
            let next = self.adapter.inventory().await;
            busy.extend(last.differences(&next));
            last = next;
            if Instant::now() >= deadline {
                return (last, busy);
            }
        }
    }
}
