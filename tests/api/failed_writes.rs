//! Tests that a failed write has no side effects: a rejected command does not cancel expired update
//! plans, and an unavailable member writes nothing.
//!
//! The tests run a real, in-process member (`Rig`), whose ID is `ME`. `Rig::fingerprint` is a
//! digest of its cluster state and audit log.

use aegis_updates_cluster::state_machine::commands::{ClearDrift, Command, ExecutePlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_model::base::limits::{PENDING_EXPIRY, PENDING_PLANS_MAX};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_server::testing::unavailable_code;
use aegis_updates_testbed::in_process::fixtures::{PLAN, node_name, spec, submission};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use crate::client_rejections::ApiRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_accepted_commands_cancel_expired_plans() {
    let rig = Rig::with_nodes(3).await;
    for _ in 0..PENDING_PLANS_MAX {
        rig.create_plan(spec(None, Strategy::default())).await;
    }
    // Advance the replicated wall clock past the expiry of the pending plans. `ClearDrift` serves
    // only to carry the timestamp.
    let later = Submission {
        elapsed_ms: PENDING_EXPIRY.0 + 1_000,
        wall_ms: rig.state().head.clock.wall_ms + PENDING_EXPIRY.0 + 1_000,
        ..submission(ME, Command::ClearDrift(ClearDrift { node: node_name(1) }))
    };
    rig.append(&later).await.unwrap();
    // Rejected commands leave the expired plans as they are.
    let before = rig.fingerprint();
    let execute = Command::ExecutePlan(ExecutePlan {
        plan: PLAN,
        revision: None,
        preview_digest: None,
    });
    let result = rig.try_apply(ME, execute).await;
    assert!(
        matches!(result, Err(Refusal::WrongStatus { .. })),
        "{result:?}"
    );
    let empty_spec = spec(Some(&[]), Strategy::default());
    let result = rig.try_apply(ME, Command::CreatePlan(empty_spec)).await;
    assert_eq!(result, Err(Refusal::EmptyNodes));
    assert_eq!(rig.fingerprint(), before);
    // Creating a plan successfully cancels them.
    rig.create_plan(spec(None, Strategy::default())).await;
    let is_cancelled = |plan: &&Plan| plan.status == Status::Cancelled;
    let state = rig.state();
    assert_eq!(
        state.plans.values().filter(is_cancelled).count(),
        PENDING_PLANS_MAX
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unavailable_member_returns_503_and_writes_nothing() {
    let rig = Rig::with_nodes(1).await.restart().await;
    let before = rig.fingerprint();
    let request = ApiRequest::post("/tokens", json!({ "role": "viewer" }));
    // The restarted member is the leader, but must not accept writes before it has committed the
    // `OpenTerm` entry that starts its term.
    let response = request.send(&rig.api).await;
    assert_unavailable(&response, Unavailable::NoLeader);
    rig.member().shutdown().await;
    let response = request.send(&rig.api).await;
    assert_unavailable(&response, Unavailable::ShuttingDown);
    assert_eq!(rig.fingerprint(), before);
    rig.shutdown().await;
}

fn assert_unavailable(
    response: &aegis_updates_testbed::support::http::HttpResponse,
    reason: Unavailable,
) {
    let body = response.json();
    assert_eq!(response.status, 503, "{body}");
    assert_eq!(body["code"], json!(unavailable_code(reason)));
    assert_eq!(body["error"], json!(reason.to_string()));
    assert!(body["remedy"].as_str().is_some_and(|text| !text.is_empty()));
}
