//! Tests the rollback of a release that hangs in its soak and ignores its stop.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::{scenarios, stage};
use rustix::process::Signal;
use serde_json::json;

use crate::maintenance::database_process;
use crate::roll_tracker::assert_all_run;

/// Far less than the stop timeout of five minutes, after which the rollback would fail.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(150);

#[tokio::test(flavor = "multi_thread")]
async fn hung_release_is_killed_and_rolled_back_across_a_daemon_restart() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
    let mut body = scenarios::plan_body(&cluster, &release, &url, OnNodeFailure::RollbackAll);
    body["strategy"]["deadlines"]["soak"] = json!("60s");
    let mut journal = Journal::read(&cluster.api).await.unwrap();
    let plan = cluster.api.start_plan(&body, "create").await.unwrap();
    let is_soak =
        |fact: &Fact| matches!(fact, Fact::StepEntered { step, .. } if *step == Step::Soaking);
    let soak = stage::wait_for_fact(&mut journal, 0, WAIT_TIMEOUT, is_soak).await;
    let Fact::StepEntered { node, .. } = soak.unwrap().fact else {
        unreachable!("the predicate accepts no other fact");
    };

    // A frozen process handles no signal but SIGKILL, and the built-in supervisor never thaws it.
    let (pid, _) = database_process(&cluster, node.as_str()).unwrap();
    stage::signal(pid, Signal::STOP);
    let record = cluster.path(node.as_str(), "updater/ledger/hung-stop.json");
    let has_begun = async || record.exists();
    wait_until(ROLLBACK_TIMEOUT, "the stop has begun", has_begun).await;
    cluster.kill_daemon(node.as_str()).await;
    cluster.start_and_wait(node.as_str()).await;

    let end = stage::wait_for_plan_end(&mut journal, 0, ROLLBACK_TIMEOUT, plan).await;
    assert_eq!(end.unwrap().0, "RolledBack");
    assert_all_run(&cluster, &observer, &cluster.installed).await;
    let shown = cluster.get(&format!("/plans/{plan}")).await.to_string();
    assert!(shown.contains("so it was killed after"), "{shown}");
    assert!(!record.exists());
}
