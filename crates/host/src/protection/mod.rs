//! The host's side of the data checks, which protect the database's data during a restart. See
//! `docs/data-safety.md`.
//!
//! The `node` crate's `data::procedure` makes every decision, and this module does the I/O. This file defines
//! the `Protector`, which holds the long-lived parts. Each *step* of the checks runs in a `Session`, which
//! locks the stored state (`state_file`), so steps never overlap.
//!
//! | When | Modules |
//! |---|---|
//! | During a planned restart | `restart_steps`, which uses `rehearsal`, `settings`, `fence`, `counting` and `copies` |
//! | At the end of an operator's drain | `reboot` |
//! | Between restarts | `run_monitor`, `secrets`, `standby` |
//! | On request | `status`, `preview`, `catalog`, `backups` |
//!
//! Work that needs more privileges than the daemon's sandbox grants runs in `crate::helper`, which
//! `launcher` starts.

pub(crate) mod backups;
pub(crate) mod catalog;
mod copies;
mod counting;
mod exit_files;
mod fence;
pub(crate) mod launcher;
mod listener_start;
mod live_files;
pub(crate) mod peers;
pub(crate) mod preview;
pub(crate) mod reboot;
mod rehearsal;
mod restart_steps;
pub(crate) mod rows;
mod run_monitor;
mod runs;
pub(crate) mod secrets;
mod session;
pub(crate) mod settings;
mod silence;
mod site;
pub(crate) mod standby;
pub(crate) mod state;
mod state_file;
mod statement_expiry;
mod status;
mod trial_jobs;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_node::data::carry_step::PlanActivity;
use aegis_updates_node::host_machine::{LastExit, Ledger};

use self::backups::Backups;
use self::copies::{CopyUpkeep, EmptyStoreCache};
use self::counting::GraphCache;
use self::exit_files::FilesAtExit;
use self::fence::FenceControl;
pub use self::fence::find_obstacle;
use self::rehearsal::LastRehearsal;
use self::run_monitor::ProbedBinaries;
pub(crate) use self::run_monitor::RunMonitor;
use self::secrets::Secrets;
use self::secrets::stop_unit::StopUnit;
use self::settings::StartSettings;
use self::silence::SilenceTracker;
pub use self::site::Site;
pub use self::standby::Standby;
use self::state_file::StateFile;
pub use self::status::stored_losses;

/// Runs the data checks of one host.
pub struct Protector {
    /// What all parts need from this host, such as the database's adapter and the root helper.
    pub site: Arc<Site>,
    /// Exports the secrets, which Aegis forgets at a restart, and imports them again.
    pub secrets: Secrets,
    /// Applies an operator's change of the database's arguments or variables.
    pub settings: StartSettings,
    /// Tracks the replicated writes that the node may have missed.
    pub standby: Arc<Standby>,
    pub fence: FenceControl,
    pub last_rehearsal: LastRehearsal,
    pub probed_binaries: ProbedBinaries,
    pub(crate) silence: SilenceTracker,
    pub(crate) backups: Backups,
    state_file: Arc<StateFile>,
    copy_upkeep: CopyUpkeep,
    empty_store: EmptyStoreCache,
    graph_cache: GraphCache,
    files_at_exit: FilesAtExit,
    /// How the database's last process ended, according to the ledger.
    last_exit: Mutex<LastExit>,
    /// The node is unhealthy or awaits its rollback. True until the driver first calls `note_failing`.
    is_failing: AtomicBool,
    /// The ledger has a loss of replicated writes that no operator has acknowledged. True until the driver
    /// first calls `note_losses`.
    has_lost_writes: AtomicBool,
}

impl Protector {
    /// `stop_unit` is the systemd unit that exports the secrets when systemd stops the database. It is
    /// `None` if this host makes no such export.
    pub fn new(site: Site, stop_unit: Option<StopUnit>) -> Self {
        let site = Arc::new(site);
        let state_file = Arc::new(StateFile::new(site.clone()));
        let standby = Arc::new(Standby::new(site.clone(), state_file.clone()));
        Self {
            secrets: Secrets::new(site.clone(), state_file.clone(), stop_unit),
            settings: StartSettings::new(site.clone(), state_file.clone()),
            fence: FenceControl::new(site.clone(), state_file.clone(), standby.clone()),
            last_rehearsal: LastRehearsal::default(),
            probed_binaries: ProbedBinaries::default(),
            silence: SilenceTracker::default(),
            backups: Backups::default(),
            copy_upkeep: CopyUpkeep::default(),
            empty_store: EmptyStoreCache::default(),
            graph_cache: GraphCache::default(),
            files_at_exit: FilesAtExit::default(),
            last_exit: Mutex::default(),
            is_failing: AtomicBool::new(true),
            has_lost_writes: AtomicBool::new(true),
            site,
            state_file,
            standby,
        }
    }

    pub(crate) fn note_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Updates `has_lost_writes` and `last_exit` from the ledger.
    pub(crate) fn note_losses(&self, ledger: &Ledger) {
        let mut losses = ledger.unacknowledged_losses();
        let has_lost = losses.any(|it| it.model == REPLICATED_WRITES);
        self.has_lost_writes.store(has_lost, Ordering::Relaxed);
        *self.last_exit.locked() = ledger.last_exit();
    }

    /// Whether a loss of replicated writes is unacknowledged, or has yet to reach the ledger.
    fn has_lost_writes(&self) -> bool {
        !self.standby.pending_losses().is_empty() || self.has_lost_writes.load(Ordering::Relaxed)
    }

    /// Returns whether a plan is active and concerns this node, according to the local replica.
    fn plan_activity(&self) -> PlanActivity {
        let Some(applied) = self.site.link.applied() else {
            return PlanActivity::Unknown;
        };
        PlanActivity::of(applied.is_plan_active, applied.intent.as_ref())
    }

    fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Deletes the expired copies, and the expired SQL statements that a replay could not deliver. Called
    /// every second.
    pub(crate) async fn maintain(&self) {
        self.copy_upkeep.run_pass(self).await;
    }
}
