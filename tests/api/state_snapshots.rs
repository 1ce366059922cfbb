//! Test cases for rejected requests about the operator-managed part of the cluster state (`records`
//! in the API): state snapshots, restores, pruning the journal and replacing an administrator. A
//! state snapshot is a digest of that state, signed by a majority of members, and is numbered by
//! its epoch.
//!
//! A function that returns `Case` prepares a cluster and a request that it must reject. `main.rs`
//! sends the request over HTTP. The cluster is a `Rig`: one real Raft member with the ID `ME`.

use aegis_updates_cluster::state_machine::commands::{
    AbortSnapshot, ChangeSettings, Command, ProposeSnapshot,
};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::ids::SnapshotId;
use aegis_updates_model::base::limits::SNAPSHOTS_WAITING_MAX;
use aegis_updates_testbed::in_process::fixtures::token;
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use crate::client_rejections::{ApiRequest, Case, plan_request};

/// A cluster with a proposed state snapshot. No member approves it, so the write fence, which
/// blocks changes during a snapshot, stays in place.
async fn rig_with_write_fence() -> Rig {
    let rig = Rig::with_nodes(3).await;
    propose(&rig).await;
    rig
}

async fn propose(rig: &Rig) {
    let propose = ProposeSnapshot::default();
    rig.must_apply(ME, Command::ProposeSnapshot(propose)).await;
}

/// A plan cannot be created while the write fence is in place.
pub async fn writer_fenced() -> Case {
    (rig_with_write_fence().await, plan_request(json!({})))
}

/// Builds a restore request that contains one row with this key.
fn restore_request(key: &str) -> ApiRequest {
    let row = json!({ "key": key, "value": "AAAA" });
    let body = json!({ "cluster": "lost", "epoch": 1, "rows": [row] });
    ApiRequest::post("/records", body)
}

/// A backup can only be restored into a new cluster, and this one already has a state snapshot.
pub async fn not_new() -> Case {
    let rig = Rig::with_nodes(1).await;
    propose(&rig).await;
    let abort = AbortSnapshot {
        snapshot: SnapshotId(1),
    };
    rig.must_apply(ME, Command::AbortSnapshot(abort)).await;
    (rig, restore_request("settings"))
}

/// The backup contains an unknown key, so it is invalid.
pub async fn no_records() -> Case {
    (Rig::with_nodes(1).await, restore_request("nothing/known"))
}

/// No state snapshot confirms the journal export that the request names.
pub async fn not_exported() -> Case {
    let body = json!({ "chain": "0".repeat(64) });
    (
        Rig::with_nodes(1).await,
        ApiRequest::post("/journal/prune", body),
    )
}

pub async fn unknown_snapshot() -> Case {
    (
        rig_with_write_fence().await,
        ApiRequest::delete("/snapshots/s-9"),
    )
}

/// Snapshot epoch 1 already has a state snapshot.
pub async fn old_epoch() -> Case {
    let body = json!({ "epoch": 1 });
    (
        rig_with_write_fence().await,
        ApiRequest::post("/snapshots", body),
    )
}

pub async fn too_many_snapshots() -> Case {
    let rig = rig_with_write_fence().await;
    // The cluster already has one proposal, so this reaches the limit.
    for _ in 1..SNAPSHOTS_WAITING_MAX {
        propose(&rig).await;
    }
    (rig, ApiRequest::post("/snapshots", json!({})))
}

pub async fn snapshot_approvals_out_of_range() -> Case {
    let request = ApiRequest::post("/cluster/settings", json!({ "snapshot_approvals": 2 }));
    (Rig::with_nodes(1).await, request)
}

/// The only voter has sent no health sample.
pub async fn snapshot_voters_unreachable() -> Case {
    let rig = Rig::with_nodes(1).await;
    let settings = ChangeSettings {
        snapshot_approvals: Some(1),
        ..ChangeSettings::default()
    };
    rig.must_apply(ME, settings.into()).await;
    (rig, ApiRequest::post("/snapshots", json!({})))
}

/// Builds a request, without signatures, to replace the administrator token `one` with `new`.
fn replace_admin_request(new: &str) -> ApiRequest {
    let body = json!({ "old": "one", "new": new, "signatures": [] });
    ApiRequest::post("/admins/replacements", body)
}

/// The tokens in the request are not administrator tokens.
pub async fn no_admin() -> Case {
    (Rig::with_nodes(1).await, replace_admin_request("nobody"))
}

pub async fn too_few_signatures() -> Case {
    let rig = Rig::with_nodes(1).await;
    for name in ["one", "other"] {
        let admin = token(name, name, Permission::Role(Role::Admin));
        rig.must_apply(ME, admin).await;
    }
    (rig, replace_admin_request("other"))
}
