//! Runs the actions of an update (`Effect`), such as draining the node or replacing its binary, one
//! at a time on this host.
//!
//! Every action is safe to repeat, so a restarted daemon can run the one that was in progress
//! again. The host state machine, `host_machine` in the `node` crate, decides which action comes
//! next and what each outcome means.
//!
//! These terms are used below:
//!
//! - The *protector* runs the data checks, which detect records that a restart has lost.
//! - The *fence* is the set of firewall rules that keeps clients away from the database during a
//!   restart. The listener process owns them.
//! - The *service* is the process manager's configuration of the database, such as a systemd unit.
//! - A *shared binary* is one file from which several nodes of this host were started. A plan moves each
//!   node to a private copy, and the daemons keep the shared file on the highest version that its nodes
//!   run.
//!
//! This file defines `Executor`, dispatches the actions and triggers the periodic housekeeping. The
//! driver (the host's event loop) calls it through `HostEffects`. The submodules implement the actions
//! by topic:
//!
//! | Topic | Modules |
//! |---|---|
//! | Binaries | `artifacts`, `fetching`, `peer_fetch`, `pruning`, `multi_file`, `shared_binary` |
//! | Traffic | `traffic`, `handover`, `fence` |
//! | The process and its service | `process`, `hang`, `service`, `settings`, `restart_guard` |
//! | Data | `data` |
//! | Hooks | `hooks`, `after_start` |
//! | Observations and errors | `probes`, `crashes`, `latest`, `failures` |

mod after_start;
mod artifacts;
mod crashes;
mod data;
mod failures;
mod fence;
mod fetching;
mod handover;
mod hang;
mod hooks;
mod latest;
mod multi_file;
pub(crate) mod peer_fetch;
mod probes;
mod process;
mod pruning;
mod restart_guard;
mod service;
mod settings;
mod shared_binary;
mod traffic;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{HookName, PlanId};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::statements::{Counters, Unread};
use aegis_updates_node::host_machine::{
    Effect, EffectOutput, Failure, FailureKind, HealthProbe, Ledger,
};
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub use self::hooks::{HookRunner, Hooks};
pub use self::multi_file::SINGLE_BINARY_RELEASE;
use aegis_updates_host_database::{Adapter, AdapterError};
use aegis_updates_host_managers::{ManagerError, ProcessManager};
use aegis_updates_host_os::{DigestCache, ExecutorLock, Install, background, files, run_blocking};
use aegis_updates_host_release::{FetchConfig, Keyring, Prepared};

use crate::agent::effects::HostEffects;
use crate::agent::ledger_file::LedgerFile;
use crate::availability::readiness::ReadinessSwitch;
use crate::cluster_link::ClusterLink;
use crate::protection::{Protector, reboot};
use crate::supervisor::{LeaderGuard, RoleRecorder};

const SHARED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Performs actions on this host's files, the database's process and the database's API.
pub struct Executor {
    /// Stores the ledger, the durable record of this host's progress.
    ledger: LedgerFile,
    /// The client for the database's HTTP API.
    adapter: Arc<Adapter>,
    process: Arc<dyn ProcessManager>,
    link: Arc<dyn ClusterLink>,
    paths: HostPaths,
    hook_runner: Arc<HookRunner>,
    /// Runs the data checks, which detect records lost in a restart. `None` disables them.
    protector: Option<Protector>,
    /// The file lock that lets only one daemon modify this host. Child processes inherit it.
    lock: ExecutorLock,
    digests: Arc<DigestCache>,
    crashes: crashes::CrashTracker,
    /// Moves the database's own leader role to another node before a restart.
    handovers: handover::Handovers,
    /// Records whether the database leads its replication group. `leader_guard` reads that record.
    role_recorder: RoleRecorder,
    /// Delays the start of a database that crashed as its group's leader, because its followers would
    /// replace their newer data with its own.
    leader_guard: Mutex<LeaderGuard>,
    /// The copy of the new binary that waits next to the install path, if this daemon has verified it.
    /// The mutex also serializes all work on that copy and on the installed binary.
    prepared_binary: Arc<Mutex<Option<Prepared>>>,
    /// The binaries that the ledger references, which must not be pruned.
    needed_binaries: Arc<std::sync::Mutex<BTreeSet<Digest>>>,
    /// When unused binaries were last pruned.
    last_pruned: std::sync::Mutex<Option<Instant>>,
    /// The most recent prefetch of an upcoming release.
    prefetch: std::sync::Mutex<fetching::PrefetchTask>,
    /// Whether the ledger allows client traffic. The ledger is saved before each action starts.
    is_in_rotation: AtomicBool,
    /// Set before a drain if the fence will make clients wait instead of refusing them. Holds the
    /// plan's ID, and whether a configured hook controls a load balancer. `needless_waits` reads it.
    clients_wait_in: watch::Sender<Option<(PlanId, bool)>>,
    /// The latest ledger and health probe.
    latest: watch::Sender<latest::Latest>,
    /// Held while the service's configuration is changed.
    service_lock: Mutex<()>,
    /// Whether a plan has pointed PM2's saved process list at the private copy, while the running PM2
    /// still starts the shared binary. Reported in the node's status.
    has_saved_list_edit: AtomicBool,
    /// Why a reboot may leave the database down, with the remedy. Reported in the node's status.
    boot_warning: watch::Sender<Option<String>>,
    /// Held while the units that depend on the database are stopped or started.
    dependents_lock: Mutex<()>,
    /// Keeps the shared binary up to date. `None` if this node shares no binary.
    follower: Option<shared_binary::Follower>,
    /// See `with_statement_check`.
    watches_statements: bool,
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
            clients_wait_in: watch::Sender::default(),
            latest: watch::Sender::default(),
            service_lock: Mutex::default(),
            has_saved_list_edit: AtomicBool::new(false),
            boot_warning: watch::Sender::default(),
            dependents_lock: Mutex::default(),
            follower: None,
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

    /// Checks before the download that this host supports everything that the plan needs: its named
    /// hooks, the handover of in-flight work and a data-directory copy.
    async fn check_capabilities(
        &self,
        hooks: &[HookName],
        hands_over_work: bool,
        copy_data: bool,
    ) -> Result<(), Failure> {
        self.hook_runner.require_named(hooks).await?;
        if hands_over_work {
            let supported = self.adapter.can_delegate();
            supported.map_err(|error| Failure::new(FailureKind::Permanent, error.to_string()))?;
        }
        if copy_data {
            self.check_can_copy_data().await?;
        }
        Ok(())
    }

    /// Waits until the clients of a drained node have disconnected. With `only_running`, it waits only
    /// for the requests in progress and the load balancers' connections. The wait also ends if the
    /// database hangs, because its requests would never finish.
    async fn wait_for_clients(
        &self,
        time_limit: Millis,
        only_running: bool,
    ) -> Result<EffectOutput, Failure> {
        let clients = async {
            match only_running {
                true => self.wait_for_requests_and_balancers(time_limit).await,
                false => self.wait_drained(time_limit, None).await,
            }
        };
        let Some(protector) = &self.protector else {
            return clients.await;
        };
        tokio::select! {
            result = clients => result,
            _ = protector.silence.await_hang() => Ok(EffectOutput::Nothing),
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
                // This action precedes a rollback to `digest`. `restore` names a database backup that
                // must be restored too.
                if let Some(backup) = restore {
                    self.check_can_restore(backup).await?;
                    self.check_restore_consent(*digest).await?;
                }
                // If data must be restored before the start, the service must be able to keep the
                // database stopped, so check it now. Any other rollback must not be blocked by its
                // service: it can keep the database stopped by removing the binary's execute
                // permission.
                if restore.is_some() || self.has_whole_copy(*digest).await {
                    self.check_service().await?;
                }
                self.stage_rollback(digest).await
            }
            Effect::Drain { hooks, timeout } => {
                // A drain that precedes a restart repeats the preparations of `before_drain`, and
                // reports a failure. An operator's drain needs none.
                if self.latest.borrow().updating_to().is_some() {
                    self.prepare_service(false).await?;
                    self.prepare_shared().await;
                }
                self.drain(hooks, *timeout).await
            }
            Effect::WaitDrained {
                timeout,
                only_running,
            } => self.wait_for_clients(*timeout, *only_running).await,
            Effect::Undrain => self.undrain().await,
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
                // `steps_aside` marks a rollback's last attempt to start. That attempt runs without the
                // fence, in case the firewall rules are what keeps the database from starting.
                if *steps_aside {
                    self.step_aside(*digest).await;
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
                // If the start has failed without the rules, resume storing the peers' replicated
                // writes. After a successful start, `start` has already done so.
                self.step_back(false).await;
                started
            }
            Effect::Data(effect) => self.run_data_effect(effect, cancel).await,
            Effect::AskPeers { timeout } => self.ask_peers(*timeout).await,
            Effect::Check { hooks, timeout } => self.check(hooks, *timeout).await,
        }
    }
}

impl HostEffects for Executor {
    fn invalidate_cache(&self) {
        self.process.invalidate_cache();
    }

    /// Saves the ledger. It also updates what the executor derives from the ledger, such as the
    /// binaries that must not be pruned.
    fn persist_ledger(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>> {
        self.record_needed(ledger);
        self.latest
            .send_modify(|it| it.ledger = Some(ledger.clone()));
        self.is_in_rotation
            .store(ledger.rotation.ready, Ordering::Relaxed);
        let (file, ledger) = (self.ledger.clone(), ledger.clone());
        Box::pin(run_blocking(move || file.save(&ledger)))
    }

    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        cancel: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<EffectOutput, Failure>> {
        // Downloading, copying and hashing a binary run at low priority while the database serves
        // clients. Once the node is out of rotation, they prolong its outage, so they run at normal
        // priority.
        let is_background = matches!(
            effect,
            Effect::Stage { .. } | Effect::BackUp { .. } | Effect::CheckBackup { .. }
        ) && self.is_in_rotation.load(Ordering::Relaxed);
        let work = Box::pin(self.run_effect(effect, cancel));
        Box::pin(async move { background::scope(is_background, work).await })
    }

    /// Probes the database. It also passes the result to the hang detection and the leader guard, and
    /// adds the state of a leadership handover.
    fn probe(&self, drained: bool, timeout: Millis) -> BoxFuture<'_, HealthProbe> {
        Box::pin(async move {
            let probe = self.probe_database(drained, timeout).await;
            if let Some(protector) = &self.protector {
                protector.silence.record(&probe, timeout, &self.adapter);
            }
            let probe = self.record_probe(probe).await;
            if self.has_restart_guard() {
                self.role_recorder.record(&probe, self.link.peers()).await;
            }
            self.with_handover(probe)
        })
    }

    /// Builds the health sample for the leader. It also runs an after-start hook that a killed daemon
    /// has missed, and advances a leadership handover.
    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        switch: &'a ReadinessSwitch,
    ) -> BoxFuture<'a, Sample> {
        // `persist_ledger` normally sets the latest ledger, but a restarted daemon may not call it for
        // a long time.
        self.latest.send_modify(|it| {
            it.ledger.get_or_insert_with(|| ledger.clone());
        });
        self.hook_runner.run_missed_after_start(ledger, probe);
        Box::pin(async move {
            let mut sample = self.build_sample(ledger, probe, switch).await;
            // If clients are still shut out after a failed restart, report why.
            if let Some(cause) = self.protector.as_ref().and_then(|it| it.fence.cause()) {
                cause.add_to(&mut sample);
            }
            self.track_handover(&ledger.node, &sample);
            sample
        })
    }

    fn statements(&self, may_log_in: bool) -> BoxFuture<'_, Result<Counters, Unread>> {
        match &*self.adapter {
            Adapter::Aegis(aegis) if self.watches_statements => {
                Box::pin(aegis.statement_counters(may_log_in))
            }
            _ => Box::pin(async { Err(Unread::Unsupported) }),
        }
    }

    fn renew_drain(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        Box::pin(async move { self.adapter.drain(&self.link.peers()).await })
    }

    fn before_drain(&self) -> BoxFuture<'_, Result<(), Failure>> {
        // An operator's drain restarts nothing.
        if self.latest.borrow().updating_to().is_none() {
            return Box::pin(async { Ok(()) });
        }
        Box::pin(async {
            let (service, (), ()) = tokio::join!(
                self.prepare_service(false),
                self.prepare_listener(),
                self.prepare_shared()
            );
            service
        })
    }

    /// Returns the waits for load balancers that this host can skip. It skips none unless
    /// `before_drain` has found that clients will wait at the fence in the active plan.
    fn needless_waits(&self) -> &'static [BalancerWait] {
        let active_plan = self.link.active_plan().map(|plan| plan.id);
        let clients_wait_in = *self.clients_wait_in.borrow();
        let (Some((plan, has_hooks)), Some(protector)) = (clients_wait_in, &self.protector) else {
            return &[];
        };
        if active_plan != Some(plan) {
            &[]
        } else if !has_hooks && protector.site.readiness.has_no_balancer() {
            &BalancerWait::ALL
        } else {
            // A load balancer may exist, and still needs time to notice each change of readiness. Only
            // the wait for clients to disconnect is needless, because they wait at the fence.
            &[BalancerWait::Drain]
        }
    }

    fn after_update(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.follow_shared().await == Ok(true) {
                sleep(SHARED_POLL_INTERVAL).await;
            }
        })
    }

    fn maintain_service(&self) -> BoxFuture<'_, Result<(), DataError>> {
        Box::pin(async move {
            self.boot_warning
                .send_replace(self.process.boot_warning().await);
            let followed = self.follow_shared().await;
            followed.and(self.clean_up_service().await)
        })
    }

    fn protector(&self) -> Option<&Protector> {
        self.protector.as_ref()
    }

    /// Restarts the process manager if it has died. The driver calls this every second, so it also runs
    /// the periodic housekeeping.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, ManagerError>> {
        Box::pin(async move {
            self.prune().await;
            // Store the release repository's root metadata as this host's trust anchor.
            self.pin_root().await;
            self.start_prefetch();
            self.hook_runner.retry_undrain_hook();
            if let Some(protector) = &self.protector {
                protector.maintain().await;
            }
            // Record that the database's current settings work, once it is healthy with them.
            self.settle_settings().await;
            // After a failed restart, let clients in if the fence no longer protects any data.
            self.review_fence().await;
            self.start_dependents().await?;
            self.process.ensure_manager_running().await
        })
    }
}
