//! The demo's loss of quorum.

use std::time::Duration;

use aegis_updates_api::plans::PlanResponse;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use hyper::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    FinishedScenario, STEP_TIMEOUT, expected_rollback, file_name, finish, plan_body,
    wait_for_restarts,
};
use crate::cluster::Cluster;
use crate::console::show_progress;
use crate::error::Error;
use crate::releases::Recipe;
use crate::rules::scenario::Verdict;
use crate::scenario_run::{PlanAction, ScenarioRun, ScenarioSpec};
use crate::wait::wait_until;
use crate::{api, http_client};

/// The minimum time by which the outage exceeds the grace period.
const OUTAGE_MARGIN: Duration = Duration::from_secs(2);
/// The time in which an operator could prevent the rollback.
const ROLLBACK_NOTICE: &str = "2s";

/// Scenario e: while the second node restarts, kills the other two daemons for longer than the grace
/// period. When they return, the cluster rolls both nodes back.
pub async fn lose_quorum(cluster: &mut Cluster) -> Result<FinishedScenario, Error> {
    let before = cluster.installed.clone();
    let recipe = Recipe::healthy("1.4.0");
    let (release, url) = cluster.publish(&recipe, &file_name(&recipe)).await?;
    let title = format!(
        "roll {} → {} and kill two of the three daemons",
        before.version, release.version
    );
    let mut body = plan_body(cluster, &release, &url, OnNodeFailure::default());
    body["strategy"]["rollback_notice"] = json!(ROLLBACK_NOTICE);
    let spec = ScenarioSpec::new("e", title, PlanAction::Roll(body));
    let mut run = ScenarioRun::journal_start(cluster, spec).await?;
    let plan = run.plan;
    let [first, second] = wait_for_restarts::<2>(&mut run).await?;
    let outage_s = interrupt_other_daemons(cluster, &run, &second)
        .await?
        .as_secs();

    // This read waits for the election, which can outlast the journal's timeout on a busy machine.
    let path = format!("/plans/{plan}");
    cluster.api.get(&path, STEP_TIMEOUT).await?;
    let status = run.wait_for_plan(cluster).await?;
    let response: PlanResponse = api::parse(cluster.api.get(&path, STEP_TIMEOUT).await?)?;
    let cause = response.plan.turned_for;
    run.extra_checks.push(Verdict {
        name: "quorum",
        ok: cause == Some(Class::QuorumLost),
        detail: format!(
            "lost for {outage_s} s; cause of the automatic rollback: {}",
            cause.map_or("none", Class::code)
        ),
    });
    let expected = expected_rollback(cluster, &release, &[first, second]);
    finish(run, cluster, status, expected, before).await
}

/// Kills every daemon except that of `survivor`, restarts them, and returns how long they were down.
async fn interrupt_other_daemons(
    cluster: &mut Cluster,
    run: &ScenarioRun,
    survivor: &str,
) -> Result<Duration, Error> {
    let mut others = cluster.names();
    others.retain(|name| name != survivor);
    for name in &others {
        cluster.host_mut(name)?.kill().await?;
    }
    let lost_at = Instant::now();
    let fault = format!("no quorum: killed the daemons on {}", others.join(" and "));
    run.printer.print_now("demo", &fault);
    show_progress(&format!("  {fault}"));
    sleep(cluster.tools.timings.quorum_loss_grace.as_duration() + OUTAGE_MARGIN).await;

    // The surviving host must return its node to rotation without a quorum.
    let probes = cluster.host(survivor)?.ports.probes.address();
    wait_until(STEP_TIMEOUT, "the restarted node is ready", async || {
        let response = http_client::get(&probes, "/ready", STEP_TIMEOUT).await;
        matches!(response, Ok((StatusCode::OK, _)))
    })
    .await?;

    let outage = lost_at.elapsed();
    for name in &others {
        cluster.start_daemon(name)?;
        cluster.wait_for_api(name).await?;
    }
    run.printer.print_now("demo", "restarted both daemons");
    Ok(outage)
}
