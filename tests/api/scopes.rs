//! Test cases for rejected requests about scopes, holds and drains, and tests of what a change
//! to a scope or the policy keeps.
//!
//! Each case is named for the rejection that it triggers. It returns a `Rig` and the request.
//! `main.rs` sends the request over HTTP and checks the response.

use aegis_updates_cluster::state_machine::commands::{Command, HoldRolls, TrustRepository};
use aegis_updates_model::access::principal::Role;
use aegis_updates_testbed::in_process::fixtures::{repository, secret_of};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::{Value, json};

use crate::cli::Operator;
use crate::client_rejections::{ApiRequest, Case, require_approvals};
use crate::edits::send_expecting;

pub async fn unknown_scope() -> Case {
    (
        Rig::with_nodes(3).await,
        ApiRequest::delete("/scopes/payments"),
    )
}

pub async fn not_drained() -> Case {
    let request = ApiRequest::post("/nodes/node-1/undrain", json!({}));
    (Rig::with_nodes(3).await, request)
}

/// The scope names an approver that is not a token with an approval key.
pub async fn no_approver_token() -> Case {
    let body = json!({ "nodes": ["node-1"], "approvers": ["nobody"] });
    (
        Rig::with_nodes(3).await,
        ApiRequest::put("/scopes/payments", body),
    )
}

/// The caller has no hold to release. The only hold belongs to a member.
pub async fn held_by_others() -> Case {
    let rig = Rig::with_nodes(3).await;
    rig.must_apply(ME, Command::HoldRolls(HoldRolls { ttl_ms: 60_000 }))
        .await;
    (rig, ApiRequest::post("/holds/release", json!({})))
}

/// Runs the CLI as an administrator, without a terminal and without `--yes`.
async fn run_script(rig: &Rig, arguments: &[&str]) {
    let operator = Operator::new(rig);
    let token = operator.write_file("admin.token", secret_of(Role::Admin));
    let arguments = [arguments, &["--token-file", &token]].concat();
    let output = operator.run(&arguments, &[]).await;
    assert_eq!(output.status, 0, "{arguments:?}: {}", output.stderr);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scope_loses_a_restriction_only_to_an_empty_value() {
    let rig = Rig::with_nodes(3).await;
    require_approvals(&rig).await;
    let put = async |body: Value| {
        send_expecting(&rig, ApiRequest::put("/scopes/west", body), 200).await;
    };
    let restrictions = async || {
        let body = send_expecting(&rig, ApiRequest::get("/scopes/west"), 200).await;
        json!([body["scope"]["approvers"], body["scope"]["rollback"]])
    };
    for (flags, body, expected) in [
        (
            vec![],
            json!({ "nodes": ["node-2"] }),
            json!([["anna"], "manual"]),
        ),
        (
            vec!["--approvers", ""],
            json!({ "nodes": ["node-2"], "approvers": [] }),
            json!([[], "manual"]),
        ),
        (
            vec!["--rollback", ""],
            json!({ "nodes": ["node-2"], "rollback": null }),
            json!([["anna"], null]),
        ),
    ] {
        let restricted =
            json!({ "nodes": ["node-2"], "approvers": ["anna"], "rollback": "manual" });
        put(restricted.clone()).await;
        let arguments = [vec!["scope", "set", "west", "--nodes", "node-2"], flags].concat();
        run_script(&rig, &arguments).await;
        assert_eq!(restrictions().await, expected, "{arguments:?}");
        put(restricted).await;
        put(body.clone()).await;
        assert_eq!(restrictions().await, expected, "{body}");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_loses_a_restriction_only_to_an_empty_value() {
    let rig = Rig::with_nodes(3).await;
    let repository = repository();
    rig.must_apply(ME, TrustRepository { repository }.into())
        .await;
    let put = async |body: Value| {
        let request = ApiRequest::put("/policies/activation/cluster", body);
        send_expecting(&rig, request, 200).await;
    };
    // Returns whether a window is set, and the number of cohorts.
    let policy = || {
        let state = rig.state();
        let repository = &state.repositories[&()];
        (repository.window.is_some(), repository.cohorts.len())
    };
    put(json!({ "window": "sun 02:00-04:00", "cohorts": ["a", "b"] })).await;
    let set = ["policy", "set", "--window", "sat 02:00-04:00"];
    run_script(&rig, &set).await;
    assert_eq!(policy(), (true, 2));
    run_script(&rig, &[&set[..], &["--cohort", ""]].concat()).await;
    assert_eq!(policy(), (true, 0));
    put(json!({ "cohorts": ["a"] })).await;
    assert_eq!(policy(), (true, 1));
    run_script(&rig, &["policy", "set", "--window", "never"]).await;
    assert_eq!(policy(), (false, 1));
    put(json!({ "cohorts": [] })).await;
    assert_eq!(policy(), (false, 0));
    rig.shutdown().await;
}
