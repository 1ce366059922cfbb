//! Tests the HTTP endpoints that do in one request what the CLI does in several (drain, supersede,
//! continue and scope operations), and those for holds, artifacts and the journal. Each test runs a
//! `Rig`: one real Raft member with its API, in the test process.
//!
//! A plan describes one rolling update, or "roll". `supersede` replaces an active plan with a
//! successor, and `continue` creates a successor for a plan that has ended. A scope is a named
//! group of nodes, and a cutover is a roll of one scope. A hold blocks rolls until it expires or is
//! released.

use aegis_updates_cluster::state_machine::commands::{HoldRolls, RecordUnreachable, Tick};
use aegis_updates_cluster::state_machine::hold_gates;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_testbed::in_process::fixtures::{PLAN, node_name};
use aegis_updates_testbed::in_process::rig::{ME, Rig, TEST_BINARY};
use serde_json::{Value, json};

use crate::client_rejections::{ApiRequest, plan_action, plan_request, require_approvals};
use crate::edits::send_expecting;

/// Builds a request for the binary that the rig's stub host serves.
pub fn artifact_request() -> ApiRequest {
    ApiRequest::get(&format!("/artifacts/{}", Digest::of(TEST_BINARY)))
}

/// Builds a POST of a valid release to `path`, with the given fields overridden.
fn post_release(path: &str, overrides: Value) -> ApiRequest {
    ApiRequest::post(path, plan_request(overrides).body.unwrap())
}

/// Asserts that the request is rejected with this status and code, and changes nothing.
async fn assert_rejected(rig: &Rig, request: ApiRequest, status: u16, code: &str) {
    let before = rig.fingerprint();
    assert_eq!(send_expecting(rig, request, status).await["code"], code);
    assert_eq!(rig.fingerprint(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_is_immediate_idempotent_and_atomic() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    let drain = |node| ApiRequest::post(&format!("/nodes/{node}/drain"), json!({ "ttl": "2h" }));
    let keyed_request = drain("node-2").header("idempotency-key", "once");
    let created = send_expecting(&rig, keyed_request.clone(), 201).await;
    assert_eq!(created["plan"]["status"], "InProgress");
    assert_eq!(created["plan"]["kind"], "drain");
    // Repeating the request with the same idempotency key returns the same plan.
    assert_eq!(
        send_expecting(&rig, keyed_request, 200).await["plan"]["id"],
        "p-1"
    );
    // A second drain is rejected while the first is active, and a drain cannot be superseded.
    assert_rejected(&rig, drain("node-3"), 409, "plan_live").await;
    let supersede = post_release("/plans/p-1/supersede", json!({}));
    assert_rejected(&rig, supersede, 409, "wrong_status").await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_plan_is_atomic_and_inherits_nodes_and_strategy() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    let first = json!({ "nodes": ["node-2"], "strategy": { "deadlines": { "soak": "7s" } } });
    send_expecting(&rig, plan_request(first), 201).await;
    rig.execute_plan().await;
    // An active plan cannot be continued, and a rejected successor must not cancel it.
    assert_rejected(&rig, plan_action("continue"), 409, "wrong_status").await;
    let supersede = |overrides| post_release("/plans/p-1/supersede", overrides);
    let disallowed_url = json!({ "binary_url": "https://other.example/x" });
    assert_rejected(&rig, supersede(disallowed_url), 422, "url_not_allowed").await;
    // A valid successor replaces `p-1`. Repeating the request returns that successor.
    let keyed_request = supersede(json!({ "version": "1.2.0" })).header("idempotency-key", "once");
    send_expecting(&rig, keyed_request.clone(), 201).await;
    assert_eq!(rig.state().plans[&PLAN].status, Status::Cancelled);
    let second = send_expecting(&rig, keyed_request, 200).await;

    // Cancel the successor and continue it as a third plan.
    send_expecting(&rig, ApiRequest::post("/plans/p-2/cancel", json!({})), 200).await;
    let third = send_expecting(
        &rig,
        ApiRequest::post("/plans/p-2/continue", json!({})),
        201,
    )
    .await;
    for plan in [&second["plan"], &third["plan"]] {
        assert_eq!(
            (&plan["status"], &plan["version"]),
            (&json!("InProgress"), &json!("1.2.0"))
        );
        assert_eq!(plan["asked_nodes"], json!(["node-2"]));
        assert_eq!(plan["strategy"]["deadlines"]["soak"], "7s");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supersede_cancels_nothing_if_another_plan_has_the_nodes() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    for (plan, node) in [("p-1", "node-2"), ("p-2", "node-3")] {
        send_expecting(&rig, plan_request(json!({ "nodes": [node] })), 201).await;
        send_expecting(
            &rig,
            ApiRequest::post("/execute", json!({ "plan_id": plan })),
            202,
        )
        .await;
    }
    let both = json!({ "version": "1.2.0", "nodes": ["node-2", "node-3"] });
    assert_rejected(
        &rig,
        post_release("/plans/p-1/supersede", both),
        409,
        "plan_live",
    )
    .await;
    assert_eq!(rig.state().plans[&PLAN].status, Status::InProgress);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hard_fork_is_remembered_with_its_release() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    let hard_fork = json!({ "strategy": { "hard_fork": true } });
    send_expecting(&rig, plan_request(hard_fork), 201).await;
    rig.execute_plan().await;
    send_expecting(&rig, plan_action("cancel"), 200).await;

    let again = send_expecting(&rig, plan_request(json!({})), 201).await;
    let strategy = &again["plan"]["strategy"];
    assert_eq!(
        (&strategy["hard_fork"], &strategy["unreachable_after"]),
        (&json!(true), &json!("20s"))
    );
    let other_release = plan_request(json!({ "version": "1.2.0", "sha256": "cd".repeat(32) }));
    let other = send_expecting(&rig, other_release, 201).await;
    assert_ne!(other["plan"]["strategy"]["hard_fork"], true);
    rig.shutdown().await;
}

/// The CLI refuses in this case. The route has always accepted it, because the check may clear.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_plan_starts_although_a_safety_check_blocks_it() {
    let rig = Rig::running().await;
    send_expecting(&rig, plan_action("cancel"), 200).await;
    // No host has sent a health sample, so no node is known to be safe to stop.
    let preview = post_release("/plans/preview", json!({}));
    let preview = send_expecting(&rig, preview, 200).await;
    assert_ne!(preview["blocked"], json!([]), "{preview}");
    let successor = send_expecting(&rig, plan_action("continue"), 201).await;
    assert_eq!(successor["plan"]["status"], "InProgress");
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_plan_waits_for_node_in_progress() {
    // The second node's update has started, so `p-1` cannot end immediately.
    let rig = Rig::permitted().await;
    rig.send_health_samples();
    let supersede = post_release("/plans/p-1/supersede", json!({ "version": "1.2.0" }));
    assert_eq!(
        send_expecting(&rig, supersede, 201).await["plan"]["status"],
        "Pending"
    );
    assert!(rig.state().plans[&PLAN].cancelling);
    let explanation = send_expecting(&rig, ApiRequest::get("/plans/p-2/explain"), 200).await;
    assert!(
        explanation.to_string().contains("after p-1 ends"),
        "{explanation}"
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn editing_a_scopes_nodes_keeps_its_rollback_policy() {
    let rig = Rig::with_nodes(3).await;
    let scope = json!({ "nodes": ["node-2"], "rollback": "manual" });
    send_expecting(&rig, ApiRequest::put("/scopes/west", scope), 200).await;
    let edit = |body| ApiRequest::post("/scopes/west/nodes", body);
    let swap = json!({ "add": ["node-3"], "remove": ["node-2"] });
    send_expecting(&rig, edit(swap), 200).await;
    let refused = send_expecting(&rig, edit(json!({ "remove": ["node-3"] })), 422).await;
    assert!(
        refused.to_string().contains("scope remove west"),
        "{refused}"
    );
    let body = send_expecting(&rig, ApiRequest::get("/scopes/west"), 200).await;
    assert_eq!(body["scope"]["nodes"], json!(["node-3"]));
    assert_eq!(body["scope"]["rollback"], "manual");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cutover_rolls_a_scope_and_waits_for_approvals() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    send_expecting(
        &rig,
        ApiRequest::put("/scopes/west", json!({ "nodes": ["node-2"] })),
        200,
    )
    .await;
    let cutover = || post_release("/scopes/west/cutovers", json!({}));
    let created = send_expecting(&rig, cutover(), 201).await;
    assert_eq!(created["plan"]["asked_nodes"], json!(["node-2"]));
    // Record that the node became unreachable, and then that it is reachable again.
    for reachable in [false, true] {
        let (plan, node) = (PLAN, node_name(2));
        rig.must_apply(
            ME,
            RecordUnreachable {
                plan,
                node,
                is_reachable: reachable,
                unreachable_for_ms: None,
            }
            .into(),
        )
        .await;
    }
    // An outage of a majority leaves only a gap between two commits.
    rig.must_apply(ME, Tick::after(25_000).into()).await;
    let body = send_expecting(&rig, ApiRequest::get("/scopes/west/partitions"), 200).await;
    assert_eq!(body["quorum_losses"][0]["fact"]["fact"], "quorum_lost");
    // The records are listed newest first.
    let facts = body["records"].as_array().unwrap().iter();
    assert!(
        facts
            .map(|record| &record["fact"]["fact"])
            .eq(["heard_again", "cut_off"])
    );
    send_expecting(
        &rig,
        ApiRequest::post("/plans/p-1/rollback", json!({})),
        200,
    )
    .await;
    assert_eq!(rig.state().plans[&PLAN].status, Status::RolledBack);

    // If approvals are required, a cutover waits for them.
    require_approvals(&rig).await;
    assert_eq!(
        send_expecting(&rig, cutover(), 201).await["plan"]["status"],
        "Pending"
    );
    let approvals = send_expecting(&rig, ApiRequest::get("/plans/p-2/approvals"), 200).await;
    assert_eq!(
        (&approvals["needed"], &approvals["approved_by"]),
        (&json!(1), &json!([]))
    );
    assert!(
        approvals["statement"]
            .as_str()
            .unwrap()
            .contains("\nplan p-2\nrevision 1\n")
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releasing_one_hold_keeps_the_other() {
    let rig = Rig::with_nodes(1).await;
    // The member places one hold, and an operator places another.
    rig.must_apply(ME, HoldRolls { ttl_ms: 60_000 }.into())
        .await;
    let hold = ApiRequest {
        role: Some(Role::Operator),
        ..ApiRequest::post("/holds", json!({ "ttl": "1h" })).header("x-reason", "incident")
    };
    send_expecting(&rig, hold, 200).await;
    let detail = hold_gates::hold(&rig.state()).unwrap_err().detail;
    assert!(
        detail.starts_with("rolls are held by operator-1 for another "),
        "{detail}"
    );
    let expected_suffix = ": incident (also held by the cluster)";
    assert!(detail.ends_with(expected_suffix), "{detail}");
    // Only the first release changes anything, and the member's hold remains.
    for changed in [true, false] {
        let release_response =
            send_expecting(&rig, ApiRequest::delete("/holds/operator-1"), 200).await;
        assert_eq!(release_response["changed"], changed);
        let remaining = send_expecting(&rig, ApiRequest::get("/holds"), 200).await;
        assert_eq!(remaining["holds"].as_array().unwrap().len(), 1);
        assert_eq!(remaining["holds"][0]["by"], "member node-1");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn artifact_download_supports_ranges() {
    let rig = Rig::with_nodes(1).await;
    let whole = artifact_request().send(&rig.api).await;
    assert_eq!((whole.status, whole.text().as_bytes()), (200, TEST_BINARY));
    let part = artifact_request()
        .header("range", "bytes=2-8")
        .send(&rig.api)
        .await;
    assert_eq!(
        (part.status, part.text().as_bytes()),
        (206, &TEST_BINARY[2..=8])
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_page_journal_is_exported_and_verified() {
    let rig = Rig::with_nodes(1).await;
    let hold = || {
        aegis_updates_testbed::in_process::fixtures::submission(
            ME,
            HoldRolls { ttl_ms: 60_000 }.into(),
        )
    };
    // Each hold adds a journal record, and 1,500 records exceed one page.
    rig.must_apply_all((0..1_500).map(|_| hold())).await;
    let head = rig.state().head.journal.clone();
    let body = send_expecting(&rig, ApiRequest::get("/journal/verify"), 200).await;
    assert_eq!(
        (&body["intact"], &body["records"]),
        (&json!(true), &json!(head.count))
    );
    let export = ApiRequest::get("/journal/export")
        .send(&rig.api)
        .await
        .text();
    assert!(head.count > 1_500 && export.lines().count() as u64 == head.count);
    let last: Value = serde_json::from_str(export.lines().last().unwrap()).unwrap();
    assert_eq!(last["chain"], json!(head.chain));
    rig.shutdown().await;
}
