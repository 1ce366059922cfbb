//! Tests the driver, the loop that runs the host state machine's actions (`Effect`), such as
//! draining or stopping the database. The host and the cluster are in-memory fakes.
//!
//! The ledger is the host's durable record of its progress. The driver must persist it before
//! performing an action or reporting a result. The driver also sets the readiness switch, which
//! tells the load balancer whether to route clients to the database.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_host::testing::HostEffects;
use aegis_updates_host::{Driver, ReadinessState, ReadinessSwitch};
use aegis_updates_host_database::AdapterError;
use aegis_updates_host_os::{BootClock, files, since_boot_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{Database, IntentResult};
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{Effect, EffectOutput, Failure, HealthProbe, Host, Ledger};
use aegis_updates_node::host_model::HostModel;
use aegis_updates_testbed::chaos::harness::model_effects::sample_of;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::fake_cluster::FakeCluster;

/// The duration of a simulated ledger write. Writes and actions take time, so that the tests catch
/// a driver that does not wait for them.
const WRITE_DELAY: Duration = Duration::from_millis(3);

/// A host whose files and processes are plain values. It records a violation if an action runs
/// while the persisted ledger does not list it as in flight.
struct ModelHost {
    cluster: Arc<FakeCluster>,
    switch: ReadinessSwitch,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The ledger as it was last persisted.
    persisted_ledger: Ledger,
    /// Writing the ledger fails with a full disk when it would record this action.
    disk_full_at: Option<&'static str>,
    host: HostModel,
    /// The database passes its own health check.
    passes_health_check: bool,
    /// The database listens on a different port than the daemon is configured to probe.
    wrong_port: bool,
    /// Each probe takes this long, and then waits for the database until its timeout.
    hangs_after: Option<Duration>,
    probe_count: u32,
    /// The names of the actions that were started, in order.
    effects: Vec<&'static str>,
    violations: Vec<String>,
}

fn binary(version: &str) -> Binary {
    Binary {
        version: version.to_owned(),
        digest: Digest::of(version.as_bytes()),
    }
}

impl ModelHost {
    fn new() -> Arc<Self> {
        let mut host = HostModel::started(binary("1.0.0").digest);
        host.staged.insert(binary("1.1.0").digest);
        Arc::new(Self {
            cluster: Arc::new(FakeCluster::new()),
            switch: ReadinessSwitch::new(ReadinessState::Ready, "as before"),
            inner: Mutex::new(Inner {
                persisted_ledger: Ledger::new("n1".parse().unwrap()),
                disk_full_at: None,
                host,
                passes_health_check: true,
                wrong_port: false,
                hangs_after: None,
                probe_count: 0,
                effects: Vec::new(),
                violations: Vec::new(),
            }),
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    /// Runs a driver on this host until it is stopped or fails.
    async fn drive(self: Arc<Self>, stop: watch::Receiver<bool>) -> Result<(), files::Error> {
        let driver = Driver {
            host: Host::new(self.inner().persisted_ledger.clone()),
            effects: self.clone(),
            link: self.cluster.clone(),
            readiness: self.switch.clone(),
            clock: BootClock::read().unwrap(),
        };
        driver.run(stop).await
    }

    /// Instructs the host to update from 1.0.0 to 1.1.0.
    fn request_update(&self) {
        self.cluster.set_intent(Goal::Update {
            target: binary("1.1.0"),
            rollback_target: binary("1.0.0"),
            back_up_data: false,
            is_rollback_plan: false,
            irreversible: false,
        });
    }
}

impl Inner {
    /// Records a violation unless the persisted ledger lists `effect` as in flight. `when` starts
    /// the message.
    fn check_in_ledger(&mut self, effect: &Effect, when: &str) {
        let recorded = self
            .persisted_ledger
            .in_flight
            .as_ref()
            .map(|flight| &flight.effect);
        if recorded != Some(effect) {
            let name = effect.name();
            self.violations.push(format!(
                "{when} {name} the ledger on disk records {recorded:?}"
            ));
        }
    }
}

impl HostEffects for ModelHost {
    fn persist_ledger(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>> {
        let ledger = ledger.clone();
        Box::pin(async move {
            sleep(WRITE_DELAY).await;
            let mut inner = self.inner();
            let next = ledger.in_flight.as_ref().map(|flight| flight.effect.name());
            if next.is_some() && next == inner.disk_full_at {
                let full = std::io::ErrorKind::StorageFull.into();
                return Err(files::io_context("write", "ledger.json".as_ref())(full));
            }
            inner.persisted_ledger = ledger;
            Ok(())
        })
    }

    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        _: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<EffectOutput, Failure>> {
        Box::pin(async move {
            self.inner().check_in_ledger(effect, "before");
            self.inner().effects.push(effect.name());
            // Take longer than a ledger write, so that a result persisted too early is on disk by
            // the next check.
            sleep(5 * WRITE_DELAY).await;
            let mut inner = self.inner();
            inner.check_in_ledger(effect, "at the end of");
            inner.host.apply(effect, since_boot_ms())
        })
    }

    fn probe(&self, drained: bool, response_timeout: Millis) -> BoxFuture<'_, HealthProbe> {
        let mut inner = self.inner();
        inner.probe_count += 1;
        let known = [binary("1.0.0"), binary("1.1.0")];
        let running_binary = known
            .into_iter()
            .find(|known| Some(known.digest) == inner.host.running);
        let probe = HealthProbe {
            at_ms: since_boot_ms(),
            database: Database {
                digest: inner.host.running,
                installed: Some(inner.host.installed),
                healthy: running_binary.is_some(),
                version: running_binary.map(|running_binary| running_binary.version),
                drained,
            },
            inspected_ms: 0,
            waited_ms: 0,
            reports_healthy: inner.passes_health_check,
            has_response: false,
            is_access_refused: false,
            process_error: inner
                .wrong_port
                .then(|| "its process listens on port 1".to_owned()),
            process: inner.host.identity(),
            detail: None,
            serves_alone: false,
            replication: None,
            manager: Default::default(),
        };
        let hangs_after = inner.hangs_after;
        Box::pin(async move {
            if let Some(inspection) = hangs_after {
                sleep(inspection + response_timeout.as_duration()).await;
            }
            probe
        })
    }

    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        _: &'a ReadinessSwitch,
    ) -> BoxFuture<'a, Sample> {
        Box::pin(async move { sample_of(ledger, probe, ledger.rotation.ready) })
    }

    fn renew_drain(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test]
async fn ledger_records_each_action_for_its_whole_duration() {
    let model = ModelHost::new();
    let (stop, stopped) = watch::channel(false);
    let driver_task = tokio::spawn(model.clone().drive(stopped));
    model.request_update();
    let result = timeout(NODE_TIMEOUT, model.cluster.wait_for_result())
        .await
        .unwrap();
    assert!(matches!(result, IntentResult::Updated { .. }), "{result:?}");
    wait_until(
        NODE_TIMEOUT,
        "the new binary is backed up as the last good one",
        async || {
            let ledger = model.inner().persisted_ledger.clone();
            ledger.in_flight.is_none()
                && ledger.binaries.backed_up == ledger.binaries.last_good.map(|good| good.digest)
        },
    )
    .await;
    stop.send(true).unwrap();
    driver_task.await.unwrap().unwrap();
    let inner = model.inner();
    assert_eq!(inner.violations, Vec::<String>::new());
    for name in ["drain", "back_up", "prepare", "swap", "stop", "start"] {
        assert!(inner.effects.contains(&name), "{name}: {:?}", inner.effects);
    }
    assert_eq!(inner.persisted_ledger.in_flight, None);
}

/// Otherwise a wrong port in every host's configuration would drain all databases at once.
#[tokio::test]
async fn wrong_probe_port_does_not_drain_database() {
    let model = ModelHost::new();
    (model.inner().passes_health_check, model.inner().wrong_port) = (false, true);
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(model.clone().drive(stopped));
    wait_until(NODE_TIMEOUT, "the database was probed", async || {
        model.inner().probe_count > 2
    })
    .await;
    // The switch still has its initial reason, so the driver has not changed it.
    assert_eq!(model.switch.current().reason, "as before");
    model.inner().wrong_port = false;
    wait_until(
        NODE_TIMEOUT,
        "the database's own health check applies",
        async || model.switch.current().state == ReadinessState::Drained,
    )
    .await;
}

/// The driver's own limit of 90 s must allow for a slow process manager, and must not include the
/// wait for the database.
#[tokio::test(start_paused = true)]
async fn slow_probe_of_a_hung_database_is_not_discarded() {
    let model = ModelHost::new();
    model.inner().passes_health_check = false;
    model.inner().hangs_after = Some(Duration::from_secs(89));
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(model.clone().drive(stopped));
    sleep(Duration::from_secs(90)).await;
    wait_until(2 * NODE_TIMEOUT, "the node leaves rotation", async || {
        model.switch.current().state == ReadinessState::Drained
    })
    .await;
}

/// The daemon cannot find the process if the host hides processes or the configuration names
/// another binary.
#[tokio::test]
async fn responding_database_stays_ready_without_visible_process() {
    let model = ModelHost::new();
    model.inner().host.running = None;
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn(model.clone().drive(stopped));
    let wait_for_reason = async |reason: &str| {
        wait_until(NODE_TIMEOUT, reason, async || {
            model.switch.current().reason == reason
        })
        .await;
        model.switch.current().state
    };
    assert_eq!(
        wait_for_reason("the database is healthy").await,
        ReadinessState::Ready
    );
    model.inner().passes_health_check = false;
    assert_eq!(
        wait_for_reason("the database is not healthy").await,
        ReadinessState::Drained
    );
}

#[tokio::test]
async fn ledger_write_failure_skips_action_and_stops_driver() {
    for name in ["drain", "prepare", "swap", "stop", "start"] {
        let model = ModelHost::new();
        model.inner().disk_full_at = Some(name);
        model.request_update();
        let (_stop, stopped) = watch::channel(false);
        let outcome = timeout(NODE_TIMEOUT, model.clone().drive(stopped))
            .await
            .unwrap();
        assert!(outcome.unwrap_err().is_disk_full(), "{name}");
        // Give any action that the driver has already started time to appear.
        sleep(10 * WRITE_DELAY).await;
        let started_actions = model.inner().effects.clone();
        assert!(
            !started_actions.contains(&name),
            "{name} ran although the ledger write failed: {started_actions:?}"
        );
    }
}
