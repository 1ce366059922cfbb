//! Defines the hooks of this host's configuration file, and `HookRunner`, whose methods are in the
//! submodules.
//!
//! A *hook* is an operator's command that runs at a fixed point of an update, for example to tell a load
//! balancer that the node has been drained. The configuration file is read again for each use.

mod after_start;
mod checks;
mod drain;
mod named;
mod restore;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::fleet::problem::HostProblem;
use aegis_updates_node::host_machine::{Failure, FailureKind};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::after_start::AfterStart;
pub(super) use self::named::HookPhase;
use crate::availability::checks::Checks;

/// The timeout for `after_drain` and named hooks. It is short because the node may be out of
/// rotation while they run.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// The `[hooks]` section of the configuration. Each hook is a program followed by its arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub after_drain: Vec<String>,
    /// If `manager = "command"` is configured, this command stops the database, and no signal is sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stop: Vec<String>,
    /// Runs after a start and before the node returns to rotation, and is repeated until it succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_start: Vec<String>,
    /// Runs when the node may receive traffic again. If it fails, it is retried, and no other node
    /// is updated until it succeeds.
    pub after_undrain: Vec<String>,
    /// Replaces the data with the database backup named in the `BACKUP` environment variable, while
    /// the database is stopped. Must be safe to run again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restore: Vec<String>,
    /// Hooks that run only for plans that name them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<HookName, NamedHook>,
}

/// The commands for `roll --hook NAME`. Both must be idempotent, because they may run again after a
/// failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamedHook {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub before: Vec<String>,
    /// Runs once the node serves the new release. If it fails, the update fails on this node.
    pub after: Vec<String>,
}

/// Loads the current checks and hooks from the configuration file. Blocking.
pub(crate) type ConfigLoader = Arc<dyn Fn() -> anyhow::Result<(Checks, Hooks)> + Send + Sync>;

/// Runs this host's hooks and checks, and remembers their latest failures.
pub struct HookRunner {
    /// The node's name.
    node: String,
    config_loader: ConfigLoader,
    /// The failure from the latest run of the checks.
    check_failure: Mutex<Option<HostProblem>>,
    /// When and why the `after_undrain` hook last failed, until it succeeds.
    undrain_failure: Mutex<Option<(Instant, HostProblem)>>,
    /// Whether the `after` commands of the plan's named hooks have succeeded in this update.
    /// `check` is called repeatedly, and must not run those commands each time.
    after_hooks_done: Mutex<bool>,
    /// Serializes the `after_drain` and `after_undrain` hooks, so that they run in order.
    drain_hook_lock: tokio::sync::Mutex<()>,
    /// The last run of the `after_start` hook. Locked while the hook runs.
    last_started: tokio::sync::Mutex<Option<AfterStart>>,
}

impl HookRunner {
    pub fn new(node: String, loader: ConfigLoader) -> Arc<Self> {
        Arc::new(Self {
            node,
            config_loader: loader,
            check_failure: Mutex::default(),
            undrain_failure: Mutex::default(),
            after_hooks_done: Mutex::default(),
            drain_hook_lock: tokio::sync::Mutex::default(),
            last_started: tokio::sync::Mutex::default(),
        })
    }

    /// Returns an instance with no hooks and no checks.
    pub(crate) fn empty() -> Arc<Self> {
        Self::new(String::new(), Arc::new(|| Ok(Default::default())))
    }

    pub(super) async fn load_config(&self) -> anyhow::Result<(Checks, Hooks)> {
        let loader = Arc::clone(&self.config_loader);
        run_blocking(move || loader()).await
    }
}

fn config_error(error: anyhow::Error) -> Failure {
    Failure::new(FailureKind::Transient, format!("{error:#}"))
}
