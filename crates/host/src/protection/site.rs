//! Defines `Site`: the configuration of one node's database, and the handles through which the data
//! checks reach it.
//!
//! The data checks count, copy and restore the database's data around a restart. `Protector` runs
//! them.

use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{DigestCache, Install, Launch, run_blocking};

use super::launcher::Helper;
use crate::availability::moved_clients::strands_writes;
use crate::availability::readiness::ReadinessSwitch;
use crate::cluster_link::ClusterLink;
use crate::helper::file_jobs::Location;
use crate::helper::listener::Control;

/// A function that reads the arguments and environment with which the built-in supervisor would start
/// the database now. It returns `None` under any other process manager, and may block.
pub(crate) type ConfiguredLaunch = Arc<dyn Fn() -> Option<Launch> + Send + Sync>;

/// One node's configuration and handles. All parts of a `Protector` share it, and none changes it.
pub struct Site {
    /// Calls the database's API.
    pub adapter: Arc<Adapter>,
    /// Finds, stops and starts the database's process.
    pub process: Arc<dyn ProcessManager>,
    /// The daemon's view of its cluster.
    pub link: Arc<dyn ClusterLink>,
    /// Starts the root helper, for work that the daemon's sandbox forbids.
    pub helper: Helper,
    /// Where the database's binary is installed.
    pub install: Install,
    /// The directories in which this host stores database binaries, each named by its digest.
    pub binaries: Vec<PathBuf>,
    /// Caches the hashes of binaries.
    pub digests: Arc<DigestCache>,
    /// `host:port` of the database.
    pub address: String,
    /// The configured data directory. For Aegis, a `--data-dir` argument takes precedence.
    pub data_dir: Option<PathBuf>,
    pub configured_launch: ConfiguredLaunch,
    /// Whether the secrets, which Aegis forgets at a restart, may be exported to this host's disk.
    pub carries_secrets: bool,
    /// Whether clients wait for a while during a restart, instead of being refused at once.
    pub clients_wait: bool,
    /// The readiness that load balancers poll, and what is known about those balancers.
    pub readiness: ReadinessSwitch,
}

impl Site {
    /// Returns the files through which the daemon directs the listener. That helper process makes clients
    /// wait and stores the peers' writes during a restart.
    pub(super) fn control(&self) -> Control {
        Control::new(&self.helper.directory)
    }

    /// Calls `configured_launch` on a thread that may block.
    pub(super) async fn read_configured_launch(&self) -> Option<Launch> {
        let read = self.configured_launch.clone();
        run_blocking(move || read()).await
    }

    /// Returns the data directory of a database that is started with `launch`, or `None` if it has
    /// none or that is unknown.
    pub(crate) fn location_of(&self, launch: Option<&Launch>) -> Option<Location> {
        let configured = self.data_dir.as_ref();
        let found = Location::find(&self.adapter, configured, launch, &self.helper.directory)?;
        // A binary may be installed inside the data directory. List the paths of the installed binaries, so
        // that they are not treated as data.
        let shared_binary = self.install.shared().into_iter();
        let binaries = shared_binary.chain([self.install.swap_path()]);
        Some(Location {
            binaries: binaries.map(PathBuf::from).collect(),
            ..found
        })
    }

    /// Whether a drain would strand writes on another node. That happens if a load balancer moves this
    /// node's clients there: Aegis does not replicate every write, so some of what they write would be
    /// missing here when they return.
    pub(super) async fn strands_writes(&self) -> bool {
        !self.link.peers().is_empty() && strands_writes(&self.adapter, &self.readiness).await
    }
}
