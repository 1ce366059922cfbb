//! Rejection cases for scopes, holds and drains. `main.rs` runs them over HTTP.

use aegis_updates_core::state_machine::commands::{Command, HoldRolls};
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
    let ask = ApiRequest::post("/nodes/node-1/undrain", json!({}));
    (Rig::with_nodes(3).await, ask)
}

pub async fn no_approver_token() -> Case {
    let body = json!({ "nodes": ["node-1"], "approvers": ["nobody"] });
    (
        Rig::with_nodes(3).await,
        ApiRequest::put("/scopes/payments", body),
    )
}

pub async fn held_by_others() -> Case {
    let rig = Rig::with_nodes(3).await;
    rig.must_apply(ME, Command::HoldRolls(HoldRolls { ttl_ms: 60_000 }))
        .await;
    (rig, ApiRequest::post("/holds/release", json!({})))
}
