//! Runs one scenario: starts an update plan through the public API and follows it in the journal.
//! The load generator and the observer of the database processes run from before the plan's first
//! step until after its last. Callers such as `scenarios` inject any faults.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use serde_json::Value;

use super::balancer::EventKind;
use super::cluster::Cluster;
use super::error::Error;
use super::journal::Journal;
use super::load::{self, Load};
use super::observer::Observer;
use super::read_back::read_back;
use super::wait::wait_until;
use crate::console::{EventPrinter, print_summary, show_progress};
use crate::load_balancer::LoadBalancer;
use crate::node_updates::StepFact;
use crate::observations::{Health, Observations};
use crate::rules::scenario::Verdict;
use crate::scenario_result::{Expected, ScenarioResult};
use crate::summary;

/// The load generator's target rate, in requests per second. A scenario must reach
/// `RATE_MIN_PER_S`. The target is higher and is spread over many connections, because each
/// connection waits for its response and a few would fall short on a busy machine.
pub const RATE_PER_S: u32 = 240;
pub const CONNECTIONS: u32 = 24;
pub const RATE_MIN_PER_S: f64 = 200.0;
/// How many requests must finish before the plan's first step, and again after its last.
const REQUESTS_BEFORE_AND_AFTER: usize = 100;

/// The timeout of waits that normally take seconds, with slack for a loaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a whole plan.
const PLAN_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const FINAL_STATUSES: [&str; 4] = ["Completed", "Failed", "RolledBack", "Cancelled"];

/// Describes a scenario: its name, its plan and its load.
#[derive(Debug, Clone)]
pub struct ScenarioSpec {
    /// Also used in the keys that the load writes, so scenarios on the same databases need
    /// different names.
    pub name: String,
    pub title: String,
    pub action: PlanAction,
    /// Suppresses the progress output.
    pub quiet: bool,
    /// One in this many requests is a write.
    pub write_every: u64,
}

impl ScenarioSpec {
    /// Returns a scenario with progress output and the default load.
    pub fn new(name: &str, title: String, action: PlanAction) -> Self {
        Self {
            name: name.to_owned(),
            title,
            action,
            quiet: false,
            write_every: load::WRITE_EVERY,
        }
    }
}

/// The request that starts a scenario's plan.
#[derive(Debug, Clone)]
pub enum PlanAction {
    /// A rolling update: `POST /plan` with this body, then `/execute`.
    Roll(Value),
    /// `POST /plans/{id}/rollback` for a finished plan.
    Rollback(PlanId),
}

/// A running scenario.
#[derive(Debug)]
pub struct ScenarioRun {
    pub printer: EventPrinter,
    pub journal: Journal,
    pub plan: PlanId,
    /// The checks that only this scenario has. `finish` adds them to the result.
    pub extra_checks: Vec<Verdict>,
    /// The number of journal records from before the scenario.
    journal_start: usize,
    printed: Printed,
    initial_leader: Option<String>,
    observer: Observer,
    load_balancer: Box<dyn LoadBalancer>,
    load: Load,
    spec: ScenarioSpec,
}

/// How many journal records, balancer events and failed requests have been printed.
#[derive(Debug, Default)]
struct Printed {
    records: usize,
    balancer_events: usize,
    failed: usize,
}

impl ScenarioRun {
    /// Starts the built-in balancer, the observer and the load, and then the plan.
    pub async fn journal_start(cluster: &Cluster, spec: ScenarioSpec) -> Result<Self, Error> {
        let balancer = cluster.start_balancer().await?;
        Self::start_behind(Box::new(balancer), cluster, spec).await
    }

    /// Like `start`, but sends the load through the given balancer.
    pub async fn start_behind(
        load_balancer: Box<dyn LoadBalancer>,
        cluster: &Cluster,
        spec: ScenarioSpec,
    ) -> Result<Self, Error> {
        print_summary(&format!("Scenario {}: {}", spec.name, spec.title));
        show_progress("  starting the clients");
        // Start observing, and wait until every database is healthy and in rotation.
        let clock = cluster.tools.clock;
        let observer = cluster.start_observer()?;
        wait_all_healthy(cluster, &observer).await?;
        // Start the load and let it warm up.
        let prefix = format!("act-{}", spec.name);
        let load = start_load(cluster, &*load_balancer, &prefix, spec.write_every).await?;
        wait_until(WAIT_TIMEOUT, "the load generator is running", async || {
            load.sent() > REQUESTS_BEFORE_AND_AFTER
        })
        .await?;
        // Skip the existing journal records, then start the plan.
        let journal = Journal::read(&cluster.api).await?;
        let journal_start = journal.records.len();
        let initial_leader = journal.leader().map(ToString::to_string);
        let printer = EventPrinter::starting_now(clock, spec.quiet);
        printer.print_now("demo", &format!("scenario {}: {}", spec.name, spec.title));
        let plan = start_plan(cluster, &spec.action, &spec.name).await?;
        Ok(Self {
            printer,
            journal,
            plan,
            extra_checks: Vec::new(),
            journal_start,
            printed: Printed {
                records: journal_start,
                ..Printed::default()
            },
            initial_leader,
            observer,
            load_balancer,
            load,
            spec,
        })
    }

    /// Fetches and prints new journal records. Returns all step events of this scenario so far.
    pub async fn follow(&mut self) -> Result<Vec<StepFact>, Error> {
        self.journal.fetch_new().await?;
        let records = self.journal.records.get(self.printed.records..);
        for record in records.unwrap_or_default() {
            if let Some(line) = self.journal.format_record(record) {
                self.printer.print_at(record.at_ms, &line);
            }
        }
        self.printed.records = self.journal.records.len();
        self.show_traffic();
        let records = self
            .journal
            .records
            .get(self.journal_start..)
            .unwrap_or_default();
        let facts: Vec<_> = records
            .iter()
            .filter_map(|record| self.journal.step(record))
            .collect();
        show_progress(&summary::progress(
            &facts,
            self.load.sent(),
            self.load.failed(),
        ));
        Ok(facts)
    }

    /// Follows the plan until it ends, and returns its final status. On a timeout, returns a
    /// description of its current status.
    pub async fn wait_for_plan(&mut self, cluster: &mut Cluster) -> Result<String, Error> {
        let deadline = tokio::time::Instant::now() + PLAN_TIMEOUT;
        loop {
            self.follow().await?;
            let status = self.status();
            if self.has_ended() {
                return Ok(status);
            }
            if let Some(why) = cluster.unexpected_daemon_exit() {
                return Err(Error(why));
            }
            if tokio::time::Instant::now() >= deadline {
                return Ok(format!("still {status} after {PLAN_TIMEOUT:?}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the load running briefly after the last step, then stops it and collects the results.
    pub async fn finish(
        mut self,
        cluster: &Cluster,
        status: String,
        expected: Expected,
    ) -> Result<ScenarioResult, Error> {
        self.wait_for_requests(REQUESTS_BEFORE_AND_AFTER).await?;
        let facts = self.follow().await?;
        // A step may have been recorded since the last request. One of these starts after it.
        self.wait_for_requests(CONNECTIONS as usize).await?;
        let log = self.load.finish().await;
        self.printer
            .print_now("demo", "load stopped, reading back every write");
        show_progress("  reading back every write");
        let read_back = read_back(&log.acknowledged, &cluster.databases()).await;
        let final_observations = self.observer.finish().await;
        let result = ScenarioResult {
            name: format!("scenario {}", self.spec.name),
            title: self.spec.title,
            from_ms: self.printer.from_ms,
            to_ms: self.printer.clock.now_ms(),
            status,
            facts,
            initial_leader: self.initial_leader,
            connections: CONNECTIONS,
            load: log,
            read_back,
            balancer: self.load_balancer.events(),
            observations: final_observations,
            expected,
            extra_checks: self.extra_checks,
        };
        print_summary(&summary::render(&result));
        Ok(result)
    }

    /// Waits for more than `count` further requests.
    async fn wait_for_requests(&self, count: usize) -> Result<(), Error> {
        let before = self.load.sent();
        let sent_more = async || self.load.sent() > before + count;
        let description = "the load generator has sent more requests";
        wait_until(WAIT_TIMEOUT, description, sent_more).await
    }

    /// Returns whether the journal records read so far show that the plan has ended.
    pub fn has_ended(&self) -> bool {
        FINAL_STATUSES.contains(&self.status().as_str())
    }

    /// Returns the observations so far.
    pub fn observations(&self) -> Observations {
        self.observer.observations()
    }

    /// Returns the plan's latest status in the journal.
    fn status(&self) -> String {
        let plan_status = |fact: &Fact| match fact {
            Fact::PlanStatus { plan, to, .. } if *plan == self.plan => Some(to.clone()),
            _ => None,
        };
        let mut records = self.journal.records.iter();
        let last = records.rfind(|record| plan_status(&record.fact).is_some());
        last.and_then(|record| plan_status(&record.fact))
            .unwrap_or_else(|| "Pending".to_owned())
    }

    /// Prints new changes in the balancer's rotation, and the number of failed requests if it has
    /// grown.
    fn show_traffic(&mut self) {
        let events = self.load_balancer.events();
        for event in events
            .get(self.printed.balancer_events..)
            .unwrap_or_default()
        {
            let rotation = match &event.kind {
                EventKind::Joined { .. } => "in rotation",
                EventKind::Left { .. } => "out of rotation",
                EventKind::Failed { .. } => continue,
            };
            let line = format!("{:<9} {:<9} {rotation}", event.backend, "balancer");
            self.printer.print_at(event.at_ms, &line);
        }
        self.printed.balancer_events = events.len();
        let failed = self.load.failed();
        if failed > self.printed.failed {
            self.printer
                .print_now("clients", &format!("{failed} requests have failed"));
            self.printed.failed = failed;
        }
    }
}

/// Waits until every database is running and its latest health probe succeeded.
pub async fn wait_all_healthy(cluster: &Cluster, observer: &Observer) -> Result<(), Error> {
    let is_healthy = |name: &String| {
        let snapshot = observer.observations();
        // `u64::MAX` selects the latest probe.
        let health = snapshot.health_at(name, u64::MAX);
        matches!(health, Some(Health::Healthy { .. })) && snapshot.running(name).is_some()
    };
    let names = cluster.names();
    let description = "every database is healthy";
    wait_until(WAIT_TIMEOUT, description, async || {
        names.iter().all(is_healthy)
    })
    .await
}

/// Waits until every database is in rotation, and starts the clients. Their keys begin with `prefix`.
pub async fn start_load(
    cluster: &Cluster,
    balancer: &dyn LoadBalancer,
    prefix: &str,
    write_every: u64,
) -> Result<Load, Error> {
    let has_all = async || balancer.in_rotation().len() == cluster.hosts.len();
    wait_until(WAIT_TIMEOUT, "every database is in rotation", has_all).await?;
    let config = load::LoadConfig {
        balancer: balancer.address(),
        connections: CONNECTIONS,
        rate_per_s: RATE_PER_S,
        write_every,
        prefix: prefix.to_owned(),
    };
    Ok(Load::start(&config, cluster.tools.clock))
}

async fn start_plan(cluster: &Cluster, action: &PlanAction, key: &str) -> Result<PlanId, Error> {
    let key = format!("demo-{key}-{}", cluster.tools.clock.now_us());
    match action {
        PlanAction::Roll(body) => cluster.api.start_plan(body, &key).await,
        PlanAction::Rollback(plan) => cluster.api.start_rollback(*plan, &key).await,
    }
}
