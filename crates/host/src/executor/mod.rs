//! Runs the actions of an update (`Effect`), such as draining the node or replacing its binary, one
//! at a time on this host.
//!
//! Every action is safe to repeat, so a restarted daemon can run the one that was in progress
//! again. The host state machine, `host_machine` in the `node` crate, decides which action comes
//! next and what each outcome means.
//!
//! This file defines `Executor` and dispatches the actions. The submodules implement them:
//!
//! | Topic | Modules |
//! |---|---|
//! | The driver's entry points | `host_effects` |
//! | Binaries | `staging`, `fetching`, `peer_fetch`, `multi_file`, `install`, `pruning`, `shared_binary` |
//! | Traffic | `traffic`, `connections`, `balancer_waits`, `handover`, `fence` |
//! | The process | `stop`, `hang`, `start`, `post_start`, `start_lock`, `restart_guard` |
//! | The *service*, which is the process manager's configuration | `service`, `settings`, `dependents` |
//! | Data | `data`, `saved_data` |
//! | The operator's commands | `hooks` |
//! | Observations and errors | `probes`, `sample`, `crashes`, `latest`, `failures` |

mod balancer_waits;
mod connections;
mod crashes;
mod data;
mod dependents;
mod failures;
mod fence;
mod fetching;
mod handover;
mod hang;
mod hooks;
mod host_effects;
mod install;
mod latest;
mod multi_file;
pub(crate) mod peer_fetch;
mod post_start;
mod probes;
mod pruning;
mod restart_guard;
mod sample;
mod saved_data;
mod service;
mod settings;
mod shared_binary;
mod staging;
mod start;
mod start_lock;
mod stop;
mod traffic;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{DigestCache, ExecutorLock, Install};
use aegis_updates_host_release::{FetchConfig, Keyring, Prepared};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::{Effect, EffectOutput, Failure};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::fence::Attempt;
pub use self::hooks::{HookRunner, Hooks};
pub use self::multi_file::SINGLE_BINARY_RELEASE;
use crate::agent::ledger_file::LedgerFile;
use crate::cluster_link::ClusterLink;
use crate::protection::{Protector, reboot};
use crate::supervisor::{LeaderGuard, RoleRecorder};

/// Performs actions on this host's files, the database's process and the database's API.
pub struct Executor {
    ledger: LedgerFile,
    /// The client for the database's HTTP API.
    adapter: Arc<Adapter>,
    process: Arc<dyn ProcessManager>,
    link: Arc<dyn ClusterLink>,
    paths: HostPaths,
    hook_runner: Arc<HookRunner>,
    /// `None` disables the data checks.
    protector: Option<Protector>,
    /// The file lock that lets only one daemon modify this host. Child processes inherit it.
    lock: ExecutorLock,

    // Observations.
    /// The latest ledger and health probe.
    latest: watch::Sender<latest::Latest>,
    /// Whether the ledger allows client traffic. The ledger is saved before each action starts.
    is_in_rotation: AtomicBool,
    crashes: crashes::CrashTracker,
    /// Set before a drain, if the fence will make clients wait instead of refusing them.
    waiting_fence: watch::Sender<Option<balancer_waits::WaitingFence>>,
    /// Whether the host reads the database's counters of failed statements.
    watches_statements: bool,

    // Binaries.
    digests: Arc<DigestCache>,
    /// The copy of the new binary that waits next to the install path, if this daemon has verified it.
    /// The mutex also serializes all work on that copy and on the installed binary.
    prepared_binary: Arc<Mutex<Option<Prepared>>>,
    /// The binaries that the ledger references, which must not be pruned.
    needed_binaries: Arc<std::sync::Mutex<BTreeSet<Digest>>>,
    last_pruned: std::sync::Mutex<Option<Instant>>,
    prefetch: std::sync::Mutex<fetching::PrefetchTask>,
    /// Set if several nodes of this host were started from one binary file.
    shared_file: Option<shared_binary::SharedFile>,

    // The leader of the database's own replication, which is unrelated to the daemons' Raft leader.
    /// Moves the leader's role to another node before a restart.
    handovers: handover::Handovers,
    /// Records whether the database leads, for `leader_guard`.
    role_recorder: RoleRecorder,
    /// Blocks the start of a database that crashed as the leader.
    leader_guard: Mutex<LeaderGuard>,

    // The service.
    /// Held while the service is changed.
    service_lock: Mutex<()>,
    /// Held while the units that depend on the database are stopped or started.
    dependents_lock: Mutex<()>,
    /// PM2's saved list, which it starts after a reboot, names the node's private copy of a shared binary,
    /// while the running PM2 still starts the shared file. Reported in the node's status.
    has_saved_list_edit: AtomicBool,
    /// Why a reboot may leave the database down, with the remedy. Reported in the node's status.
    boot_warning: watch::Sender<Option<String>>,
}

/// This host's paths and related settings.
#[derive(Debug, Clone)]
pub struct HostPaths {
    pub install: Install,
    /// The directory of staged (downloaded and verified) binaries, named by digest.
    pub artifacts: PathBuf,
    /// The directory of binaries saved for rollbacks, named by digest.
    pub backups: PathBuf,
    /// The database's TCP port.
    pub port: u16,
    /// The settings for downloading releases.
    pub fetch_config: FetchConfig,
    /// Verifies the signatures of releases.
    pub keyring: Keyring,
}

impl Executor {
    pub fn new(
        ledger: LedgerFile,
        adapter: Arc<Adapter>,
        process: Arc<dyn ProcessManager>,
        link: Arc<dyn ClusterLink>,
        paths: HostPaths,
        lock: ExecutorLock,
    ) -> Self {
        let guard_adapter = adapter.clone();
        let leader_guard = LeaderGuard::new(
            ledger.supervisor_dir(),
            Arc::new(move || Ok(guard_adapter.clone())),
        );
        Self {
            leader_guard: Mutex::new(leader_guard),
            role_recorder: RoleRecorder::new(ledger.supervisor_dir()),
            handovers: handover::Handovers::new(ledger.sibling("handover.json")),
            ledger,
            adapter,
            process,
            link,
            paths,
            hook_runner: HookRunner::empty(),
            protector: None,
            lock,
            digests: Arc::default(),
            crashes: crashes::CrashTracker::default(),
            prepared_binary: Arc::default(),
            needed_binaries: Arc::default(),
            last_pruned: std::sync::Mutex::default(),
            is_in_rotation: AtomicBool::new(false),
            waiting_fence: watch::Sender::default(),
            latest: watch::Sender::default(),
            service_lock: Mutex::default(),
            has_saved_list_edit: AtomicBool::new(false),
            boot_warning: watch::Sender::default(),
            dependents_lock: Mutex::default(),
            shared_file: None,
            watches_statements: false,
            prefetch: std::sync::Mutex::default(),
        }
    }

    /// Enables the hooks and checks from this host's configuration.
    pub fn with_hooks(self, hook_runner: Arc<HookRunner>) -> Self {
        Self {
            hook_runner,
            ..self
        }
    }

    /// Sets whether the host reads the database's counters of failed statements, which show whether a
    /// new release fails more of the clients' statements than the old one did.
    pub fn with_statement_check(self, watches_statements: bool) -> Self {
        Self {
            watches_statements,
            ..self
        }
    }

    /// Enables the data checks.
    pub fn with_protector(self, protector: Protector) -> Self {
        Self {
            digests: protector.site.digests.clone(),
            protector: Some(protector),
            ..self
        }
    }

    /// Runs one action. The driver cancels `cancel` if it no longer needs the result.
    async fn run_effect(
        &self,
        effect: &Effect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        match effect {
            Effect::Stage {
                target,
                running,
                url,
                back_up_data,
                hands_over_work,
                hooks,
                timeout,
            } => {
                self.check_capabilities(hooks, *hands_over_work, *back_up_data)
                    .await?;
                let staged = self
                    .stage(target, running.as_deref(), url, *timeout, cancel)
                    .await?;
                self.check_service().await?;
                Ok(staged)
            }
            Effect::CheckBackup { digest, restore } => {
                self.stage_rollback(digest, restore.as_deref()).await
            }
            Effect::Drain { hooks, timeout } => {
                // `before_drain` has already tried these preparations, but only a failure here is reported.
                // An operator's drain restarts nothing, so it needs none.
                if self.latest.borrow().updating_to().is_some() {
                    self.prepare_service().await?;
                    self.prepare_shared_file().await;
                }
                self.drain(hooks, *timeout).await
            }
            Effect::WaitDrained {
                timeout,
                only_running,
            } => self.wait_for_clients(*timeout, *only_running).await,
            Effect::Undrain => self.undrain().await,
            // Before a reboot or the restore of a database backup, the flush exports the secrets.
            Effect::Flush {
                timeout,
                for_reboot: true,
                ..
            } => match &self.protector {
                Some(protector) => Box::pin(reboot::prepare(protector, *timeout)).await,
                None => Ok(EffectOutput::Nothing),
            },
            Effect::Flush {
                for_reboot: false,
                timeout,
                hands_over_work,
            } => self.flush(*timeout, *hands_over_work).await,
            Effect::BackUp { digest, timeout } => {
                // `digest` becomes the binary to roll back to, so delete the data-directory copies that
                // no rollback can use any more.
                self.retire_copies(*digest).await?;
                self.back_up(digest, *timeout).await
            }
            Effect::Prepare {
                digest,
                from,
                timeout,
            } => self.prepare(digest, *from, *timeout).await,
            Effect::RemovePrepared => self.remove_prepared().await,
            Effect::SetStartLock { is_locked } => self.set_start_lock(*is_locked).await,
            Effect::Swap {
                digest,
                not_after_ms,
                locked,
            } => self.swap(digest, *not_after_ms, *locked).await,
            Effect::Stop {
                timeout,
                stays_down,
            } => self.stop(*timeout, *stays_down).await,
            Effect::Start {
                digest,
                launch_config,
                copy,
                restore,
                steps_aside,
                timeout,
            } => {
                // A start has failed behind the firewall rules, so this last attempt runs without them.
                if *steps_aside {
                    self.begin_unfenced_attempt(*digest).await;
                }
                let start = async {
                    match restore {
                        Some(restore) => self.restore(restore).await?,
                        None => {
                            self.prepare_data(digest, *launch_config, copy.as_ref())
                                .await?
                        }
                    }
                    self.start(digest, *launch_config, *timeout).await
                };
                let started = start.await;
                // If the database has started, `start` has already ended the attempt, and this does nothing.
                self.end_unfenced_attempt(Attempt::Failed).await;
                started
            }
            Effect::Data(effect) => self.run_data_effect(effect, cancel).await,
            Effect::AskPeers { timeout } => self.ask_peers(*timeout).await,
            Effect::Check { hooks, timeout } => self.hook_runner.check(hooks, *timeout).await,
        }
    }
}
