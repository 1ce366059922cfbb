//! The database that the data checks protect, and the means to reach it.

use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{DigestCache, Install, Launch};

use super::launcher::Helper;
use crate::availability::moved_clients::strands_writes;
use crate::availability::readiness::ReadinessSwitch;
use crate::cluster_link::ClusterLink;
use crate::helper::file_jobs::Location;
use crate::helper::listener::Control;

/// Reads how the built-in supervisor would start the database now. Returns `None` under any other
/// process manager. Blocking.
pub(crate) type ConfiguredLaunch = Arc<dyn Fn() -> Option<Launch> + Send + Sync>;

/// One node's configuration and handles. All parts of a `Protector` share it, and none changes it.
pub struct Site {
    pub adapter: Arc<Adapter>,
    pub process: Arc<dyn ProcessManager>,
    pub link: Arc<dyn ClusterLink>,
    pub helper: Helper,
    pub install: Install,
    /// Directories that hold binaries by digest.
    pub binaries: Vec<PathBuf>,
    pub digests: Arc<DigestCache>,
    /// `host:port` of the database.
    pub address: String,
    /// The configured data directory. For Aegis, a `--data-dir` argument takes precedence.
    pub data_dir: Option<PathBuf>,
    pub configured_launch: ConfiguredLaunch,
    /// Whether secrets may be written to this host's disk for a restart.
    pub carries_secrets: bool,
    /// Whether clients that are shut out wait before they are refused.
    pub clients_wait: bool,
    pub readiness: ReadinessSwitch,
}

impl Site {
    /// Returns the files through which the daemon directs the listener.
    pub(super) fn control(&self) -> Control {
        Control::new(&self.helper.directory)
    }

    /// Returns where a database with these settings has its data, if that is known.
    pub(crate) fn location_of(&self, launch: Option<&Launch>) -> Option<Location> {
        let configured = self.data_dir.as_ref();
        let found = Location::find(&self.adapter, configured, launch, &self.helper.directory)?;
        let shared = self.install.shared().into_iter();
        let binaries = shared.chain([self.install.swap_path()]);
        Some(Location {
            binaries: binaries.map(PathBuf::from).collect(),
            ..found
        })
    }

    /// Whether a drain moves clients to a node that lacks their data.
    pub(super) async fn strands_writes(&self) -> bool {
        !self.link.peers().is_empty() && strands_writes(&self.adapter, &self.readiness).await
    }
}
