//! Tests that a node's update completes despite a crash at any step. When the journal records that
//! the node entered a step, the test kills that host's daemon, database or both with SIGKILL. The
//! test restarts the daemon, and the database's supervisor process restarts the database.
//!
//! A cell of the matrix is one combination of Raft role, step and killed process. Each runs until
//! its plan ends or times out, and is never retried.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::observations::Health;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::variables::env_number;
use aegis_updates_testbed::{scenarios, stage};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use crate::crash_matrix_cells::{Cell, Role, Victim, cells, default_cells};

/// Maximum time from the kill to the end of the plan.
const PLAN_TIMEOUT: Duration = Duration::from_secs(60);
/// How many clusters share the whole matrix. The environment variable `JOBS` overrides it.
const DEFAULT_JOBS: u64 = 2;

/// The leader has not handed over yet while it stages the release.
#[tokio::test(flavor = "multi_thread")]
async fn roll_survives_a_leader_crash() {
    let cell = Cell {
        role: Role::Leader,
        step: Step::Staging,
        victim: Victim::Daemon,
    };
    run(&[cell], 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn twelve_cells() {
    run(&default_cells(), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "all 54 cells take several minutes: `cargo xtask crash-matrix`"]
async fn every_cell() {
    let jobs = env_number("JOBS").unwrap_or(DEFAULT_JOBS).max(1);
    run(&Vec::from_iter(cells()), jobs as usize).await;
}

/// Divides the cells among `jobs` concurrent clusters, and panics if any cell fails.
async fn run(cells: &[Cell], jobs: usize) {
    let shares = cells.chunks(cells.len().div_ceil(jobs));
    let rows = join_all(shares.map(run_in_order)).await.concat();
    println!("\nhost       step        killed");
    for row in &rows {
        let (Ok(line) | Err(line)) = row;
        println!("{line}");
    }
    let failed: Vec<_> = rows.into_iter().filter_map(Result::err).collect();
    assert!(
        failed.is_empty(),
        "cells that did not end as expected:\n{}",
        failed.join("\n")
    );
}

/// Runs the cells on one cluster, which is replaced after a cell fails. Returns a table row for
/// each cell.
async fn run_in_order(cells: &[Cell]) -> Vec<Result<String, String>> {
    let mut rows = Vec::new();
    let mut reusable: Option<Cluster> = None;
    for (number, &cell) in cells.iter().enumerate() {
        let mut cluster = match reusable.take() {
            Some(cluster) => cluster,
            None => stage::cluster().await,
        };
        let row = run_cell(&mut cluster, cell, &format!("1.0.{}", number + 1))
            .await
            .map(|line| format!("{cell} ok   {line}"))
            .map_err(|why| format!("{cell} FAIL {why}"));
        let (Ok(line) | Err(line)) = &row;
        println!("{line}");
        reusable = row.is_ok().then_some(cluster);
        rows.push(row);
    }
    rows
}

/// Runs one cell, and returns a one-line description of the result.
async fn run_cell(cluster: &mut Cluster, cell: Cell, version: &str) -> Result<String, String> {
    let expected = cell.expectation();
    let observer = stage::observe(cluster).await;
    let node = choose_node(cluster, cell.role).await;
    let recipe = Recipe::healthy(version);
    let (release, url) = cluster.publish(&recipe, version).await?;
    let mut journal = Journal::read(&cluster.api).await?;
    let first_record = journal.records.len();
    let from_ms = cluster.tools.clock.now_ms();
    // Start the plan, and kill the victim when the node enters the cell's step.
    let plan = start_plan(cluster, &release, &url, &node).await;
    let is_step_entry = |fact: &Fact| matches!(fact, Fact::StepEntered { node: entered_node, step, .. } if entered_node.as_str() == node && *step == cell.step);
    stage::wait_for_fact(&mut journal, first_record, WAIT_TIMEOUT, is_step_entry)
        .await
        .map_err(|last| format!("the step was never entered; last records: {last}"))?;
    kill_victim(cluster, &observer, &node, cell.victim).await;
    let killed_at = Instant::now();
    // Wait for the plan to end, then check its status and the databases.
    let (status, why) =
        stage::wait_for_plan_end(&mut journal, first_record, PLAN_TIMEOUT, plan).await?;
    let elapsed = killed_at.elapsed();
    if status != expected.status {
        return Err(format!("ended {status}, not {}: {why}", expected.status));
    }
    stage::wait_all_healthy(cluster, &observer).await;
    check_databases(&observer, &node, &release, from_ms, &expected.starts).map(|starts| {
        format!(
            "{status} {:.1} s after the kill, {starts} database starts",
            elapsed.as_secs_f64()
        )
    })
}

/// Checks that the node runs the release and that no other database was restarted. Returns the
/// node's number of starts.
fn check_databases(
    observer: &Observer,
    node: &str,
    release: &Release,
    from_ms: u64,
    allowed_starts: &std::ops::RangeInclusive<usize>,
) -> Result<usize, String> {
    let observations = observer.observations();
    for other in ["n1", "n2", "n3"].into_iter().filter(|name| *name != node) {
        let starts = observations.starts(other, from_ms);
        if starts > 0 {
            return Err(format!("{other} was started {starts} times"));
        }
    }
    let starts = observations.starts(node, from_ms);
    if !allowed_starts.contains(&starts) {
        return Err(format!("{starts} starts, not {allowed_starts:?}"));
    }
    // `u64::MAX` selects the latest health sample.
    let version = match observations.health_at(node, u64::MAX) {
        Some(Health::Healthy { version }) => version.clone(),
        other => return Err(format!("the database is {other:?}")),
    };
    if version != release.version {
        return Err(format!(
            "the database runs {version}, not {}",
            release.version
        ));
    }
    Ok(starts)
}

async fn choose_node(cluster: &Cluster, role: Role) -> String {
    let leader = cluster.wait_for_leader().await;
    match role {
        Role::Leader => leader,
        Role::Follower => cluster.others(&leader).remove(0),
    }
}

/// Starts a plan for this node only, as soon as no safety check blocks it.
async fn start_plan(cluster: &Cluster, release: &Release, url: &str, node: &str) -> PlanId {
    let mut body = scenarios::plan_body(cluster, release, url, OnNodeFailure::RollbackNode);
    body["nodes"] = json!([node]);
    let key = format!("create-{}", release.version);
    cluster.api.start_plan(&body, &key).await.unwrap()
}

async fn kill_victim(cluster: &mut Cluster, observer: &Observer, node: &str, victim: Victim) {
    if victim != Victim::Daemon {
        // There is no process to kill while the database is being restarted.
        if let Some(process) = observer.observations().running(node) {
            stage::kill(process.instance.pid);
        }
    }
    if victim != Victim::Database {
        cluster.kill_daemon(node).await;
        cluster.start_daemon(node).unwrap();
    }
}
