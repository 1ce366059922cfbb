//! The `--rounds N` endurance test of rolling updates on the real `aegis-server` database. Each
//! round has two legs: a rolling update to the new version, and the return to the old one. Every
//! second round kills the leader's daemon. A violation is any failed check.
//!
//! Rounds share one cluster until one of them fails. After the last round, a sample of all
//! acknowledged writes is read back again. The test then measures how many writes the database
//! loses if it is stopped without first draining its clients.
//!
//! It prints one line per round, and a summary line in the format that all test suites use:
//! `net NAME: runs=…`.

mod baseline_loss;
mod leg;
mod script;

use std::time::Duration;

use aegis_updates_core::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::{Cluster, Tools};
use aegis_updates_testbed::console::print_line;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::load::{Acknowledged, Outcome};
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::scenario_result::ScenarioResult;
use aegis_updates_testbed::scenario_run::PlanAction;
use aegis_updates_testbed::scenarios::plan_body;
use leg::{Leg, LegOutcome, run_leg};
use script::{ReturnMethod, Script};
use serde_json::json;

use super::prune;

/// Maximum number of violations printed per round.
const PRINTED_VIOLATIONS_MAX: usize = 10;

/// Counters for one round or for the whole run.
#[derive(Debug, Default)]
struct Counters {
    /// Completed updates to the new version.
    rolls: usize,
    /// Completed returns to the old version, printed as `backs`.
    returns: usize,
    requests: usize,
    writes: usize,
    /// Failed client requests.
    failed: usize,
    /// Acknowledged writes that could not be read back.
    lost: usize,
}

/// The totals for the summary line.
#[derive(Debug, Default)]
struct Tally {
    runs: usize,
    violations: usize,
    /// Rounds in which the leader's daemon was killed.
    killed: usize,
    /// Rounds in which the planned kill did not happen, printed as `not-reached`.
    missed_kills: usize,
    counters: Counters,
}

/// A cluster, and the sample of acknowledged writes that it must retain until the end of the run.
#[derive(Debug)]
struct Fixture {
    cluster: Cluster,
    sampled_writes: Vec<Acknowledged>,
}

/// Runs `count` rounds, starting at number `from`. Returns true if at least one round ran and there
/// were no violations. `keep` preserves the cluster's files even after a success.
pub async fn run(
    tools: &Tools,
    (old, new): (&Release, &Release),
    (from, count): (usize, usize),
    keep: bool,
) -> Result<bool, Error> {
    let clock = tools.clock;
    let from_ms = clock.now_ms();
    let mut tally = Tally::default();
    let mut current = None;
    for number in from..from + count {
        let mut fixture = match current.take() {
            Some(fixture) => fixture,
            None => Fixture {
                cluster: Cluster::form_with_release(tools.clone(), old).await?,
                sampled_writes: Vec::new(),
            },
        };
        let violations = run_round(
            &mut fixture,
            Script::for_round(number),
            (old, new),
            &mut tally,
        )
        .await;
        if violations.is_empty() {
            current = Some(fixture);
        } else {
            // Abandon this cluster, so that the failure does not affect later rounds.
            print_violations(&mut fixture.cluster, &violations);
        }
        tally.violations += violations.len();
    }
    if let Some(mut fixture) = current {
        let violations = final_read_back(&fixture, &mut tally).await;
        tally.violations += violations.len();
        if violations.is_empty() {
            baseline_loss::measure(&fixture.cluster).await?;
        }
        if keep || !violations.is_empty() {
            print_violations(&mut fixture.cluster, &violations);
        }
    }
    tally.print(Duration::from_millis(clock.now_ms() - from_ms).as_secs());
    Ok(tally.violations == 0 && tally.runs == count && count > 0)
}

fn print_violations(cluster: &mut Cluster, violations: &[String]) {
    for violation in violations.iter().take(PRINTED_VIOLATIONS_MAX) {
        print_line(&format!("  {violation}"));
    }
    print_line(&format!(
        "  files kept in {}",
        cluster.keep_directory().display()
    ));
}

/// Runs one round and returns its violations.
async fn run_round(
    fixture: &mut Fixture,
    script: Script,
    releases: (&Release, &Release),
    tally: &mut Tally,
) -> Vec<String> {
    tally.runs += 1;
    let mut report = RoundReport::default();
    let result = roll_forward_and_back(fixture, script, releases, &mut report).await;
    if let Err(error) = result {
        report.violations.push(format!("round aborted: {error}"));
    }
    let kill_summary = match (script.kill, report.killed.take()) {
        (None, _) => "no kill".to_owned(),
        (Some(kill_summary), Some(name)) => {
            tally.killed += 1;
            format!("leader {name} was killed {kill_summary}")
        }
        (Some(kill_summary), None) => {
            tally.missed_kills += 1;
            report
                .violations
                .push(format!("the planned kill {kill_summary} did not happen"));
            "no kill".to_owned()
        }
    };
    let verdict = match report.violations.len() {
        0 => "ok".to_owned(),
        count => format!("{count} VIOLATIONS"),
    };
    print_line(&format!(
        "round {}: {}; {kill_summary}; {verdict}",
        script.number,
        report.legs.join(", ")
    ));
    tally.counters.add(&report.counters);
    report.violations
}

/// The results of one round.
#[derive(Debug, Default)]
struct RoundReport {
    /// One line of summary per leg.
    legs: Vec<String>,
    /// The leader whose daemon was killed, if any.
    killed: Option<String>,
    violations: Vec<String>,
    counters: Counters,
}

async fn roll_forward_and_back(
    fixture: &mut Fixture,
    script: Script,
    (old, new): (&Release, &Release),
    report: &mut RoundReport,
) -> Result<(), Error> {
    let number = script.number;
    let kill = |back: bool| script.kill.filter(|kill| kill.on_return_leg == back);
    // Forward leg: update to the new version.
    let leg = Leg {
        name: format!("round-{number}-forth"),
        action: prepare_roll(&fixture.cluster, new).await?,
        to: new,
        kill: kill(false),
    };
    let forward = run_leg(&mut fixture.cluster, leg).await?;
    report.counters.rolls += usize::from(forward.result.status == "Completed");
    let plan = forward.plan;
    let mut writes = report.add_leg(forward, format!("→ {}", new.version));
    if !report.violations.is_empty() {
        return Ok(());
    }
    // Return leg: restore the old version.
    let leg = Leg {
        name: format!("round-{number}-back"),
        action: match script.return_method {
            ReturnMethod::Rollback => PlanAction::Rollback(plan),
            ReturnMethod::NewPlan => prepare_roll(&fixture.cluster, old).await?,
        },
        to: old,
        kill: kill(true),
    };
    let back = run_leg(&mut fixture.cluster, leg).await?;
    report.counters.returns += usize::from(back.result.status == "Completed");
    let label = format!("→ {} {}", old.version, script.return_method);
    let return_writes = report.add_leg(back, label);
    // The old release must be able to read what was written under the new one or migrated by it.
    let reread = read_back(&writes, &fixture.cluster.databases()).await;
    report.add_lost("after returning to the old version", &reread.lost);
    writes.extend(return_writes);
    fixture
        .sampled_writes
        .extend(prune::keep_sample(writes, &fixture.cluster.databases()).await?);
    Ok(())
}

/// Publishes the release `to`, and returns the request for a plan that installs it. The plan allows
/// a downgrade.
async fn prepare_roll(cluster: &Cluster, to: &Release) -> Result<PlanAction, Error> {
    let (served, url) = cluster.publish_existing(to).await?;
    let mut plan = plan_body(cluster, &served, &url, OnNodeFailure::default());
    plan["strategy"]["allow_downgrade"] = json!(true);
    Ok(PlanAction::Roll(plan))
}

/// Reads back the writes kept from all rounds, each from the node that accepted it. Returns the
/// lost ones.
async fn final_read_back(fixture: &Fixture, tally: &mut Tally) -> Vec<String> {
    let result = read_back(&fixture.sampled_writes, &fixture.cluster.databases()).await;
    print_line(&format!(
        "final read-back: {} writes kept from all rounds, each read from the node that accepted it, {} lost",
        result.checked,
        result.lost.len()
    ));
    tally.counters.lost += result.lost.len();
    result.lost
}

impl RoundReport {
    /// Adds a leg's results to the report, and returns its acknowledged writes.
    fn add_leg(&mut self, outcome: LegOutcome, label: String) -> Vec<Acknowledged> {
        let ScenarioResult {
            load,
            status,
            from_ms,
            to_ms,
            read_back,
            ..
        } = outcome.result;
        let failed = load.sent.iter();
        let failed = failed.filter(|sent| matches!(sent.outcome, Outcome::Failed { .. }));
        let failed = failed.count();
        self.legs.push(format!(
            "{label} {status} in {:.1} s ({} requests, {failed} failed; {} writes, {} lost)",
            (to_ms - from_ms) as f64 / 1_000.0,
            load.sent.len(),
            load.acknowledged.len(),
            read_back.lost.len()
        ));
        self.counters.requests += load.sent.len();
        self.counters.writes += load.acknowledged.len();
        self.counters.failed += failed;
        self.counters.lost += read_back.lost.len();
        self.killed = self.killed.take().or(outcome.killed);
        let violations = outcome.violations.into_iter();
        self.violations
            .extend(violations.map(|violation| format!("{label}: {violation}")));
        load.acknowledged
    }

    fn add_lost(&mut self, when: &str, lost: &[String]) {
        self.counters.lost += lost.len();
        let lost = lost.iter();
        self.violations
            .extend(lost.map(|lost| format!("lost {when}: {lost}")));
    }
}

impl Counters {
    fn add(&mut self, other: &Self) {
        self.rolls += other.rolls;
        self.returns += other.returns;
        self.requests += other.requests;
        self.writes += other.writes;
        self.failed += other.failed;
        self.lost += other.lost;
    }
}

impl Tally {
    fn print(&self, seconds: u64) {
        print_line(&format!(
            "net real-aegis: runs={} violations={} seconds={seconds} faults: leader-killed={} not-reached={} rolls={} backs={} requests={} writes={} failed={} lost={}",
            self.runs,
            self.violations,
            self.killed,
            self.missed_kills,
            self.counters.rolls,
            self.counters.returns,
            self.counters.requests,
            self.counters.writes,
            self.counters.failed,
            self.counters.lost
        ));
    }
}
