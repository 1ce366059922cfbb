//! Rejection cases and HTTP tests for editing plans, labelling nodes and rotating tokens.

use aegis_updates_core::base::limits::LABELS_MAX;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_testbed::in_process::rig::Rig;
use aegis_updates_testbed::in_process::scene::spec;
use serde_json::{Value, json};

use super::http::{Ask, Case, ask_for_approvals, plan};

fn edit(body: Value) -> Ask {
    Ask {
        method: "PATCH",
        ..Ask::post("/plans/p-1", body)
    }
}

fn label(node: &str, body: Value) -> Ask {
    Ask::post(&format!("/nodes/{node}/labels"), body)
}

/// Sends the request, asserts its status and returns the JSON body.
pub async fn answered(rig: &Rig, ask: Ask, status: u16) -> Value {
    let answer = ask.send(&rig.api).await;
    assert_eq!(answer.status, status, "{ask:?}: {}", answer.text());
    answer.json()
}

pub async fn begun_with_other_file() -> Case {
    let other = json!({ "sha256": "cd".repeat(32) });
    (Rig::running().await, edit(other))
}

pub async fn nothing_fetched() -> Case {
    let rig = Rig::of(3).await;
    let restart = Spec {
        release: None,
        ..spec(None, Strategy::default())
    };
    rig.create(restart).await;
    (rig, edit(json!({ "binary_url": "https://ok.example/x" })))
}

pub async fn none_labelled() -> Case {
    (Rig::of(3).await, plan(json!({ "labels": ["role=none"] })))
}

pub async fn too_many_labels() -> Case {
    let set: Vec<_> = (0..=LABELS_MAX).map(|key| format!("{key}=x")).collect();
    (Rig::of(1).await, label("node-1", json!({ "set": set })))
}

pub async fn not_rotated() -> Case {
    let rig = Rig::of(1).await;
    answered(&rig, Ask::delete("/tokens/viewer-1"), 200).await;
    (rig, Ask::post("/tokens/viewer-1/rotate", json!({})))
}

pub async fn token_of_another() -> Case {
    let rig = Rig::of(1).await;
    ask_for_approvals(&rig).await;
    (rig, Ask::post("/tokens/anna/rotate", json!({})))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_rests_on_the_revision_that_was_seen_and_is_remembered() {
    let rig = Rig::pending().await;
    let soak = |time: &str| edit(json!({ "deadlines": { "soak": time } }));
    answered(&rig, soak("1s").header("if-match", "\"1\""), 200).await;
    answered(&rig, soak("2s").header("if-match", "\"1\""), 412).await;
    answered(&rig, soak("1s").header("if-match", "\"1\""), 200).await;
    let known = answered(&rig, Ask::get("/plans/p-1/revisions"), 200).await;
    assert_eq!(known["revision"], 2);
    let [only] = &known["edits"].as_array().unwrap()[..] else {
        panic!("{known}");
    };
    assert_eq!(only["by"], "token admin-1");
    assert_eq!(only["changes"], json!(["soak 30s → 1s"]));
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_takes_the_nodes_that_have_every_label() {
    let rig = Rig::of(3).await;
    let both = json!({ "set": ["role=replica", "rack=a"] });
    for node in ["node-1", "node-2", "node-3"] {
        answered(&rig, label(node, both.clone()), 200).await;
    }
    answered(&rig, label("node-1", json!({ "remove": ["role"] })), 200).await;
    answered(&rig, label("node-2", json!({ "set": ["rack=b"] })), 200).await;
    for (asked, found) in [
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
        let made = answered(&rig, plan(asked), 201).await;
        assert_eq!(made["plan"]["asked_nodes"], found);
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotated_token_opens_with_its_new_secret_alone() {
    let rig = Rig::of(1).await;
    let create = Ask::post("/tokens", json!({ "role": "viewer", "id": "dora" }));
    let old = answered(&rig, create, 201).await;
    let rotate = Ask::post("/tokens/dora/rotate", json!({})).header("idempotency-key", "once");
    let new = answered(&rig, rotate.clone(), 201).await;
    assert_eq!(answered(&rig, rotate, 200).await["secret"], Value::Null);
    for (made, status) in [(old, 401), (new, 200)] {
        let bearer = format!("Bearer {}", made["secret"].as_str().unwrap());
        let who = Ask {
            role: None,
            ..Ask::get("/whoami").header("authorization", &bearer)
        };
        answered(&rig, who, status).await;
    }
    rig.end().await;
}
