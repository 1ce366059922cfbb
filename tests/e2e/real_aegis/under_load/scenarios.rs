//! The scenarios for the real `aegis-server`, and their expected outcomes: a successful
//! roll (rolling update), three bad releases, and two control runs that give the load balancer no
//! time to react.
//!
//! Each scenario has a letter, from `a` to `f`, that names it in the report. Staging is the step in
//! which every host downloads and verifies the binary, before any node is restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::scenario_result;
use aegis_updates_testbed::scenario_result::{Expected, FailurePolicy, ScenarioResult};
use aegis_updates_testbed::scenario_run::{PlanAction, ScenarioRun, ScenarioSpec};
use aegis_updates_testbed::scenarios::plan_body;
use serde_json::json;

use super::{files, prune};

/// Minimum number of acknowledged writes during a full roll.
const WRITES_MIN: usize = 1_000;
/// Kept low, because the load generator, HAProxy, the databases and the daemons share one machine.
const RATE_MIN_PER_S: f64 = 100.0;
/// Minimums for scenarios that finish within seconds.
const REQUESTS_MIN_SHORT: usize = 200;
const WRITES_MIN_SHORT: usize = 50;
/// A version that the binary does not report.
const MISNAMED_VERSION: &str = "0.9.3";

/// Runs all scenarios in order on one cluster.
pub async fn run_all(cluster: &mut Cluster, new: &Release) -> Result<Vec<ScenarioResult>, Error> {
    let path = |cluster: &Cluster, name: &str| cluster.directory().join(name);
    let mut results = vec![roll(cluster, new).await?];
    let truncated = files::truncated(new, "0.9.1", &path(cluster, "truncated"))?;
    let title = "a truncated binary with a matching digest fails at staging";
    results.push(fail_at_staging(cluster, "b", title, &truncated).await?);
    let foreign = files::for_other_architecture(new, "0.9.2", &path(cluster, "foreign"))?;
    let title = "a binary for another architecture fails at staging";
    results.push(fail_at_staging(cluster, "c", title, &foreign).await?);
    let misnamed = files::padded(new, MISNAMED_VERSION, &path(cluster, "misnamed"))?;
    results.push(roll_wrong_version(cluster, &misnamed).await?);
    // Padding changes the digest, so the plan has to install this copy of the running version.
    let repackaged = files::padded(new, &new.version, &path(cluster, "again"))?;
    results.push(run_without_drain_grace(cluster, "e", None, &repackaged).await?);
    results.push(run_without_drain_grace(cluster, "f", Some(Millis(1_000)), new).await?);
    Ok(results)
}

/// Rolls the cluster to the new version. This is the main scenario.
async fn roll(cluster: &mut Cluster, new: &Release) -> Result<ScenarioResult, Error> {
    let before = cluster.installed.clone();
    let expected = expected_roll(cluster, new, &before);
    let title = format!("roll from {} to {}", before.version, new.version);
    let result = run_scenario(cluster, "a", title, new, expected, &[]).await?;
    cluster.installed = new.clone();
    Ok(result)
}

/// Returns the expectations for a successful roll from `before` to `release`: each node is updated
/// once, under substantial traffic.
pub fn expected_roll(cluster: &Cluster, release: &Release, before: &Release) -> Expected {
    Expected {
        writes_min: WRITES_MIN,
        ..expected(cluster, release, before, "Completed")
    }
}

/// Rolls a binary that cannot run on this host. The plan must fail at staging without restarting
/// any database.
async fn fail_at_staging(
    cluster: &mut Cluster,
    name: &'static str,
    title: &str,
    bad_release: &Release,
) -> Result<ScenarioResult, Error> {
    let before = &cluster.installed.clone();
    let expected = Expected {
        updated_nodes: BTreeSet::new(),
        databases: with_starts(&expected(cluster, before, before, "Failed"), |_| 0),
        digests_allowed: BTreeSet::from([before.sha256.clone()]),
        order: scenario_result::UpdateOrder::NoneWhileLeading,
        max_unavailable: 0,
        requests_min: REQUESTS_MIN_SHORT,
        writes_min: WRITES_MIN_SHORT,
        ..expected(cluster, before, bad_release, "Failed")
    };
    run_scenario(cluster, name, title.to_owned(), bad_release, expected, &[]).await
}

/// Rolls a working binary that reports a different version than the plan expects. The first node
/// must roll back automatically.
async fn roll_wrong_version(
    cluster: &mut Cluster,
    misnamed: &Release,
) -> Result<ScenarioResult, Error> {
    let before = &cluster.installed.clone();
    let first = first_follower(cluster).await?;
    let expected = Expected {
        // The first node restarts for the update and for the rollback. The others never restart.
        databases: with_starts(&expected(cluster, before, misnamed, "RolledBack"), |name| {
            if name == first { 2 } else { 0 }
        }),
        updated_nodes: BTreeSet::from([first.clone()]),
        order: scenario_result::UpdateOrder::NoneWhileLeading,
        ..expected(cluster, before, misnamed, "RolledBack")
    };
    let title = format!(
        "the plan expects {} but the binary is {}: {first} rolls back automatically",
        misnamed.version, before.version
    );
    run_scenario(cluster, "d", title, misnamed, expected, &[]).await
}

/// Runs a control roll with `drain_grace = 0`, to show the failed requests that the grace period
/// prevents. `drain_grace` is the time that a load balancer gets to notice that a node is not
/// ready.
///
/// A drain still waits for all connections to close, which under load happens only after the
/// balancer has reacted. `drain_timeout` limits that wait too. `None` keeps its default.
async fn run_without_drain_grace(
    cluster: &mut Cluster,
    name: &'static str,
    drain_timeout: Option<Millis>,
    repackaged: &Release,
) -> Result<ScenarioResult, Error> {
    let before = cluster.installed.clone();
    let expected = Expected {
        failures: FailurePolicy::Tolerated,
        ..expected(cluster, repackaged, &before, "Completed")
    };
    let mut title = format!(
        "control: another binary of {}, rolled out with drain_grace = 0",
        repackaged.version
    );
    let mut deadlines = vec![("drain_grace", Millis(0))];
    if let Some(drain_timeout) = drain_timeout {
        // Writing to a string cannot fail.
        let _ = write!(title, " and drain_timeout = {drain_timeout}");
        deadlines.push(("drain", drain_timeout));
    }
    let result = run_scenario(cluster, name, title, repackaged, expected, &deadlines).await;
    cluster.installed = repackaged.clone();
    result
}

/// Returns the testbed's default expectations, with a lower request rate. Every node must end on
/// `release`, and `other` is the only other binary that may run.
fn expected(cluster: &Cluster, release: &Release, other: &Release, status: &str) -> Expected {
    Expected {
        rate_min_per_s: RATE_MIN_PER_S,
        ..aegis_updates_testbed::scenarios::expected(cluster, release, other, status)
    }
}

/// Runs one plan under traffic behind HAProxy, and returns the result. `deadlines` overrides the
/// plan's timeouts by name.
async fn run_scenario(
    cluster: &mut Cluster,
    name: &'static str,
    title: String,
    release: &Release,
    expected: Expected,
    deadlines: &[(&str, Millis)],
) -> Result<ScenarioResult, Error> {
    let (served, url) = cluster.publish_existing(release).await?;
    let mut plan = plan_body(cluster, &served, &url, OnNodeFailure::default());
    // The rehearsal would refuse the release before there is anything to roll back.
    plan["skip_rehearsal"] = json!(release.version == MISNAMED_VERSION);
    plan["accept_loss"] = json!(["moved-writes"]);
    for (deadline, value) in deadlines {
        plan["strategy"]["deadlines"][deadline] = json!(value);
    }
    let spec = ScenarioSpec::new(name, title, PlanAction::Roll(plan));
    let balancer = Haproxy::start(cluster, super::AGENT_CHECK_INTERVAL)?;
    let mut run = ScenarioRun::start_behind(Box::new(balancer), cluster, spec).await?;
    let status = run.wait_for_plan(cluster).await?;
    let result = run.finish(cluster, status, expected).await?;
    // Deleting a lost key would fail, and hide the report of its loss.
    if result.read_back.lost.is_empty() {
        prune::keep_sample(result.load.acknowledged.clone(), &cluster.databases()).await?;
    }
    Ok(result)
}

/// Returns the expected databases, with each node's number of starts replaced.
fn with_starts(
    expected: &Expected,
    starts: impl Fn(&str) -> usize,
) -> BTreeMap<String, scenario_result::ExpectedDatabase> {
    let replace_starts = |(name, database): (&String, &scenario_result::ExpectedDatabase)| {
        let database = scenario_result::ExpectedDatabase {
            starts: starts(name),
            ..database.clone()
        };
        (name.clone(), database)
    };
    expected.databases.iter().map(replace_starts).collect()
}

/// Returns the node that a plan updates first: the follower whose name sorts first.
async fn first_follower(cluster: &Cluster) -> Result<String, Error> {
    let leader = cluster.leader().await?;
    let followers = cluster.names().into_iter().filter(|name| *name != leader);
    let first_name = followers.min();
    first_name.ok_or_else(|| Error("there is no follower".to_owned()))
}
