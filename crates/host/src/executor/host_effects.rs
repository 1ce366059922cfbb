//! Implements `HostEffects`, the interface through which the driver (the host's event loop) calls the
//! executor: to run an action, to probe the database, and for the periodic housekeeping. Most methods only
//! put calls to the sibling modules in order. `protector` is `None` on a host that runs no data checks.

use std::sync::atomic::Ordering;

use aegis_updates_host_database::{Adapter, AdapterError};
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::{background, files, run_blocking};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::statements::{Counters, Unread};
use aegis_updates_node::host_machine::{Effect, EffectOutput, Failure, HealthProbe, Ledger};
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::agent::effects::HostEffects;
use crate::availability::readiness::ReadinessSwitch;
use crate::protection::Protector;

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
        let is_heavy = matches!(
            effect,
            Effect::Stage { .. } | Effect::BackUp { .. } | Effect::CheckBackup { .. }
        );
        let is_background = is_heavy && self.is_in_rotation.load(Ordering::Relaxed);
        let work = Box::pin(self.run_effect(effect, cancel));
        Box::pin(async move { background::scope(is_background, work).await })
    }

    /// Probes the database, and adds the progress of a leadership handover to the result. The result is
    /// also used to detect a hung database, and to record the database's role, so that the supervisor does
    /// not restart a former primary that would overwrite its replicas (`leader_guard`).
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
                self.prepare_service(),
                self.prepare_listener(),
                self.prepare_shared_file()
            );
            service
        })
    }

    fn needless_waits(&self) -> &'static [BalancerWait] {
        self.skippable_waits()
    }

    /// If the shared binary is due to be updated, waits until that is done or has failed.
    fn after_update(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.await_shared_file())
    }

    /// Refreshes `boot_warning`, updates the *shared binary* (the file from which several nodes of this host
    /// were started) if that is due, and removes what a finished plan has added to the service.
    fn maintain_service(&self) -> BoxFuture<'_, Result<(), DataError>> {
        Box::pin(async move {
            self.boot_warning
                .send_replace(self.process.boot_warning().await);
            let synced = self.sync_shared_file().await;
            let cleaned = self.clean_up_service().await;
            synced.and(cleaned)
        })
    }

    fn protector(&self) -> Option<&Protector> {
        self.protector.as_ref()
    }

    /// Restarts the process manager if it has died. The driver calls this every second, so it also runs
    /// the periodic housekeeping, in this order:
    ///
    /// - Remove unused binaries, store the repository's signing keys, and download the next release early.
    /// - Retry the undrain hook, and delete the expired copies of the data.
    /// - After a restart, make an edit of the settings permanent, let clients in if a failed restart no longer
    ///   needs its fence, and start the units that depend on the database.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, ManagerError>> {
        Box::pin(async move {
            self.prune().await;
            self.pin_root().await;
            self.start_prefetch();
            self.hook_runner.retry_undrain_hook();
            if let Some(protector) = &self.protector {
                protector.maintain().await;
            }
            self.settle_settings().await;
            self.review_fence().await;
            self.start_dependents().await?;
            self.process.ensure_manager_running().await
        })
    }
}
