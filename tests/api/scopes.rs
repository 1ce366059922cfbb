//! Rejection cases for scopes, holds and drains. `main.rs` runs them over HTTP.

use aegis_updates_core::state_machine::commands::{Command, HoldRolls};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use super::http::{Ask, Case};

pub async fn unknown_scope() -> Case {
    (Rig::of(3).await, Ask::delete("/scopes/payments"))
}

pub async fn not_drained() -> Case {
    let ask = Ask::post("/nodes/node-1/undrain", json!({}));
    (Rig::of(3).await, ask)
}

pub async fn no_approver_token() -> Case {
    let body = json!({ "nodes": ["node-1"], "approvers": ["nobody"] });
    (Rig::of(3).await, Ask::put("/scopes/payments", body))
}

pub async fn held_by_others() -> Case {
    let rig = Rig::of(3).await;
    rig.must(ME, Command::HoldRolls(HoldRolls { ttl_ms: 60_000 }))
        .await;
    (rig, Ask::post("/holds/release", json!({})))
}
