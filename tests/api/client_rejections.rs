//! Builds API requests that the cluster must reject, and defines `ApiRequest`, the request builder
//! that the API tests share.
//!
//! Each case returns a prepared in-process cluster (`Rig`) and a request. The table in `main.rs`
//! pairs it with the `Refusal` that it triggers, and sends the request over HTTP, by default with
//! the administrator's token. Cases from other files are re-exported here for that table.
//!
//! Four constructors start a three-node cluster with the update plan `p-1`: `Rig::pending`
//! (created), `running` (started), `granted` (the leader has selected `node-2` for its update) and
//! `permitted` (its host has also been allowed to act). In the last two, `node-2` holds a slot.
//! `ME` is the leader's member ID.

use aegis_updates_cluster::state_machine::commands::{
    Change, ChangeSettings, ClearDrift, Command, CreateToken, JoinCluster, OpenMembership,
    QuarantineRelease, RecordQuorumLoss, TrustRepository,
};
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::{
    METADATA_SIZE_MAX, PENDING_PLANS_MAX, REASON_LENGTH_MAX, REQUEST_KEYS_MAX,
    REQUEST_KEYS_PER_PRINCIPAL_MAX, TOKENS_MAX,
};
use aegis_updates_model::fleet::observation::{Database, Notice, Report};
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::strategy::{OnQuorumLoss, Strategy};
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_testbed::in_process::fixtures::{
    PLAN, healthy_database, join_token, joiner, keyed_submission, node_name, repository, secret_of,
    spec, submission, token,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::support::http::{HttpResponse, request_with_headers};
use semver::Version;
use serde_json::{Value, json};

pub use super::scopes::{held_by_others, no_approver_token, not_drained, unknown_scope};
pub use crate::backups::cluster_version;
pub use crate::edits::{
    begun_with_other_file, none_labelled, not_rotated, nothing_fetched, token_of_another,
    too_many_labels,
};
pub use crate::rollback::{
    no_backup, nothing_to_roll_back, past_no_return, rolled_again, took_back,
};
pub use crate::safety_checks::{
    epoch_fenced, gate_needed, preview_outdated, way_back_needed, window_too_short,
};
pub use crate::signed_restrictions::breaking_change;
pub use crate::state_snapshots::{
    no_admin, no_records, not_exported, not_new, old_epoch, snapshot_approvals_out_of_range,
    snapshot_voters_unreachable, too_few_signatures, too_many_snapshots, unknown_snapshot,
    writer_fenced,
};

const PREFIX: &str = "/api/v1/updates";

/// An HTTP API request, authenticated with the token of `role`. If `role` is `None`, no token is
/// added.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    pub method: &'static str,
    pub path: String,
    pub body: Option<Value>,
    pub headers: Vec<(&'static str, String)>,
    pub role: Option<Role>,
}

impl ApiRequest {
    fn new(method: &'static str, path: &str, body: Option<Value>) -> Self {
        Self {
            method,
            path: format!("{PREFIX}{path}"),
            body,
            headers: Vec::new(),
            role: Some(Role::Admin),
        }
    }

    pub fn get(path: &str) -> Self {
        Self::new("GET", path, None)
    }

    pub fn delete(path: &str) -> Self {
        Self::new("DELETE", path, None)
    }

    pub fn put(path: &str, body: Value) -> Self {
        Self::new("PUT", path, Some(body))
    }

    pub fn post(path: &str, body: Value) -> Self {
        Self::new("POST", path, Some(body))
    }

    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    pub async fn send(&self, address: &str) -> HttpResponse {
        let bearer = self.role.map(|role| format!("Bearer {}", secret_of(role)));
        let mut headers: Vec<(&str, &str)> = self
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        if let Some(bearer) = &bearer {
            headers.push(("authorization", bearer));
        }
        let sent = request_with_headers(
            self.method,
            address,
            &self.path,
            self.body.as_ref(),
            &headers,
        );
        sent.await.unwrap()
    }
}

/// Builds a valid request to create a plan, with the given fields overridden.
pub fn plan_request(overrides: Value) -> ApiRequest {
    let mut body = json!({
        "version": "1.1.0",
        "binary_url": "https://ok.example/aegis-1.1.0",
        "sha256": "ab".repeat(32),
    });
    if let (Some(body), Value::Object(overrides)) = (body.as_object_mut(), overrides) {
        body.extend(overrides);
    }
    ApiRequest::post("/plan", body)
}

/// Builds a request for an action, such as `pause`, on plan `p-1`.
pub fn plan_action(action: &str) -> ApiRequest {
    ApiRequest::post(&format!("/plans/p-1/{action}"), json!({}))
}

fn execute(revision: Option<u64>) -> ApiRequest {
    ApiRequest::post(
        "/execute",
        json!({ "plan_id": "p-1", "revision": revision }),
    )
}

fn release_slot() -> ApiRequest {
    let request = ApiRequest::post("/nodes/node-2/release-slot", json!({}));
    request.header("x-reason", "its host is gone")
}

fn promote() -> ApiRequest {
    ApiRequest::post("/cluster/members/node-2/promote", json!({}))
}

/// A prepared cluster, and a request that it must reject.
pub type Case = (Rig, ApiRequest);

pub async fn unknown_plan() -> Case {
    (Rig::with_nodes(1).await, plan_action("pause"))
}

pub async fn unknown_node() -> Case {
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "nodes": ["node-9"] })),
    )
}

pub async fn empty_nodes() -> Case {
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "nodes": [] })),
    )
}

pub async fn not_in_plan() -> Case {
    let rig = Rig::with_nodes(3).await;
    rig.create_plan(spec(Some(&[2]), Strategy::default())).await;
    rig.execute_plan().await;
    (rig, plan_action("nodes/node-3/skip"))
}

/// The URL's host only starts with the name of the allowed one.
pub async fn url_not_allowed() -> Case {
    let url = "https://ok.example.evil.com/aegis-1.1.0";
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "binary_url": url })),
    )
}

/// The plan is for 1.1.0, but one node already runs 2.0.0.
pub async fn downgrade() -> Case {
    let rig = Rig::with_nodes(3).await;
    let newer = Database {
        version: Some("2.0.0".to_owned()),
        ..healthy_database()
    };
    rig.commit_report(3, newer, Report::Noticed(Notice::Changed))
        .await;
    (rig, plan_request(json!({})))
}

/// The release requires 1.0.0 or newer, but one node runs 0.9.0.
pub async fn too_far() -> Case {
    let rig = Rig::with_nodes(3).await;
    let mut plan_spec = spec(None, Strategy::default());
    plan_spec.release.as_mut().unwrap().upgrades_from = Some(Version::new(1, 0, 0));
    rig.create_plan(plan_spec).await;
    let older = Database {
        version: Some("0.9.0".to_owned()),
        ..healthy_database()
    };
    rig.commit_report(3, older, Report::Noticed(Notice::Changed))
        .await;
    (
        rig,
        ApiRequest::post("/execute", json!({ "plan_id": "p-1" })),
    )
}

/// Creates an approver token and makes plans require one approval.
pub async fn require_approvals(rig: &Rig) {
    let approver = CreateToken {
        id: "anna".to_owned(),
        hash: Digest::of(b"anna"),
        grants: Permission::Role(Role::Approver),
        ttl_ms: 3_600_000,
        key: Some(vec![1].into()),
    };
    rig.must_apply(ME, Command::CreateToken(approver)).await;
    let settings = ChangeSettings {
        approvals: Some(1),
        ..ChangeSettings::default()
    };
    rig.must_apply(ME, Command::ChangeSettings(settings)).await;
}

pub async fn not_approved() -> Case {
    let rig = Rig::pending().await;
    require_approvals(&rig).await;
    (
        rig,
        ApiRequest::post("/execute", json!({ "plan_id": "p-1" })),
    )
}

/// Approvals cannot be required while no token can give them.
pub async fn too_few_approvers() -> Case {
    let body = json!({ "approvals": 1 });
    (
        Rig::with_nodes(1).await,
        ApiRequest::post("/cluster/settings", body),
    )
}

pub async fn not_an_approver() -> Case {
    let body = json!({ "revision": 1, "signature": "AAAA" });
    let approve = ApiRequest {
        role: Some(Role::Approver),
        ..ApiRequest::post("/plans/p-1/approvals", body)
    };
    (Rig::pending().await, approve)
}

/// A node cannot be removed while an active plan includes it.
pub async fn node_busy() -> Case {
    let rig = Rig::running().await;
    rig.send_health_samples();
    (rig, ApiRequest::delete("/cluster/members/node-2"))
}

pub async fn quorum_unsafe() -> Case {
    let strategy = json!({ "max_unavailable": 3, "min_available": 3 });
    (
        Rig::with_nodes(3).await,
        plan_request(json!({ "strategy": strategy })),
    )
}

/// Updating the only node would cause downtime, which the request does not allow.
pub async fn no_second_node() -> Case {
    (Rig::with_nodes(1).await, plan_request(json!({})))
}

/// The third node joins as observe-only, so a plan may not update it until an operator arms it.
pub async fn not_armed() -> Case {
    let rig = Rig::with_nodes(2).await;
    let secret = Digest::of(b"adopted");
    rig.must_apply(ME, join_token("join-3", secret)).await;
    let adopted = JoinCluster {
        observe_only: true,
        ..joiner(3, secret)
    };
    rig.must_apply(ME, Command::JoinCluster(adopted)).await;
    (rig, plan_request(json!({})))
}

/// The binary installed on the second node was changed outside a plan.
pub async fn drift() -> Case {
    let rig = Rig::with_nodes(3).await;
    let drifted = Database {
        installed: Some(Digest::of(b"another")),
        ..healthy_database()
    };
    rig.commit_report(2, drifted, Report::Noticed(Notice::Changed))
        .await;
    (rig, plan_request(json!({})))
}

/// Another plan is already active.
pub async fn plan_live() -> Case {
    let rig = Rig::running().await;
    rig.create_plan(spec(None, Strategy::default())).await;
    (
        rig,
        ApiRequest::post("/execute", json!({ "plan_id": "p-2" })),
    )
}

/// A plan that has not started cannot be rolled back.
pub async fn wrong_status() -> Case {
    (Rig::pending().await, plan_action("rollback"))
}

/// A node that has not failed cannot be retried.
pub async fn wrong_node_status() -> Case {
    (Rig::running().await, plan_action("nodes/node-2/retry"))
}

/// A plan cannot start during a membership change.
pub async fn not_ready() -> Case {
    let rig = Rig::pending().await;
    open_membership_change(&rig).await;
    (rig, execute(None))
}

/// Opens a membership change that is never closed.
async fn open_membership_change(rig: &Rig) {
    let change = Change::Add {
        member: MemberId(9),
    };
    rig.must_apply(ME, Command::OpenMembership(OpenMembership { change }))
        .await;
}

pub async fn revision_mismatch() -> Case {
    (Rig::pending().await, execute(Some(7)))
}

pub async fn too_many_pending() -> Case {
    let rig = Rig::with_nodes(3).await;
    for _ in 0..PENDING_PLANS_MAX {
        rig.create_plan(spec(None, Strategy::default())).await;
    }
    (rig, plan_request(json!({})))
}

/// After a quorum loss, `resume` must state whether to continue or to roll back.
pub async fn direction_needed() -> Case {
    let rig = Rig::with_nodes(3).await;
    let strategy = Strategy {
        on_quorum_loss: OnQuorumLoss::Pause,
        ..Strategy::default()
    };
    rig.create_plan(spec(None, strategy)).await;
    rig.execute_plan().await;
    let down_nodes = vec![node_name(2), node_name(3)];
    rig.must_apply(
        ME,
        Command::RecordQuorumLoss(RecordQuorumLoss {
            plan: PLAN,
            down_nodes,
        }),
    )
    .await;
    (rig, plan_action("resume"))
}

/// The node's host is reachable, so an operator may not release its slot.
pub async fn host_heard() -> Case {
    let rig = Rig::granted().await;
    rig.send_health_samples();
    (rig, release_slot())
}

pub async fn host_up() -> Case {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    let request = ApiRequest::post("/nodes/node-2/mark-down", json!({}));
    (rig, request.header("x-reason", "its host is gone"))
}

/// Triggers `PermitOpen`: the host holds a permit and has not reported the result.
pub async fn begin_open() -> Case {
    (Rig::permitted().await, release_slot())
}

pub async fn no_slot() -> Case {
    (Rig::with_nodes(3).await, release_slot())
}

/// An idempotency key is reused with a different body.
pub async fn key_reused() -> Case {
    let rig = Rig::with_nodes(1).await;
    let request =
        |role| ApiRequest::post("/tokens", json!({ "role": role })).header("idempotency-key", "k");
    let first = request("viewer").send(&rig.api).await;
    assert_eq!(first.status, 201, "{}", first.text());
    (rig, request("operator"))
}

/// The table of idempotency keys is full.
pub async fn request_table_full() -> Case {
    let rig = Rig::with_nodes(1).await;
    let clear = || Command::ClearDrift(ClearDrift { node: node_name(1) });
    // Each principal may hold only a share of the keys, so filling the table takes several.
    let principal = |number: usize| MemberId((number / REQUEST_KEYS_PER_PRINCIPAL_MAX) as u64 + 1);
    let keys = (0..REQUEST_KEYS_MAX)
        .map(|number| keyed_submission(principal(number), clear(), &format!("k-{number}")));
    rig.must_apply_all(keys).await;
    let request =
        ApiRequest::post("/nodes/node-1/clear", json!({})).header("idempotency-key", "one-more");
    (rig, request)
}

pub async fn token_exists() -> Case {
    let body = json!({ "id": "viewer-1", "role": "viewer" });
    (Rig::with_nodes(1).await, ApiRequest::post("/tokens", body))
}

pub async fn unknown_token() -> Case {
    (
        Rig::with_nodes(1).await,
        ApiRequest::delete("/tokens/nobody"),
    )
}

pub async fn too_many_tokens() -> Case {
    let rig = Rig::with_nodes(1).await;
    let existing = rig.state().tokens.len();
    let tokens = (existing..TOKENS_MAX).map(|number| {
        let name = format!("token-{number}");
        submission(ME, token(&name, &name, Permission::Role(Role::Viewer)))
    });
    rig.must_apply_all(tokens).await;
    (
        rig,
        ApiRequest::post("/tokens", json!({ "role": "viewer" })),
    )
}

pub async fn reason_too_long() -> Case {
    let reason = "x".repeat(REASON_LENGTH_MAX + 1);
    let request = plan_action("pause").header("x-reason", &reason);
    (Rig::running().await, request)
}

pub async fn membership_changing() -> Case {
    let rig = Rig::with_nodes(3).await;
    open_membership_change(&rig).await;
    (rig, promote())
}

/// The membership cannot change while a node is being updated.
pub async fn slot_held() -> Case {
    let request = ApiRequest::post("/cluster/members/node-3/promote", json!({}));
    (Rig::granted().await, request)
}

pub async fn would_lose_quorum() -> Case {
    (
        Rig::with_nodes(1).await,
        ApiRequest::delete("/cluster/members/node-1"),
    )
}

/// The cluster has two nodes and a limit of one voter.
pub async fn voters_full() -> Case {
    (Rig::with_voters_max(2, 1).await, promote())
}

/// The replacement certificate authority is invalid.
pub async fn ca_not_replaced() -> Case {
    let custom_ca = json!({ "certificate": "none", "key": "none" });
    (
        Rig::with_nodes(1).await,
        ApiRequest::post("/cluster/ca", json!({ "ca": custom_ca })),
    )
}

/// An activation policy requires a trusted release repository.
pub async fn no_repository() -> Case {
    (
        Rig::with_nodes(1).await,
        ApiRequest::put("/policies/activation/cluster", json!({ "window": null })),
    )
}

pub async fn metadata_too_large() -> Case {
    let root = "x".repeat(METADATA_SIZE_MAX + 1);
    let body = json!({ "url": repository().url, "root": root });
    (Rig::with_nodes(1).await, ApiRequest::post("/roots", body))
}

/// Returns a cluster in which the test release is revoked by its repository or, if `revoked` is
/// false, quarantined by the cluster. Either blocks plans for that release.
async fn with_blocked_release(revoked: bool) -> Rig {
    let rig = Rig::with_nodes(3).await;
    let Release {
        version, sha256, ..
    } = spec(None, Strategy::default()).release.unwrap();
    let version = version.to_string();
    if revoked {
        let reason = "it loses writes".to_owned();
        let mut repository = repository();
        let revocation = Revocation { version, reason };
        repository.metadata.revoked.insert(sha256, revocation);
        let trust = Command::TrustRepository(TrustRepository { repository });
        rig.must_apply(ME, trust).await;
    } else {
        let quarantine = QuarantineRelease { sha256, version };
        rig.must_apply(ME, Command::QuarantineRelease(quarantine))
            .await;
    }
    rig
}

pub async fn quarantined() -> Case {
    let sha256 = Digest::of(b"new").to_string();
    (
        with_blocked_release(false).await,
        plan_request(json!({ "sha256": sha256 })),
    )
}

/// Unlike a quarantine, a revocation cannot be lifted.
pub async fn revoked() -> Case {
    let path = "/quarantine/1.1.0";
    let lift = ApiRequest::delete(path).header("x-reason", "please");
    (with_blocked_release(true).await, lift)
}

pub async fn not_quarantined() -> Case {
    let rig = Rig::pending().await;
    let lift = ApiRequest::delete("/quarantine/1.1.0").header("x-reason", "please");
    (rig, lift)
}
