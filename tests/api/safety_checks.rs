//! Test cases for the safety checks (`gate` in the code) that must pass before a plan starts or a
//! node is stopped.
//!
//! A function that returns `Case` prepares a cluster and a request that it must reject. `main.rs`
//! sends the request over HTTP. The cluster is a `Rig`: one real Raft member with the ID `ME`.

use aegis_updates_cluster::state_machine::commands::{AdvanceEpoch, InvalidateCache};
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_server::testing::wire::PermitRequest;
use aegis_updates_testbed::in_process::fixtures::{node_name, old_binary};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::support::programs::assert_contains;
use serde_json::json;

use crate::client_rejections::{ApiRequest, Case, plan_request};

/// The update window is shorter than the soak time, for which a node is observed after its update.
pub async fn window_too_short() -> Case {
    let strategy = json!({ "window": "daily 02:00-02:01", "deadlines": { "soak": "2m" } });
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "strategy": strategy })),
    )
}

/// The `databases` check protects availability, so it cannot be overridden.
pub async fn gate_needed() -> Case {
    let path = "/plans/p-1/overrides/databases";
    (Rig::running().await, ApiRequest::post(path, json!({})))
}

/// A hard fork, in which all nodes restart together, must be able to roll back, so its release
/// cannot be irreversible.
pub async fn way_back_needed() -> Case {
    let fields = json!({ "irreversible": true, "strategy": { "hard_fork": true } });
    (Rig::with_nodes(3).await, plan_request(fields))
}

/// A hard-fork plan cannot start if the identity epoch has advanced since the plan was created.
/// That epoch counts changes of members, administrators and trust.
pub async fn epoch_fenced() -> Case {
    let rig = Rig::pending_with(Strategy {
        hard_fork: true,
        ..Strategy::default()
    })
    .await;
    let from = rig.state().head.identity_epoch;
    rig.must_apply(ME, AdvanceEpoch { from }.into()).await;
    (
        rig,
        ApiRequest::post("/execute", json!({ "plan_id": "p-1" })),
    )
}

/// `basis` is a digest of the nodes and binaries that a plan preview saw. The request sends an
/// unrelated digest, as if the cluster had changed since the preview.
pub async fn preview_outdated() -> Case {
    let body = json!({ "plan_id": "p-1", "basis": old_binary().digest });
    (Rig::pending().await, ApiRequest::post("/execute", body))
}

/// The leader withholds a restart permit until the other members' health samples show that they
/// have applied the latest cache invalidation.
#[tokio::test]
async fn restart_permit_waits_for_cache_invalidation() {
    // The second node holds its drain permit, and needs a restart permit next.
    let rig = Rig::permitted().await;
    let request_permit = async || {
        let (node, permit) = (node_name(2), rig.permit(PermitKind::Restart, 1));
        rig.member_service
            .handle_permit(rig.node(2).member, PermitRequest { node, permit })
            .await
    };
    // These samples predate the invalidation.
    rig.send_health_samples();
    let keys = vec!["row".to_owned()];
    rig.must_apply(ME, InvalidateCache { keys, epoch: 1 }.into())
        .await;
    let error_message = request_permit().await.unwrap_err().to_string();
    assert_contains(&error_message, &["cache invalidation"]);
    // These samples show that it has been applied.
    rig.send_health_samples();
    request_permit().await.unwrap();
    rig.shutdown().await;
}
