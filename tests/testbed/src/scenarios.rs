//! The demo's six scenarios. Each runs one plan for a roll (rolling update) or a rollback on a
//! live cluster, may inject a fault, and defines the expected result.

mod data_loss;
mod quorum_loss;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
use serde_json::{Value, json};

pub use self::data_loss::refuse_data_loss;
pub use self::quorum_loss::lose_quorum;
use super::cluster::Cluster;
use super::error::Error;
use super::releases::{Recipe, Release};
use super::timings::Timings;
use super::wait::wait_for;
use crate::scenario_result;
use crate::scenario_result::{Expected, ScenarioResult};
use crate::scenario_run::{CONNECTIONS, PlanAction, RATE_MIN_PER_S, ScenarioRun, ScenarioSpec};

/// Far fewer than the load generator sends in the shortest scenario.
const REQUESTS_MIN: usize = 1_000;
/// Slightly under half of `REQUESTS_MIN`, because every second request is a write.
const WRITES_MIN: usize = 400;
/// How long to wait for a node to enter a step, including the download of the binary and a
/// leadership transfer.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// A finished scenario and the plan that it ran.
#[derive(Debug)]
pub struct FinishedScenario {
    pub result: ScenarioResult,
    pub plan: PlanId,
    /// The release that ran before the plan. A rollback restores it.
    pub before: Release,
}

/// Scenario a: updates every node to `recipe`, followers first and the leader's node last.
pub async fn roll(cluster: &mut Cluster, recipe: &Recipe) -> Result<FinishedScenario, Error> {
    let before = cluster.installed.clone();
    let (release, url) = cluster.publish(recipe, &file_name(recipe)).await?;
    let title = format!("roll {} → {}", before.version, release.version);
    let action = PlanAction::Roll(plan_body(cluster, &release, &url, OnNodeFailure::default()));
    let spec = ScenarioSpec::new("a", title, action);
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    let status = run.wait_for_plan(cluster).await?;
    let expected = expected(cluster, &release, &before, "Completed");
    cluster.installed = release;
    finish(run, cluster, status, expected, before).await
}

/// Scenario b: the release never becomes healthy on the second node, so the first two nodes are
/// rolled back.
pub async fn fail_on_second_node(cluster: &mut Cluster) -> Result<FinishedScenario, Error> {
    let before = cluster.installed.clone();
    let order = order(cluster).await?;
    let (Some(first), Some(second)) = (order.first(), order.get(1)) else {
        return Err(Error("this scenario needs at least two nodes".to_owned()));
    };
    let recipe = Recipe {
        only_nodes: vec![second.clone()],
        ..Recipe::faulty("1.2.0", "never-healthy")
    };
    let (release, url) = cluster.publish(&recipe, &file_name(&recipe)).await?;
    let title = format!(
        "roll {}, which never becomes healthy on {second}, the second node",
        release.version
    );
    let order = PlanAction::Roll(plan_body(
        cluster,
        &release,
        &url,
        OnNodeFailure::RollbackAll,
    ));
    let spec = ScenarioSpec::new("b", title, order);
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    let status = run.wait_for_plan(cluster).await?;
    let expected = expected_rollback(cluster, &release, &[first.clone(), second.clone()]);
    finish(run, cluster, status, expected, before).await
}

/// Scenario c: kills the leader's daemon while a database is restarting, then restarts the daemon.
pub async fn kill_leader(cluster: &mut Cluster) -> Result<FinishedScenario, Error> {
    let before = cluster.installed.clone();
    let recipe = Recipe::healthy("1.3.0");
    let (release, url) = cluster.publish(&recipe, &file_name(&recipe)).await?;
    let title = format!(
        "roll {} → {} and kill the leader's daemon during a restart",
        before.version, release.version
    );
    let action = PlanAction::Roll(plan_body(cluster, &release, &url, OnNodeFailure::default()));
    let spec = ScenarioSpec::new("c", title, action);
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    wait_for_restarts::<1>(&mut run).await?;
    let leader = run.journal.leader().map(ToString::to_string);
    let leader = leader.ok_or_else(|| Error("no leader is known".to_owned()))?;
    cluster.host_mut(&leader)?.kill().await?;
    let fault = format!("killed the leader's daemon on {leader} with SIGKILL");
    run.printer.print_now("demo", &fault);
    // Keep printing progress while the daemon is down.
    let restart_at = tokio::time::Instant::now() + cluster.tools.timings.daemon_down.as_duration();
    while tokio::time::Instant::now() < restart_at {
        run.follow().await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.start_daemon(&leader)?;
    run.printer
        .print_now("demo", &format!("restarted the daemon on {leader}"));
    let status = run.wait_for_plan(cluster).await?;
    let mut expected = expected(cluster, &release, &before, "Completed");
    // Killing the daemon forced a leader change.
    expected.order = scenario_result::UpdateOrder::NoneWhileLeading;
    cluster.installed = release;
    finish(run, cluster, status, expected, before).await
}

/// Scenario d: rolls back a completed update with one request, while the download server (the
/// origin) is stopped. The hosts must therefore use the binaries that they saved.
pub async fn roll_back(
    cluster: &mut Cluster,
    roll: &FinishedScenario,
) -> Result<FinishedScenario, Error> {
    let (before, release) = (cluster.installed.clone(), roll.before.clone());
    cluster.stop_origin().await;
    let title = format!(
        "roll back {} ({} → {}) with the download server stopped",
        roll.plan, before.version, release.version
    );
    let action = PlanAction::Rollback(roll.plan);
    let spec = ScenarioSpec::new("d", title, action);
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    let status = run.wait_for_plan(cluster).await?;
    let expected = expected(cluster, &release, &before, "Completed");
    cluster.installed = release;
    finish(run, cluster, status, expected, before).await
}

/// Builds the body of `POST /plan` with the cluster's shortened timings.
pub fn plan_body(
    cluster: &Cluster,
    release: &Release,
    url: &str,
    on_node_failure: OnNodeFailure,
) -> Value {
    json!({
        "version": release.version,
        "binary_url": url,
        "sha256": release.sha256,
        "strategy": strategy(&cluster.tools.timings, on_node_failure),
    })
}

fn strategy(timings: &Timings, on_node_failure: OnNodeFailure) -> Strategy {
    Strategy {
        on_node_failure,
        deadlines: Deadlines {
            drain_grace: timings.drain_grace,
            ready_settle: timings.ready_settle,
            verify: timings.verify,
            rejoin: timings.rejoin,
            soak: timings.soak,
            health_grace: timings.health_grace,
            ..Deadlines::default()
        },
        ..Strategy::default()
    }
}

/// Returns the default expectations: every node is restarted once and ends on `release`. The only
/// other binary that may run is `other_release`.
pub fn expected(
    cluster: &Cluster,
    release: &Release,
    other_release: &Release,
    status: &str,
) -> Expected {
    let database = scenario_result::ExpectedDatabase {
        digest: release.sha256.clone(),
        version: release.version.clone(),
        starts: 1,
    };
    let names = cluster.names();
    let databases: BTreeMap<_, _> = names
        .iter()
        .map(|name| (name.clone(), database.clone()))
        .collect();
    Expected {
        status: status.to_owned(),
        databases,
        digests_allowed: BTreeSet::from([release.sha256.clone(), other_release.sha256.clone()]),
        updated_nodes: names.into_iter().collect(),
        order: scenario_result::UpdateOrder::LeaderLast,
        max_unavailable: 1,
        failures: scenario_result::FailurePolicy::Forbidden,
        requests_min: REQUESTS_MIN,
        writes_min: WRITES_MIN,
        rate_min_per_s: RATE_MIN_PER_S,
        connections_min: CONNECTIONS,
    }
}

/// Returns the expectations for a roll of `release` that restarts only `nodes`, and rolls them back.
fn expected_rollback(cluster: &Cluster, release: &Release, nodes: &[String]) -> Expected {
    let mut expected = expected(cluster, &cluster.installed, release, "RolledBack");
    expected.updated_nodes = nodes.iter().cloned().collect();
    // The last node is never updated, so it can remain the leader.
    expected.order = scenario_result::UpdateOrder::NoneWhileLeading;
    for (name, database) in &mut expected.databases {
        // An affected node starts once for the update and once for the rollback.
        database.starts = if nodes.contains(name) { 2 } else { 0 };
    }
    expected
}

/// Returns the order of updates: the followers by name, then the leader's node.
async fn order(cluster: &Cluster) -> Result<Vec<String>, Error> {
    let leader = cluster.leader().await?;
    let mut names = cluster.names();
    names.sort_by_key(|name| (*name == leader, name.clone()));
    Ok(names)
}

/// Waits until `N` nodes have entered the `Restarting` step, and returns them in that order.
async fn wait_for_restarts<const N: usize>(run: &mut ScenarioRun) -> Result<[String; N], Error> {
    wait_for(STEP_TIMEOUT, "a node is down", async || {
        let facts = match run.follow().await {
            Ok(facts) => facts,
            Err(error) => return Some(Err(error)),
        };
        let restarts = facts.into_iter().filter(|fact| fact.step == "Restarting");
        let mut nodes: Vec<String> = restarts.map(|fact| fact.node).collect();
        nodes.dedup();
        nodes.first_chunk::<N>().cloned().map(Ok)
    })
    .await?
}

async fn finish(
    run: ScenarioRun,
    cluster: &Cluster,
    status: String,
    expected: Expected,
    before: Release,
) -> Result<FinishedScenario, Error> {
    Ok(FinishedScenario {
        plan: run.plan,
        result: run.finish(cluster, status, expected).await?,
        before,
    })
}

fn file_name(recipe: &Recipe) -> String {
    format!("database-{}", recipe.version)
}
