//! Runs one scenario: starts a plan through the public API and follows it in the journal. The load
//! generator and the observer run from before the plan's first step until after its last. Callers
//! such as `scenarios` inject any faults.

use std::time::Duration;

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::journal::fact::Fact;
use serde_json::Value;

use super::act::{Act, Expected};
use super::balancer::{Balancer, What};
use super::cluster::Cluster;
use super::error::Error;
use super::front::Front;
use super::journal::Journal;
use super::live::Live;
use super::load::{self, Load};
use super::observer::Observer;
use super::passes::StepFact;
use super::read_back::read_back;
use super::record::{Health, Record};
use super::wait::wait_until;

/// The load must reach 200 requests per second on at least 8 connections. The configured values are
/// higher because each connection waits for its response, so 8 would fall short on a busy machine.
pub const RATE_PER_S: u32 = 240;
pub const CONNECTIONS: u32 = 24;
pub const RATE_MIN_PER_S: f64 = 200.0;
/// How many requests must finish before the plan's first step, and again after its last.
const REQUESTS_AROUND: usize = 100;

/// The timeout of waits that normally take seconds, with slack for a loaded machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// The timeout of a whole plan.
const PLAN_PATIENCE: Duration = Duration::from_secs(180);
const LAP: Duration = Duration::from_millis(100);

const ENDED: [&str; 4] = ["Completed", "Failed", "RolledBack", "Cancelled"];

/// Describes a scenario: its name, its plan and its load.
#[derive(Debug, Clone)]
pub struct Script {
    /// Also used in the keys that the load writes, so scenarios on the same databases need
    /// different names.
    pub name: String,
    pub title: String,
    pub order: Order,
    pub quiet: bool,
    pub write_every: u64,
}

impl Script {
    /// Returns a scenario with progress output and the default load.
    pub fn new(name: &str, title: String, order: Order) -> Self {
        Self {
            name: name.to_owned(),
            title,
            order,
            quiet: false,
            write_every: load::WRITE_EVERY,
        }
    }
}

/// The request that starts a scenario's plan.
#[derive(Debug, Clone)]
pub enum Order {
    /// `POST /plan` with this body, then `/execute`.
    Roll(Value),
    /// `POST /plans/{id}/rollback` for a finished plan.
    Rollback(PlanId),
}

/// A running scenario.
#[derive(Debug)]
pub struct Scene {
    pub live: Live,
    pub journal: Journal,
    pub plan: PlanId,
    /// The number of journal records from before the scenario.
    begin: usize,
    shown: Shown,
    led_at_start: Option<String>,
    observer: Observer,
    front: Box<dyn Front>,
    load: Load,
    script: Script,
}

/// How many journal records, balancer events and failed requests have been printed.
#[derive(Debug, Default)]
struct Shown {
    records: usize,
    turns: usize,
    failed: usize,
}

impl Scene {
    /// Starts the built-in balancer, the observer and the load, and then the plan.
    pub async fn begin(cluster: &Cluster, script: Script) -> Result<Self, Error> {
        let backends = cluster.hosts.iter().map(|host| host.backend()).collect();
        let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let balancer = Balancer::start(any, backends, cluster.tools.clock)
            .await
            .map_err(Error::at("start", "the balancer"))?;
        Self::begin_behind(Box::new(balancer), cluster, script).await
    }

    /// Like `start`, but sends the load through the given balancer.
    pub async fn begin_behind(
        front: Box<dyn Front>,
        cluster: &Cluster,
        script: Script,
    ) -> Result<Self, Error> {
        let clock = cluster.tools.clock;
        let observed = cluster.hosts.iter().map(|host| host.observed()).collect();
        let observer =
            Observer::start(observed, clock).map_err(Error::at("start", "the observer"))?;
        all_healthy(cluster, &observer).await?;
        all_in_rotation(cluster, front.as_ref()).await?;
        let load = Load::start(
            &load::Plan {
                balancer: front.address(),
                connections: CONNECTIONS,
                rate_per_s: RATE_PER_S,
                write_every: script.write_every,
                prefix: format!("act-{}", script.name),
            },
            clock,
        );
        wait_until(PATIENCE, "the load generator is running", async || {
            load.sent() > REQUESTS_AROUND
        })
        .await?;
        let mut journal = Journal::new(cluster.api.clone());
        journal.read_on().await?;
        let begin = journal.records.len();
        let led_at_start = journal.leader().map(ToString::to_string);
        let live = Live::starting_now(clock, script.quiet);
        live.now(
            "demo",
            &format!("scenario {}: {}", script.name, script.title),
        );
        let plan = start_plan(cluster, &script.order, &script.name).await?;
        Ok(Self {
            live,
            journal,
            plan,
            begin,
            shown: Shown {
                records: begin,
                ..Shown::default()
            },
            led_at_start,
            observer,
            front,
            load,
            script,
        })
    }

    /// Fetches and prints new journal records. Returns all step events of this scenario so far.
    pub async fn follow(&mut self) -> Result<Vec<StepFact>, Error> {
        self.journal.read_on().await?;
        let records = self.journal.records.get(self.shown.records..);
        for record in records.unwrap_or_default() {
            if let Some(line) = self.journal.line(record) {
                self.live.at(record.at_ms, &line);
            }
        }
        self.shown.records = self.journal.records.len();
        self.show_traffic();
        let records = self.journal.records.get(self.begin..).unwrap_or_default();
        Ok(records
            .iter()
            .filter_map(|record| self.journal.step(record))
            .collect())
    }

    /// Follows the plan until it ends, and returns its final status. On a timeout, returns a
    /// description of its current status.
    pub async fn until_ended(&mut self, cluster: &mut Cluster) -> Result<String, Error> {
        let deadline = tokio::time::Instant::now() + PLAN_PATIENCE;
        loop {
            self.follow().await?;
            let status = self.status();
            if self.has_ended() {
                return Ok(status);
            }
            if let Some(why) = cluster.daemon_ended() {
                return Err(Error(why));
            }
            if tokio::time::Instant::now() >= deadline {
                return Ok(format!("still {status} after {PLAN_PATIENCE:?}"));
            }
            tokio::time::sleep(LAP).await;
        }
    }

    /// Keeps the load running briefly after the last step, then stops it and collects the results.
    pub async fn end(
        mut self,
        cluster: &Cluster,
        status: String,
        expected: Expected,
    ) -> Result<Act, Error> {
        let after = self.load.sent();
        let went_on = async || self.load.sent() > after + REQUESTS_AROUND;
        wait_until(
            PATIENCE,
            "the load generator has sent more requests",
            went_on,
        )
        .await?;
        let facts = self.follow().await?;
        let log = self.load.finish().await;
        self.live
            .now("demo", "load stopped, reading back every write");
        let read_back = read_back(&log.acknowledged, &cluster.databases()).await;
        let seen = self.observer.finish().await;
        Ok(Act {
            name: format!("scenario {}", self.script.name),
            title: self.script.title,
            from_ms: self.live.from_ms,
            to_ms: self.live.clock.now_ms(),
            status,
            facts,
            led_at_start: self.led_at_start,
            connections: CONNECTIONS,
            load: log,
            read_back,
            balancer: self.front.events(),
            seen,
            expected,
        })
    }

    /// Returns whether the journal records read so far show that the plan has ended.
    pub fn has_ended(&self) -> bool {
        ENDED.contains(&self.status().as_str())
    }

    /// Returns the observations so far.
    pub fn seen(&self) -> Record {
        self.observer.record()
    }

    /// Returns the plan's latest status in the journal.
    fn status(&self) -> String {
        let of_plan = |fact: &Fact| match fact {
            Fact::PlanStatus { plan, to, .. } if *plan == self.plan => Some(to.clone()),
            _ => None,
        };
        let mut records = self.journal.records.iter();
        let last = records.rfind(|record| of_plan(&record.fact).is_some());
        last.and_then(|record| of_plan(&record.fact))
            .unwrap_or_else(|| "Pending".to_owned())
    }

    fn show_traffic(&mut self) {
        let events = self.front.events();
        for event in events.get(self.shown.turns..).unwrap_or_default() {
            let what = match &event.what {
                What::Joined { .. } => "in rotation",
                What::Left { .. } => "out of rotation",
                What::Failed { .. } => continue,
            };
            let line = format!("{:<9} {:<9} {what}", event.backend, "balancer");
            self.live.at(event.at_ms, &line);
        }
        self.shown.turns = events.len();
        let failed = self.load.failed();
        if failed > self.shown.failed {
            self.live
                .now("clients", &format!("{failed} requests have failed"));
            self.shown.failed = failed;
        }
    }
}

/// Waits until every database is running and its latest health probe succeeded.
pub async fn all_healthy(cluster: &Cluster, observer: &Observer) -> Result<(), Error> {
    let healthy = |name: &String| {
        let record = observer.record();
        let health = record.health_at(name, u64::MAX);
        matches!(health, Some(Health::Healthy { .. })) && record.running(name).is_some()
    };
    let names = cluster.names();
    let what = "every database is healthy";
    wait_until(PATIENCE, what, async || names.iter().all(healthy)).await
}

async fn all_in_rotation(cluster: &Cluster, front: &dyn Front) -> Result<(), Error> {
    let count = cluster.hosts.len();
    let what = "every database is in rotation";
    wait_until(PATIENCE, what, async || front.in_rotation().len() == count).await
}

async fn start_plan(cluster: &Cluster, order: &Order, key: &str) -> Result<PlanId, Error> {
    let key = format!("demo-{key}-{}", cluster.tools.clock.now_us());
    match order {
        Order::Roll(body) => cluster.api.begin_plan(body, &key).await,
        Order::Rollback(plan) => cluster.api.begin_rollback(*plan, &key).await,
    }
}
