//! Tests the options of a plan against one real daemon and its database.

use std::error::Error;
use std::time::Duration;

use aegis_updates::orchestrator::options::{MaxUnavailable, OnNodeFailure, PlanKind};
use aegis_updates::orchestrator::{PlanOptions, UpdateOrchestrator};
use aegis_updates_testbed::cluster::Options;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;

use crate::lifecycle::connection;
use crate::rollouts::run;

type TestResult = Result<(), Box<dyn Error>>;

async fn roll(orchestrator: &UpdateOrchestrator, options: &PlanOptions) -> TestResult {
    let plan = orchestrator.create_plan_with(options).await?;
    orchestrator.execute_plan(&plan.id).await?;
    wait_until(WAIT_TIMEOUT, "the node reports the version", async || {
        let versions = orchestrator.cluster_versions().await.unwrap();
        versions.nodes[0].version == options.version
    })
    .await;
    Ok(())
}

fn assert_advises(result: TestResult, option: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(option), "{message}");
    assert!(!message.contains("--"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_is_rolled_downgraded_and_restarted() -> TestResult {
    let one_node = Options {
        names: &["n1"],
        ..Options::default()
    };
    let cluster = stage::form(stage::tools(Timings::DEMO), one_node).await;
    run(&cluster, "cluster set --url-allow upload://").await;
    let token = run(&cluster, "token create --role operator --id ci").await;
    let orchestrator = UpdateOrchestrator::connect(connection(&cluster, 0, &token));
    let set_release = |options: &mut PlanOptions, version: &str| {
        let release = Recipe::healthy(version).build_blocking(&cluster.directory().join(version));
        options.version = Some(release.version);
        options.file = Some(release.path);
    };
    let mut options = PlanOptions::default();
    options.max_unavailable = Some(MaxUnavailable::Auto);
    options.on_node_failure = Some(OnNodeFailure::Pause);
    options.deadlines.soak = Some(Duration::ZERO);
    options.deadlines.drain_grace = Some(Duration::ZERO);
    options.deadlines.ready_settle = Some(Duration::ZERO);

    set_release(&mut options, "1.1.0");
    let refused = roll(&orchestrator, &options).await;
    assert_advises(refused, "PlanOptions::allow_downtime");
    options.allow_downtime = true;
    roll(&orchestrator, &options).await?;

    set_release(&mut options, "1.0.5");
    let refused = roll(&orchestrator, &options).await;
    assert_advises(refused, "PlanOptions::allow_downgrade");
    options.allow_downgrade = true;
    options.sha256 = Some("a".repeat(64));
    assert_advises(roll(&orchestrator, &options).await, "its SHA-256 is");
    options.sha256 = None;
    roll(&orchestrator, &options).await?;

    options.kind = PlanKind::Restart;
    options.version = None;
    assert_advises(roll(&orchestrator, &options).await, "PlanOptions::file");
    options.file = None;
    let restart = orchestrator.create_plan_with(&options).await?;
    Ok(orchestrator.execute_plan(&restart.id).await?)
}
