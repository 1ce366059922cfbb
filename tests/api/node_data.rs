//! Tests how an operator sees and acknowledges a loss of data, and lists, restores and deletes
//! data-directory copies. The CLI binary runs against a real, in-process member (`Rig`), whose host
//! has the copies `c-1` and `c-2`.

use aegis_updates_host::{ClusterLink as _, ProposalError};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_server::testing::{
    AgentLink, ScrapeInput, StatusService as _, call_peer, metrics_text, notification_message, wire,
};
use aegis_updates_testbed::in_process::fixtures::{
    PLAN, data_copy, healthy_database, node_name, secret_of,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig, TIMEOUT};
use serde_json::{Value, json};

use crate::cli::{CliOutput, Operator};
use crate::client_rejections::ApiRequest;

/// Reports a loss on `node-1` the way that its host does.
async fn report_loss(rig: &Rig) -> Result<(), ProposalError> {
    let notice = Notice::DataLost(LostData {
        model: "vault".to_owned(),
        records: Some(23),
        cause: LossCause::Restart,
    });
    let link = AgentLink {
        member_service: rig.member_service.clone(),
        node: node_name(1),
    };
    let observation = rig.observation(1, healthy_database(), Report::Noticed(notice));
    link.send_report(observation).await
}

async fn run_as(rig: &Rig, role: Role, command: &str) -> CliOutput {
    rig.send_health_samples();
    let (words, secret) = (Vec::from_iter(command.split(' ')), secret_of(role));
    let environment = [("AEGIS_UPDATES_TOKEN", secret.as_str())];
    Operator::new(rig).run(&words, &environment).await
}

/// Runs the command as an operator, checks its exit code, and returns all of its output.
async fn run(rig: &Rig, command: &str, status: i32) -> String {
    let output = run_as(rig, Role::Operator, command).await;
    let text = output.stdout + &output.stderr;
    assert_eq!(output.status, status, "{command}: {text}");
    text
}

/// The other record's sequence number would make the agent drop an undelivered loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_ignores_the_node_record_of_another_member() {
    let rig = Rig::with_nodes(2).await;
    let link = |member| AgentLink {
        member_service: rig.member_service.clone(),
        node: node_name(member),
    };
    assert!(link(1).applied().is_some());
    assert!(link(2).applied().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loss_is_visible_until_acknowledged() {
    const LOSS: &str = "a restart lost 23 records of vault";
    let rig = Rig::with_nodes(1).await;
    report_loss(&rig).await.unwrap();
    let status = run(&rig, "status --check", 3).await;
    assert!(
        status.starts_with("ATTENTION") && status.contains(LOSS),
        "{status}"
    );
    assert!(status.contains("aegis-updates node acknowledge-loss node-1"));
    assert!(run(&rig, "node show node-1", 0).await.contains(LOSS));
    assert!(run(&rig, "journal list", 0).await.contains(LOSS));
    let node = ApiRequest::get("/nodes/node-1").send(&rig.api).await.json();
    let expected = json!([{ "model": "vault", "records": 23, "cause": "restart" }]);
    assert_eq!(node["node"]["losses"], expected);
    let sent = notification_message(&rig.state(), rig.journal().await.last().unwrap()).unwrap();
    assert!(sent.event == "data_lost" && sent.text.contains(LOSS));
    assert_eq!(sent.to_alertmanager()[0]["labels"]["severity"], "page");

    let acknowledge = "node acknowledge-loss node-1";
    assert_eq!(run_as(&rig, Role::Viewer, acknowledge).await.status, 4);
    assert!(run(&rig, acknowledge, 0).await.contains(LOSS));
    assert!(run(&rig, acknowledge, 0).await.contains("no change"));
    assert!(run(&rig, "status", 0).await.starts_with("OK"));
    assert!(!run(&rig, "node show node-1", 0).await.contains(" data"));
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_count_lost_and_missing_data() {
    let rig = Rig::with_nodes(1).await;
    report_loss(&rig).await.unwrap();
    rig.send_health_samples();
    let wire::LeaderResponse::Known(mut hosts) = rig.member_service.handle_hosts() else {
        panic!("the member should lead");
    };
    let mut host = hosts.remove(&node_name(1)).unwrap();
    host.sample.as_mut().unwrap().remarks.data.missing = ["sql", "keys"].map(String::from).into();
    let input = ScrapeInput {
        node: node_name(1),
        consensus: rig.member_service.consensus(),
        is_leader: false,
        host,
        waits: Vec::new(),
        wall_ms: 0,
        certificate_expiry_ms: None,
        certificates: Default::default(),
        cache_hit_ratio: 0.0,
        failed_receivers: Vec::new(),
    };
    let metrics = metrics_text(&rig.state(), &input).unwrap();
    for series in ["lost{node=\"node-1\"} 1", "missing{node=\"node-1\"} 2"] {
        let line = format!("aegis_updates_node_data_{series}");
        assert!(metrics.contains(&line), "{metrics}");
    }
    rig.shutdown().await;
}

/// Returns a valid request to restore a copy, with `changes` applied.
fn restore(mut changes: Value) -> Value {
    let mut body = json!({
        "kind": "restart", "nodes": ["node-1"], "accept_loss": ["sql"], "restore_copy": "c-1",
    });
    let fields = body.as_object_mut().unwrap();
    fields.append(changes.as_object_mut().unwrap());
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_needs_one_node_a_model_and_an_existing_copy() {
    let rig = Rig::with_nodes(1).await;
    rig.commit_report(1, healthy_database(), Report::Noticed(Notice::Changed))
        .await;
    for changes in [
        json!({ "nodes": null }),
        json!({ "nodes": ["node-1", "node-2"] }),
        json!({ "accept_loss": [] }),
        json!({ "accept_loss": ["replicated-writes"] }),
        json!({ "kind": "drain", "ttl": "1h" }),
        json!({ "rehearse_only": true }),
        json!({ "restore_copy": "../c-1" }),
    ] {
        let response = ApiRequest::post("/plan", restore(changes.clone()))
            .send(&rig.api)
            .await;
        assert_eq!(response.json()["code"], "malformed_body", "{changes}");
    }
    let restart = "restart --nodes node-1 --allow-downtime --detach --yes --restore-copy";
    run(&rig, &format!("{restart} c-1"), 2).await;
    let unknown = run(&rig, &format!("{restart} c-9 --accept-loss sql"), 3).await;
    assert!(unknown.contains("node copies node-1"), "{unknown}");
    assert!(rig.state().plans.is_empty());

    let started = run(&rig, &format!("{restart} c-1 --accept-loss sql"), 0).await;
    assert!(started.contains("restoring sql from copy c-1"), "{started}");
    let intent = rig.node(1).intent.unwrap();
    let copy = intent.data_policy.unwrap().restore_copy;
    assert_eq!((intent.plan, copy), (PLAN, Some(CopyId::numbered(1))));
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_lists_and_deletes_copies() {
    let rig = Rig::with_nodes(1).await;
    rig.commit_report(1, healthy_database(), Report::Noticed(Notice::Changed))
        .await;
    assert_eq!(
        run(&rig, "node copies node-1 -o name", 0).await,
        "c-1\nc-2\n"
    );
    let table = run(&rig, "node copies node-1", 0).await;
    for cell in ["before update", "1.0.0", "2.0 KiB"] {
        assert!(table.contains(cell), "{table}");
    }
    assert_eq!(
        run_as(&rig, Role::Viewer, "node copies node-1")
            .await
            .status,
        4
    );

    let unconfirmed = run(&rig, "node delete-copy node-1 c-1", 3).await;
    assert!(
        unconfirmed.contains("Delete copy c-1 on node-1"),
        "{unconfirmed}"
    );
    run(&rig, "node delete-copy node-1 c-1 --yes", 0).await;
    let refused = run(&rig, "node delete-copy node-1 c-2 --yes", 3).await;
    assert!(refused.contains("it is in use"), "{refused}");
    run(&rig, "node delete-copy node-1 ../c-1 --yes", 2).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_serves_its_copies_to_peers() {
    let rig = Rig::with_nodes(1).await;
    let peers = rig.member().peer_client();
    let listed = call_peer(&peers, ME, wire::COPIES, &(), TIMEOUT).await;
    let listed: Result<Vec<CopyInfo>, String> = listed.unwrap();
    assert_eq!(listed, Ok(vec![data_copy(2), data_copy(1)]));
    let copy = CopyId::numbered(2);
    let deleted = call_peer(&peers, ME, wire::DELETE_COPY, &copy, TIMEOUT).await;
    let deleted: Result<(), String> = deleted.unwrap();
    assert_eq!(deleted, Err("it is in use".to_owned()));
    rig.shutdown().await;
}
