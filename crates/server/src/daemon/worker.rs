//! Assembles and runs the host agent, which manages the local database.
//!
//! It takes the executor lock, which allows only one agent to act on the host, connects to the
//! process manager, and runs the agent's driver loop.

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aegis_updates_host::{
    ClusterLink, Driver, Executor, HookRunner, LedgerFile, ReadinessSwitch, Standby,
};
use aegis_updates_host_database::Adapter;
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::{BootClock, ExecutorLock, run_blocking};
use aegis_updates_node::host_machine::{Host, Ledger};
use tokio::sync::watch;

use super::data_directory::DataDirectory;
use super::error::Error;
use super::serve::executor_paths;
use super::{data_helper, host};
use crate::config::Config;
use crate::config::load::load;

/// How long an action left by a previous daemon may hold the executor lock before its process group
/// is killed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Everything that the host agent needs to start.
pub(crate) struct Worker<'a> {
    pub config: &'a Config,
    pub config_path: &'a Path,
    pub dirs: &'a DataDirectory,
    pub adapter: Arc<Adapter>,
    pub link: Arc<dyn ClusterLink>,
    /// The readiness that this host reports to load balancers.
    pub readiness: ReadinessSwitch,
    /// The file in which the agent records its progress, so that it can resume after a crash.
    pub ledger: LedgerFile,
    /// The agent's recorded progress, as loaded from `ledger`.
    pub initial_ledger: Ledger,
    /// Set once the agent runs, for the daemon's last step before it exits.
    pub standby: &'a OnceLock<Arc<Standby>>,
    /// Set at the same time, for the preview of a drain.
    pub executor: &'a OnceLock<Weak<Executor>>,
}

impl Worker<'_> {
    /// Runs the agent until `stop` changes or the ledger cannot be written.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) -> Result<(), Error> {
        // Take the lock, then connect to the process manager.
        let path = self.dirs.executor_lock();
        let lock = ExecutorLock::acquire_or_kill(&path, LOCK_TIMEOUT)
            .await
            .map_err(Error::Lock)?;
        let (config, path) = (self.config.clone(), self.config_path.to_owned());
        let process = run_blocking(move || host::process_manager(&config, &path));
        let process = process.await.map_err(Error::Host)?;
        match process.ensure_manager_running().await {
            Ok(_) => {}
            // The running database is not the configured one, which retrying cannot fix.
            Err(error @ ManagerError::ForeignDatabase { .. }) => {
                return Err(Error::Process(error));
            }
            // The driver keeps retrying, and reports the database as down in the meantime.
            Err(error) => {
                tracing::error!(%error, "the database's process manager is unavailable; retrying")
            }
        }
        // Build the executor, which performs the agent's actions, with its data-loss checks and
        // hooks.
        let paths = executor_paths(self.config, self.dirs);
        let link = self.link.clone();
        let (adapter, manager) = (self.adapter.clone(), process.clone());
        let protector = data_helper::protector(
            self.config,
            self.config_path,
            adapter,
            manager,
            link.clone(),
            self.readiness.clone(),
        );
        self.standby.get_or_init(|| protector.standby.clone());
        let effects = Executor::new(self.ledger, self.adapter, process, link, paths, lock);
        let path = self.config_path.to_owned();
        // Reloads the checks and hooks from the configuration file on each call.
        let load_hooks = move || {
            let config = load(&path, std::env::vars()).map_err(|error| {
                // Report only the first line. The others quote the file, which can contain secrets.
                let first_line = error.to_string().lines().next().map(str::to_owned);
                anyhow::anyhow!(first_line.unwrap_or_default())
            })?;
            Ok((config.checks, config.hooks))
        };
        let hook_runner = HookRunner::new(self.config.node.name.to_string(), Arc::new(load_hooks));
        let effects = effects
            .with_hooks(hook_runner)
            .with_statement_check(!self.config.database.ignore_statements)
            .with_protector(protector)
            .with_neighbors(super::neighbors::of(self.config, self.config_path));
        let effects = Arc::new(effects);
        self.executor.get_or_init(|| Arc::downgrade(&effects));
        let driver = Driver {
            host: Host::new(self.initial_ledger),
            effects,
            link: self.link,
            readiness: self.readiness,
            clock: BootClock::read().map_err(Error::Clock)?,
        };
        driver.run(stop).await.map_err(Error::Files)
    }
}
