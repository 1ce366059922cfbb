//! Test cases for rejected requests about scopes, holds and drains.
//!
//! Each function is named for the rejection that it triggers. It returns a `Rig` and the request.
//! `main.rs` sends the request over HTTP and checks the response.

use aegis_updates_cluster::state_machine::commands::{Command, HoldRolls};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use crate::client_rejections::{ApiRequest, Case};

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
