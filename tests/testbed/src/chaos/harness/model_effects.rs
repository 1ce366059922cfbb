//! Implements the actions with which a daemon updates its database (`HostEffects`), such as drain,
//! stop, swap and start, on a chaos test's in-memory model of a host. Each action has a random
//! delay before and after its effect, so a daemon can be killed on either side of it.
//!
//! The module also serves health probes, and saves the ledger to a real file.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host::testing::HostEffects;
use aegis_updates_host::{LedgerFile, ReadinessState, ReadinessSwitch};
use aegis_updates_host_database::AdapterError;
use aegis_updates_host_os::{files, run_blocking, since_boot_ms};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_node::host_machine::{
    Effect, EffectOutput, Failure, FailureKind, HealthProbe, Ledger,
};
use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::helpers::healthy_sample;
use super::model_hosts::{Fleet, Hosts};
use crate::simulation::random::Random;
use crate::simulation::world::host::{Behaviour, Release};

/// The actions of the daemon on the host `name`.
pub struct ModelEffects {
    pub name: NodeName,
    pub fleet: Arc<Fleet>,
    pub file: LedgerFile,
    pub random: Mutex<Random>,
    /// The number of actions started so far, which gives each action its ID.
    pub action_count: AtomicU64,
}

/// A guard that marks the action as finished when it is dropped, including on cancellation.
struct ActionGuard<'a> {
    effects: &'a ModelEffects,
    number: u64,
}

impl Drop for ActionGuard<'_> {
    fn drop(&mut self) {
        let (name, number) = (&self.effects.name, self.number);
        self.effects
            .fleet
            .with(|hosts| hosts.record_action_end(name, number));
    }
}

impl HostEffects for ModelEffects {
    fn persist_ledger(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>> {
        let (file, ledger) = (self.file.clone(), ledger.clone());
        Box::pin(async move {
            let saved_ledger = ledger.clone();
            run_blocking(move || file.save(&ledger)).await?;
            self.fleet
                .with(|hosts| hosts.record_ledger(&self.name, &saved_ledger));
            Ok(())
        })
    }

    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        _: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<EffectOutput, Failure>> {
        Box::pin(async move {
            let number = self.action_count.fetch_add(1, Ordering::Relaxed);
            self.fleet
                .with(|hosts| hosts.record_action_start(&self.name, number, effect));
            let _guard = ActionGuard {
                effects: self,
                number,
            };
            self.sleep_random(1, 20).await;
            let result = match effect {
                Effect::Stop { timeout, .. } => self.stop(effect, *timeout).await,
                Effect::Stage { .. } => self.stage(effect).await,
                _ => self
                    .fleet
                    .with(|hosts| apply_effect(hosts, &self.name, effect)),
            };
            self.sleep_random(1, 20).await;
            result
        })
    }

    fn probe(&self, _: bool, _: Millis) -> BoxFuture<'_, HealthProbe> {
        Box::pin(async move {
            let at_ms = since_boot_ms();
            let (database, process) = self.fleet.with(|hosts| hosts.probe(&self.name));
            self.sleep_random(1, 10).await;
            HealthProbe {
                at_ms,
                inspected_ms: 0,
                waited_ms: 0,
                reports_healthy: database.healthy,
                has_response: false,
                is_access_refused: false,
                process_error: None,
                database,
                process,
                detail: None,
                serves_alone: false,
                replication: None,
                manager: Default::default(),
            }
        })
    }

    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        switch: &'a ReadinessSwitch,
    ) -> BoxFuture<'a, Sample> {
        Box::pin(async move {
            sample_of(
                ledger,
                probe,
                switch.current().state == ReadinessState::Ready,
            )
        })
    }

    fn renew_drain(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        Box::pin(async { Ok(()) })
    }
}

impl ModelEffects {
    async fn sleep_random(&self, min_ms: u64, max_ms: u64) {
        let ms = self.random.lock().unwrap().between(min_ms, max_ms);
        sleep(Duration::from_millis(ms)).await;
    }

    /// Models the download of a release, which fails while the release server (the origin) is down.
    async fn stage(&self, effect: &Effect) -> Result<EffectOutput, Failure> {
        self.sleep_random(5, 120).await;
        self.fleet.with(|hosts| {
            if since_boot_ms() < hosts.origin_down_until_ms {
                let message = "the origin does not answer";
                return Err(Failure::new(FailureKind::Transient, message));
            }
            // A release that only the HTTP API has named is healthy.
            if let Effect::Stage { target, .. } = effect {
                hosts
                    .releases
                    .entry(target.digest)
                    .or_insert_with(|| Release {
                        binary: target.clone(),
                        data_format: 0,
                        default_behaviour: Behaviour::Good,
                        overrides: Default::default(),
                    });
            }
            apply_effect(hosts, &self.name, effect)
        })
    }

    /// Signals the process once and waits for it to exit. A repeated call only continues to wait.
    async fn stop(&self, effect: &Effect, timeout: Millis) -> Result<EffectOutput, Failure> {
        let duration_ms = self.random.lock().unwrap().between(20, 250);
        self.fleet
            .with(|hosts| apply_effect(hosts, &self.name, effect))?;
        self.fleet.with(|hosts| {
            let tracked = hosts.host_mut(&self.name);
            if let Some(process) = &mut tracked.host.model.running
                && !process.stopping
            {
                process.stopping = true;
                tracked.exits_at_ms = Some(since_boot_ms() + duration_ms);
                hosts.record_stop(&self.name);
                hosts.record_down_by_action(&self.name);
            }
        });
        let deadline_ms = since_boot_ms() + timeout.0;
        while self
            .fleet
            .with(|hosts| hosts.host_mut(&self.name).host.model.running.is_some())
        {
            if since_boot_ms() > deadline_ms {
                return Err(Failure::new(
                    FailureKind::TimedOut,
                    "the database did not stop in time",
                ));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(EffectOutput::Nothing)
    }
}

/// Applies an action to the host's model and records it for the invariants. After a `Stop`, the
/// process has yet to exit.
fn apply_effect(
    hosts: &mut Hosts,
    name: &NodeName,
    effect: &Effect,
) -> Result<EffectOutput, Failure> {
    let host = &mut hosts.host_mut(name).host;
    let was_in_rotation = host.ready && !host.model.drained;
    let was_down = host.model.running.is_none();
    let installed_before = host.model.installed;
    host.model.begin(effect, since_boot_ms())?;
    match *effect {
        Effect::Drain { .. } if was_in_rotation => hosts.record_down_by_action(name),
        Effect::Swap { digest, .. } if digest != installed_before => {
            hosts.record_swap(name, digest)
        }
        Effect::Start { .. } if was_down => hosts.start(name),
        Effect::AskPeers { .. } => return Ok(EffectOutput::Peers(hosts.peers_of(name))),
        _ => {}
    }
    hosts.host_mut(name).host.model.finish(effect)
}

/// Returns the sample that a model host sends after this probe.
pub fn sample_of(ledger: &Ledger, probe: &HealthProbe, ready: bool) -> Sample {
    let database = probe.database.clone();
    Sample {
        healthy: database.healthy,
        version: database.version,
        digest: database.digest,
        ready,
        drained: database.drained,
        generation: ledger.newest_generation,
        step: ledger.step(),
        ..healthy_sample()
    }
}
