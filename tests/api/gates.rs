//! Rejection cases and tests for the safety checks (gates) that must pass before a plan starts or a
//! node is stopped.

use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_core::state_machine::commands::{AdvanceEpoch, InvalidateCache};
use aegis_updates_server::control::peers::wire::PermitRequest;
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::in_process::scene::{name, old};
use serde_json::json;

use super::http::{Ask, Case, plan};

pub async fn window_too_short() -> Case {
    let strategy = json!({ "window": "daily 02:00-02:01", "deadlines": { "soak": "2m" } });
    (Rig::of(3).await, plan(json!({ "strategy": strategy })))
}

pub async fn gate_needed() -> Case {
    let path = "/plans/p-1/overrides/databases";
    (Rig::running().await, Ask::post(path, json!({})))
}

pub async fn way_back_needed() -> Case {
    let asked = json!({ "irreversible": true, "strategy": { "hard_fork": true } });
    (Rig::of(3).await, plan(asked))
}

pub async fn epoch_fenced() -> Case {
    let rig = Rig::pending_as(Strategy {
        hard_fork: true,
        ..Strategy::default()
    })
    .await;
    let from = rig.state().head.identity_epoch;
    rig.must(ME, AdvanceEpoch { from }.into()).await;
    (rig, Ask::post("/execute", json!({ "plan_id": "p-1" })))
}

pub async fn preview_outdated() -> Case {
    let body = json!({ "plan_id": "p-1", "basis": old().digest });
    (Rig::pending().await, Ask::post("/execute", body))
}

#[tokio::test]
async fn a_restart_is_permitted_once_the_others_have_applied_an_invalidation() {
    let rig = Rig::permitted().await;
    let ask = async || {
        let (node, permit) = (name(2), rig.permit(PermitKind::Restart, 1));
        rig.member_service
            .permit(rig.node(2).member, PermitRequest { node, permit })
            .await
    };
    rig.hear();
    let keys = vec!["row".to_owned()];
    rig.must(ME, InvalidateCache { keys, epoch: 1 }.into())
        .await;
    let refused = ask().await.unwrap_err().to_string();
    assert!(refused.contains("cache invalidation"), "{refused}");
    rig.hear();
    ask().await.unwrap();
    rig.end().await;
}
