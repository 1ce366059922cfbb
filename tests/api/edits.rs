//! Tests editing update plans, labelling nodes and rotating tokens, over HTTP against a real,
//! in-process member (`Rig`). `Rig::pending` and `Rig::running` start with plan `p-1` in that
//! state.
//!
//! A function that returns `Case` prepares a cluster and a request that it must reject. `main.rs`
//! runs it.

use aegis_updates_model::base::limits::LABELS_MAX;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::in_process::fixtures::spec;
use aegis_updates_testbed::in_process::rig::Rig;
use serde_json::{Value, json};

use crate::client_rejections::{ApiRequest, Case, plan_request, require_approvals};

fn edit(body: Value) -> ApiRequest {
    ApiRequest {
        method: "PATCH",
        ..ApiRequest::post("/plans/p-1", body)
    }
}

fn label(node: &str, body: Value) -> ApiRequest {
    ApiRequest::post(&format!("/nodes/{node}/labels"), body)
}

/// Sends the request, asserts its status and returns the JSON body.
pub async fn send_expecting(rig: &Rig, request: ApiRequest, status: u16) -> Value {
    let response = request.send(&rig.api).await;
    assert_eq!(response.status, status, "{request:?}: {}", response.text());
    response.json()
}

/// A plan's digest cannot be edited after the plan has started.
pub async fn begun_with_other_file() -> Case {
    let other = json!({ "sha256": "cd".repeat(32) });
    (Rig::running().await, edit(other))
}

/// A plan that only restarts nodes has no release URL to edit.
pub async fn nothing_fetched() -> Case {
    let rig = Rig::with_nodes(3).await;
    let restart = Spec {
        release: None,
        ..spec(None, Strategy::default())
    };
    rig.create_plan(restart).await;
    (rig, edit(json!({ "binary_url": "https://ok.example/x" })))
}

/// No node has the requested label.
pub async fn none_labelled() -> Case {
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "labels": ["role=none"] })),
    )
}

pub async fn too_many_labels() -> Case {
    let set: Vec<_> = (0..=LABELS_MAX).map(|key| format!("{key}=x")).collect();
    (
        Rig::with_nodes(1).await,
        label("node-1", json!({ "set": set })),
    )
}

/// A revoked token cannot be rotated.
pub async fn not_rotated() -> Case {
    let rig = Rig::with_nodes(1).await;
    send_expecting(&rig, ApiRequest::delete("/tokens/viewer-1"), 200).await;
    (rig, ApiRequest::post("/tokens/viewer-1/rotate", json!({})))
}

/// An administrator cannot rotate an approver's token, which would reveal its new secret.
pub async fn token_of_another() -> Case {
    let rig = Rig::with_nodes(1).await;
    require_approvals(&rig).await;
    (rig, ApiRequest::post("/tokens/anna/rotate", json!({})))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_edit_checks_revision_and_is_recorded() {
    let rig = Rig::pending().await;
    // Edit the soak time, for which a node is monitored after its update.
    let soak = |time: &str| edit(json!({ "deadlines": { "soak": time } }));
    send_expecting(&rig, soak("1s").header("if-match", "\"1\""), 200).await;
    // The plan is now at revision 2, so a different edit of revision 1 is rejected. Repeating the
    // first edit changes nothing and succeeds.
    send_expecting(&rig, soak("2s").header("if-match", "\"1\""), 412).await;
    send_expecting(&rig, soak("1s").header("if-match", "\"1\""), 200).await;
    let revisions = send_expecting(&rig, ApiRequest::get("/plans/p-1/revisions"), 200).await;
    assert_eq!(revisions["revision"], 2);
    let [recorded_edit] = &revisions["edits"].as_array().unwrap()[..] else {
        panic!("{revisions}");
    };
    assert_eq!(recorded_edit["by"], "token admin-1");
    assert_eq!(recorded_edit["changes"], json!(["soak 30s → 1s"]));
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_selects_nodes_matching_all_labels() {
    let rig = Rig::with_nodes(3).await;
    let labels = json!({ "set": ["role=replica", "rack=a"] });
    for node in ["node-1", "node-2", "node-3"] {
        send_expecting(&rig, label(node, labels.clone()), 200).await;
    }
    send_expecting(&rig, label("node-1", json!({ "remove": ["role"] })), 200).await;
    send_expecting(&rig, label("node-2", json!({ "set": ["rack=b"] })), 200).await;
    for (selector, expected_nodes) in [
        (
            json!({ "labels": ["role=replica", "rack=a"] }),
            json!(["node-3"]),
        ),
        (json!({ "labels": ["rack=a"] }), json!(["node-1", "node-3"])),
        (
            json!({ "labels": ["rack=a"], "nodes": ["node-1", "node-2"] }),
            json!(["node-1"]),
        ),
    ] {
        let created = send_expecting(&rig, plan_request(selector), 201).await;
        assert_eq!(created["plan"]["asked_nodes"], expected_nodes);
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotated_token_accepts_only_new_secret() {
    let rig = Rig::with_nodes(1).await;
    let create = ApiRequest::post("/tokens", json!({ "role": "viewer", "id": "dora" }));
    let old = send_expecting(&rig, create, 201).await;
    let rotate =
        ApiRequest::post("/tokens/dora/rotate", json!({})).header("idempotency-key", "once");
    let new = send_expecting(&rig, rotate.clone(), 201).await;
    // A replay with the same idempotency key does not reveal the secret again.
    assert_eq!(
        send_expecting(&rig, rotate, 200).await["secret"],
        Value::Null
    );
    for (created, status) in [(old, 401), (new, 200)] {
        let bearer = format!("Bearer {}", created["secret"].as_str().unwrap());
        let whoami = ApiRequest {
            role: None,
            ..ApiRequest::get("/whoami").header("authorization", &bearer)
        };
        send_expecting(&rig, whoami, status).await;
    }
    rig.shutdown().await;
}
