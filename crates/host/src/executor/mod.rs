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
//! - A *shared binary* is one file from which several nodes of this host were started. So that they can be
//!   updated one at a time, a plan points each node's service at a *private copy* of that file. The daemons
//!   also update the shared file itself, to the highest version that those nodes run.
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

/// The pause between two attempts of `after_update` to update the shared binary.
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
    /// Some databases elect a leader among their own nodes, independently of the daemons' Raft leader. This
    /// moves that role to another node before a restart.
    handovers: handover::Handovers,
    /// Records whether the database leads its replication group. `leader_guard` reads that record.
    role_recorder: RoleRecorder,
    /// Delays the start of a database that crashed as its group's leader. If it came back as the leader,
    /// its followers would replace their newer data with its older data.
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
    /// Set before a drain if the fence will make clients wait instead of refusing them. Holds the plan's
    /// ID, and whether a hook (a command that the operator has configured) controls a load balancer.
    /// `needless_waits` reads it.
    clients_wait_in: watch::Sender<Option<(PlanId, bool)>>,
    /// The latest ledger and health probe.
    latest: watch::Sender<latest::Latest>,
    /// Held while the service's configuration is changed.
    service_lock: Mutex<()>,
    /// PM2 has a process list in memory, and a saved one that it loads at boot. This is true if a plan has
    /// pointed the saved list at the private copy, while the list in memory still names the shared binary.
    /// Reported in the node's status.
    has_saved_list_edit: AtomicBool,
    /// Why a reboot may leave the database down, with the remedy. Reported in the node's status.
    boot_warning: watch::Sender<Option<String>>,
    /// Held while the units that depend on the database are stopped or started.
    dependents_lock: Mutex<()>,
    /// Keeps the shared binary up to date. `None` if this node shares no binary.
    follower: Option<shared_binary::Follower>,
    /// Whether the host reads the database's counters of failed statements.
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

    /// Checks before the download that this host supports everything that the plan needs: the named
    /// `hooks`, passing the database's sessions to its next process (`hands_over_work`), and copying the
    /// data directory (`copy_data`).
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
                // A rollback may restore all data, from a database backup or from a copy of the whole data
                // directory. The process manager must not start the database meanwhile, so check now that
                // the service allows keeping it stopped. Any other rollback skips the check, which could
                // only block it: removing the binary's execute permission is enough there.
                if restore.is_some() || self.has_whole_copy(*digest).await {
                    self.check_service().await?;
                }
                self.stage_rollback(digest).await
            }
            Effect::Drain { hooks, timeout } => {
                // A drain that precedes a restart prepares the service and the shared binary again.
                // `before_drain` has already tried that, but only a failure here is reported. An operator's
                // drain restarts nothing, so it needs no preparation.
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
                // If the database does not start even in a rollback, the firewall rules may be the cause.
                // The host then makes a last attempt (`steps_aside`), before which `step_aside` removes the
                // rules.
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
                // If that last attempt has failed, `step_back` makes the listener store the peers'
                // replicated writes again. If the attempt has succeeded, `start` has already done that.
                // After an ordinary start, the call does nothing.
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

    /// Probes the database, and adds the progress of a leadership handover to the result. The result is
    /// also used to detect a hung database, and to record the database's role for `leader_guard`.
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

    /// Builds the health sample for the Raft leader, and advances a handover of the database's leader role.
    /// If the previous daemon was killed before it ran the hook that follows a start of the database, this
    /// also runs that hook.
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

    /// Reads how many SQL statements Aegis has run, and how many of them have failed.
    fn statements(&self, may_log_in: bool) -> BoxFuture<'_, Result<Counters, Unread>> {
        match &*self.adapter {
            Adapter::Aegis(aegis) if self.watches_statements => {
                Box::pin(aegis.statement_counters(may_log_in))
            }
            _ => Box::pin(async { Err(Unread::Unsupported) }),
        }
    }

    /// Asks the database again to drain, because some databases end a drain automatically.
    fn renew_drain(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        Box::pin(async move { self.adapter.drain(&self.link.peers()).await })
    }

    /// Prepares the service, the listener and the shared binary for a restart, while the node still serves.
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

    /// An update normally waits for load balancers and clients to react to a drain, so that no request
    /// fails. Returns the waits that this host can skip. It skips none unless `before_drain` has found that
    /// the fence will make clients wait during the active plan.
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

    /// If the shared binary is due to be updated, waits until that is done or has failed.
    fn after_update(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.follow_shared().await == Ok(true) {
                sleep(SHARED_POLL_INTERVAL).await;
            }
        })
    }

    /// Refreshes `boot_warning`, updates the shared binary if that is due, and removes what a finished plan
    /// has added to the service.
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
            // Once the restarted database is healthy, record that its arguments and environment work.
            self.settle_settings().await;
            // After a failed restart, let clients in if the fence no longer protects any data.
            self.review_fence().await;
            // Start the units that depend on the database, if its restart has stopped them.
            self.start_dependents().await?;
            self.process.ensure_manager_running().await
        })
    }
}
