//! Tests that the command line, the HTTP API, the library and the notifications agree on whether a
//! plan has succeeded, and that a preview reports what it does not know.

use std::time::Duration;

use aegis_updates::orchestrator::{Connection, UpdateOrchestrator};
use aegis_updates_cluster::state_machine::commands::{AcknowledgeLoss, ResumePlan};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{Database, IntentResult, Notice, Report};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_server::testing::wire::SampleRequest;
use aegis_updates_server::testing::{HostService as _, notification_message};
use aegis_updates_testbed::in_process::fixtures::{PLAN, node_name, secret_of};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};

use crate::cli::Operator;
use crate::client_rejections::ApiRequest;

fn missed_writes() -> LostData {
    LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted)
}

async fn report_loss(rig: &Rig, loss: LostData) {
    let report = Report::Noticed(Notice::DataLost(loss));
    rig.commit_report(2, rig.node(2).database, report).await;
}

/// Makes the health sample of `node-2` show a loss that its host has yet to report.
async fn show_pending_loss(rig: &Rig) {
    let mut hosts = rig.member_service.hosts().await;
    let mut sample = hosts.remove(&node_name(2)).unwrap().sample.unwrap();
    sample.remarks.data.pending_losses = vec![missed_writes()];
    let request = SampleRequest {
        node: node_name(2),
        sample,
        wall_ms: None,
        ca_rotation_step: None,
        is_in_memory: false,
        applied: Some(rig.state().head.applied),
    };
    let member = rig.node(2).member;
    assert!(rig.member_service.handle_sample(member, request).is_leader);
}

/// Completes the plan, because every host finds that it already runs the release.
async fn complete(rig: &Rig) {
    for number in 1..=3 {
        let target = rig.state().plans[&PLAN].target_of(&node_name(number));
        let target = target.unwrap();
        let database = Database {
            digest: Some(target.digest),
            installed: Some(target.digest),
            version: Some(target.version),
            healthy: true,
            drained: false,
        };
        let report = Report::Finished {
            outcome: IntentResult::AlreadyOnTarget,
            used_restart_permit: false,
        };
        rig.commit_report(number, database, report).await;
    }
}

async fn assert_every_caller_sees(rig: &Rig, has_loss: bool) {
    let (outcome, exit_code, error, event) = match has_loss {
        true => (
            "completed_with_loss",
            13,
            Some("plan_lost_data"),
            "plan_lost_data",
        ),
        false => ("completed", 0, None, "plan_completed"),
    };
    let shown = ApiRequest::get("/plans/p-1").send(&rig.api).await.json();
    assert_eq!(shown["plan"]["outcome"], outcome);

    let secret = secret_of(Role::Operator);
    let environment = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    let operator = Operator::new(rig);
    let watched = operator.run(&["watch", "p-1"], &environment).await;
    assert_eq!(watched.status, exit_code, "{}", watched.stderr);
    let command = "`aegis-updates node acknowledge-loss node-2`";
    assert_eq!(watched.stderr.contains(command), has_loss);

    let connection = Connection::member(&format!("http://{}", rig.api), &secret, None).unwrap();
    let library = UpdateOrchestrator::connect(connection);
    let failure = library.wait_for_plan("p-1").await.err();
    assert_eq!(failure.map(|it| it.code).as_deref(), error);

    let journal = rig.journal().await;
    let hosts = rig.member_service.hosts().await;
    let state = rig.state();
    let messages = journal.iter();
    let mut messages = messages.filter_map(|record| notification_message(&state, record));
    let completion = messages.find(|it| it.event == "plan_completed").unwrap();
    let completion = completion.with_outcome(&state, &hosts);
    assert_eq!(completion.event, event);
    let alert = completion.to_alertmanager();
    assert_eq!(alert[0]["labels"]["severity"] == "page", has_loss);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loss_is_no_success_from_its_discovery_to_its_acknowledgement() {
    let rig = Rig::running().await;
    rig.send_health_samples();
    show_pending_loss(&rig).await;
    complete(&rig).await;
    // The leader discards a sample that its host does not renew.
    let keep_reporting = async {
        loop {
            tokio::time::sleep(Duration::from_millis(300)).await;
            show_pending_loss(&rig).await;
        }
    };
    tokio::select! {
        () = assert_every_caller_sees(&rig, true) => {}
        () = keep_reporting => {}
    }

    report_loss(&rig, missed_writes()).await;
    rig.send_health_samples();
    assert_every_caller_sees(&rig, true).await;

    let node = node_name(2);
    rig.must_apply(ME, AcknowledgeLoss { node }.into()).await;
    assert_every_caller_sees(&rig, false).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resuming_a_plan_does_not_acknowledge_its_loss() {
    let rig = Rig::running().await;
    report_loss(&rig, LostData::new("vault", Some(2), LossCause::Restart)).await;
    let resume = ResumePlan {
        plan: PLAN,
        direction: None,
    };
    rig.must_apply(ME, resume.into()).await;
    complete(&rig).await;
    assert_every_caller_sees(&rig, true).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losses_before_and_after_a_plan_do_not_count_against_it() {
    let rig = Rig::pending().await;
    report_loss(&rig, missed_writes()).await;
    rig.execute_plan().await;
    complete(&rig).await;
    report_loss(&rig, LostData::new("vault", Some(2), LossCause::Restart)).await;
    assert_every_caller_sees(&rig, false).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn execute_that_waits_reports_a_pending_loss() {
    let rig = Rig::pending().await;
    rig.send_health_samples();
    let request = ApiRequest::post("/execute?wait=1m", json!({ "plan_id": "p-1" }));
    let finish = async {
        let has_started = async || rig.state().plans[&PLAN].status.is_active();
        wait_until(WAIT_TIMEOUT, "the plan starts", has_started).await;
        rig.send_health_samples();
        show_pending_loss(&rig).await;
        complete(&rig).await;
    };
    let (response, ()) = tokio::join!(request.send(&rig.api), finish);
    let response: Value = response.json();
    assert_eq!(response["plan"]["status"], "Completed");
    assert_eq!(response["success"], false);
    let error = response["error"].as_str().unwrap();
    assert!(error.contains("acknowledge-loss node-2"), "{error}");
    rig.shutdown().await;
}

/// Only `node-1` has a daemon.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_names_the_hosts_whose_forecast_is_missing() {
    let rig = Rig::with_nodes(3).await;
    let warnings = async |nodes: &[&str]| {
        rig.send_health_samples();
        let body = json!({ "kind": "restart", "nodes": nodes });
        let request = ApiRequest::post("/plans/preview", body);
        let preview = request.send(&rig.api).await.json();
        let cautions = preview["cautions"].as_array().unwrap().iter();
        let cautions = cautions.filter_map(|it| it.as_str()?.split_once(": the forecast did not"));
        Vec::from_iter(cautions.map(|(nodes, _)| nodes.to_owned()))
    };
    assert_eq!(warnings(&["node-1"]).await, [""; 0]);
    assert_eq!(warnings(&["node-1", "node-2"]).await, ["on node-2"]);
    assert_eq!(warnings(&["node-2", "node-3"]).await, ["on node-2, node-3"]);
    rig.shutdown().await;
}
