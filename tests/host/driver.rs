//! Tests the driver, which runs the host state machine's actions (`Effect`), against a model host.
//!
//! The ledger is the host's durable record of its progress. The driver must persist it before
//! performing an action or reporting a result.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::fleet::intent::Goal;
use aegis_updates_core::fleet::observation::{Answer, Database};
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::host_machine::{Effect, Failure, Gave, HealthProbe, Host, Ledger, Process};
use aegis_updates_core::plans::spec::Binary;
use aegis_updates_host::boot::Boot;
use aegis_updates_host::driver::Driver;
use aegis_updates_host::effects::HostEffects;
use aegis_updates_host::readiness::{State, Switch};
use aegis_updates_host::{adapter, boot, files};
use aegis_updates_testbed::support::node::PATIENCE;
use aegis_updates_testbed::support::wait::wait_until;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::log::Log;

/// The delay of a ledger write. The delays expose a driver that does not wait for a write or an
/// action.
const MOMENT: Duration = Duration::from_millis(3);

/// A host whose files and processes are plain values. It records every action that the ledger on
/// disk does not contain.
struct Model {
    log: Arc<Log>,
    switch: Switch,
    inner: Mutex<Inner>,
}

struct Inner {
    disk: Ledger,
    /// Writing the ledger fails with a full disk when it would record this action.
    full_at: Option<&'static str>,
    running: Option<Digest>,
    answers: bool,
    /// The database listens on a different port than the daemon is configured to probe.
    elsewhere: bool,
    looks: u32,
    installed: Digest,
    pid: u32,
    effects: Vec<&'static str>,
    wrong: Vec<String>,
}

fn binary(version: &str) -> Binary {
    Binary {
        version: version.to_owned(),
        digest: Digest::of(version.as_bytes()),
    }
}

impl Model {
    fn new() -> Arc<Self> {
        let old = binary("1.0.0").digest;
        Arc::new(Self {
            log: Arc::new(Log::new()),
            switch: Switch::new(State::Ready, "as before"),
            inner: Mutex::new(Inner {
                disk: Ledger::new("n1".parse().unwrap()),
                full_at: None,
                running: Some(old),
                answers: true,
                elsewhere: false,
                looks: 0,
                installed: old,
                pid: 1,
                effects: Vec::new(),
                wrong: Vec::new(),
            }),
        })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    async fn drive(self: &Arc<Self>, stop: watch::Receiver<bool>) -> Result<(), files::Error> {
        let driver = Driver {
            host: Host::new(self.inner().disk.clone()),
            effects: self.clone(),
            link: self.log.clone(),
            switch: self.switch.clone(),
            boot: Boot::read().unwrap(),
        };
        driver.run(stop).await
    }

    fn update(&self) {
        self.log.intend(Goal::Update {
            target: binary("1.1.0"),
            rollback_target: binary("1.0.0"),
            back_up_data: false,
            returns: false,
            irreversible: false,
        });
    }
}

impl Inner {
    fn is_in_ledger(&mut self, effect: &Effect, when: &str) {
        let noted = self.disk.flight.as_ref().map(|flight| &flight.act);
        if noted != Some(effect) {
            let name = effect.name();
            self.wrong
                .push(format!("{when} {name} the ledger on disk says {noted:?}"));
        }
    }

    fn change(&mut self, effect: &Effect) -> Gave {
        match effect {
            Effect::Swap { digest, .. } => self.installed = *digest,
            Effect::Stop { .. } => self.running = None,
            Effect::Start { digest, .. } => {
                self.running = Some(self.installed);
                self.pid += 1;
                let process = self.process();
                return Gave::Started {
                    process,
                    digest: *digest,
                };
            }
            _ => {}
        }
        Gave::Nothing
    }

    fn process(&self) -> Process {
        Process {
            pid: self.pid,
            started: u64::from(self.pid),
            kept: true,
        }
    }
}

impl HostEffects for Model {
    fn keep(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>> {
        let ledger = ledger.clone();
        Box::pin(async move {
            sleep(MOMENT).await;
            let mut inner = self.inner();
            let next = ledger.flight.as_ref().map(|flight| flight.act.name());
            if next.is_some() && next == inner.full_at {
                let full = std::io::ErrorKind::StorageFull.into();
                return Err(files::at("write", "ledger.json".as_ref())(full));
            }
            inner.disk = ledger;
            Ok(())
        })
    }

    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        _: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<Gave, Failure>> {
        Box::pin(async move {
            self.inner().is_in_ledger(effect, "before");
            self.inner().effects.push(effect.name());
            // Take longer than a ledger write, so that a result persisted too early is on disk by
            // the next check.
            sleep(5 * MOMENT).await;
            let mut inner = self.inner();
            inner.is_in_ledger(effect, "at the end of");
            Ok(inner.change(effect))
        })
    }

    fn probe(&self, drained: bool, _: Millis) -> BoxFuture<'_, HealthProbe> {
        let mut inner = self.inner();
        inner.looks += 1;
        let known = [binary("1.0.0"), binary("1.1.0")];
        let runs = known
            .into_iter()
            .find(|known| Some(known.digest) == inner.running);
        let probe = HealthProbe {
            at_ms: boot::now_ms(),
            database: Database {
                digest: inner.running,
                installed: Some(inner.installed),
                healthy: runs.is_some(),
                version: runs.map(|runs| runs.version),
                drained,
            },
            answers: inner.answers,
            unseen: inner
                .elsewhere
                .then(|| "its process listens on port 1".to_owned()),
            process: inner.running.map(|_| inner.process()),
            detail: None,
            serves_alone: false,
            managed: Default::default(),
        };
        Box::pin(async { probe })
    }

    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        _: &'a Switch,
    ) -> BoxFuture<'a, Sample> {
        let database = probe.database.clone();
        Box::pin(async move {
            Sample {
                healthy: database.healthy,
                version: database.version,
                digest: database.digest,
                ready: ledger.ready,
                drained: database.drained,
                safe_to_stop: Ok(()),
                disk_free_bytes: 1 << 40,
                generation: ledger.newest,
                step: ledger.step(),
                remarks: Default::default(),
            }
        })
    }

    fn drain_again(&self) -> BoxFuture<'_, Result<(), adapter::Error>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test]
async fn the_ledger_on_disk_holds_an_effect_from_before_its_begin_until_after_its_end() {
    let model = Model::new();
    let (stop, stopped) = watch::channel(false);
    let driving = tokio::spawn({
        let model = model.clone();
        async move { model.drive(stopped).await }
    });
    model.update();
    let answer = timeout(PATIENCE, model.log.answer()).await.unwrap();
    assert!(matches!(answer, Answer::Updated { .. }), "{answer:?}");
    wait_until(PATIENCE, "the new binary is kept", async || {
        let disk = model.inner().disk.clone();
        disk.flight.is_none() && disk.kept == disk.good.map(|good| good.digest)
    })
    .await;
    stop.send(true).unwrap();
    driving.await.unwrap().unwrap();
    let inner = model.inner();
    assert_eq!(inner.wrong, Vec::<String>::new());
    for name in ["drain", "back_up", "prepare", "swap", "stop", "start"] {
        assert!(inner.effects.contains(&name), "{name}: {:?}", inner.effects);
    }
    assert_eq!(inner.disk.flight, None);
}

/// Otherwise a wrong port in every host's configuration would drain all databases at once.
#[tokio::test]
async fn a_database_that_is_asked_at_the_wrong_port_keeps_its_clients() {
    let model = Model::new();
    (model.inner().answers, model.inner().elsewhere) = (false, true);
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn({
        let model = model.clone();
        async move { model.drive(stopped).await }
    });
    wait_until(PATIENCE, "the database was probed", async || {
        model.inner().looks > 2
    })
    .await;
    assert_eq!(model.switch.now().reason, "as before");
    model.inner().elsewhere = false;
    wait_until(
        PATIENCE,
        "the database's own health check applies",
        async || model.switch.now().state == State::Drained,
    )
    .await;
}

/// The daemon cannot find the process if the host hides processes or the configuration names
/// another binary.
#[tokio::test]
async fn a_database_that_answers_stays_in_the_balancer_though_no_process_is_found() {
    let model = Model::new();
    model.inner().running = None;
    let (_stop, stopped) = watch::channel(false);
    tokio::spawn({
        let model = model.clone();
        async move { model.drive(stopped).await }
    });
    let says = async |reason: &str| {
        wait_until(PATIENCE, reason, async || {
            model.switch.now().reason == reason
        })
        .await;
        model.switch.now().state
    };
    assert_eq!(says("the database is healthy").await, State::Ready);
    model.inner().answers = false;
    assert_eq!(says("the database is not healthy").await, State::Drained);
}

#[tokio::test]
async fn what_the_ledger_cannot_hold_is_not_done_and_ends_the_daemon() {
    for name in ["drain", "prepare", "swap", "stop", "start"] {
        let model = Model::new();
        model.inner().full_at = Some(name);
        model.update();
        let (_stop, stopped) = watch::channel(false);
        let ended = timeout(PATIENCE, model.drive(stopped)).await.unwrap();
        assert!(ended.unwrap_err().is_disk_full(), "{name}");
        // Give any action that the driver has already started time to appear.
        sleep(10 * MOMENT).await;
        let done = model.inner().effects.clone();
        assert!(
            !done.contains(&name),
            "{name} was done all the same: {done:?}"
        );
    }
}
