//! Tests that a cluster-state backup restores whole, at the largest size that the limits allow, that
//! a restore learns of later revocations, and that a backup of a newer cluster version is rejected.

use aegis_updates_cluster::state_machine::commands::TrustRepository;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::limits::{CACHE_FLOORS_MAX, CACHE_KEY_LENGTH_MAX, TOKENS_MAX};
use aegis_updates_model::base::version::Cluster;
use aegis_updates_testbed::in_process::fixtures::{node_name, repository, submission, token};
use aegis_updates_testbed::in_process::rig::{ME, Rig, TIMEOUT};
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;

use crate::client_rejections::{ApiRequest, Case};

/// The backup is from a newer cluster version.
pub async fn cluster_version() -> Case {
    let newer = Cluster(Cluster::CURRENT.0 + 1);
    let settings = json!({ "cluster": null, "version": newer, "next_plan": 1, "cache_floor": 0 });
    let row = Base64::from(rmp_serde::to_vec_named(&settings).unwrap());
    let rows = json!([{ "key": "settings", "value": row }]);
    let body = json!({ "cluster": "lost", "epoch": 1, "rows": rows });
    (Rig::with_nodes(1).await, ApiRequest::post("/records", body))
}

async fn send(rig: &Rig, request: ApiRequest) -> serde_json::Value {
    let response = request.header("x-reason", "a test").send(&rig.api).await;
    assert!(response.status < 300, "{}", response.text());
    response.json()
}

/// The rig's host finds a revocation under the root `revoking`, and cannot read `forged`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_reads_the_repository_but_does_not_need_it() {
    for (root, revocations) in [("revoking", 1), ("forged", 0)] {
        let old = Rig::with_nodes(1).await;
        let mut repository = repository();
        repository.root = root.to_owned();
        old.must_apply(ME, TrustRepository { repository }.into())
            .await;
        let backup = send(&old, ApiRequest::get("/records")).await;
        assert_eq!(old.state().quarantine.len(), 0);
        old.shutdown().await;

        let new = Rig::with_nodes(1).await;
        let body = json!({ "cluster": "lost", "epoch": 1, "rows": backup["rows"] });
        send(&new, ApiRequest::post("/records", body)).await;
        assert_eq!(new.state().repositories.len(), 1);
        assert_eq!(new.state().quarantine.len(), revocations, "{root}");
        new.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_or_refused_restore_stays_out_of_the_log() {
    let old = Rig::with_nodes(1).await;
    let repository = repository();
    old.must_apply(ME, TrustRepository { repository }.into())
        .await;
    let backup = send(&old, ApiRequest::get("/records")).await;
    old.shutdown().await;

    let new = Rig::with_nodes(1).await;
    let restore = |key, epoch| {
        let body = json!({ "cluster": "lost", "epoch": epoch, "rows": backup["rows"] });
        let request = ApiRequest::post("/records", body).header("idempotency-key", key);
        request.header("x-reason", "a test")
    };
    let first = restore("first", 1).send(&new.api).await.json();
    let applied = new.state().head.applied;
    for (key, epoch, code) in [
        ("other", 1, "not_new"),
        ("first", 2, "idempotency_key_reused"),
    ] {
        let response = restore(key, epoch).send(&new.api).await;
        assert_eq!(response.json()["code"], code);
    }
    assert_eq!(new.state().head.applied, applied);
    assert_eq!(restore("first", 1).send(&new.api).await.json(), first);
    // The only new entry is the repository's metadata, which follows every accepted restore.
    assert_eq!(new.state().head.applied, applied + 1);
    new.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "fills a table to its limit: cargo xtask test --real"]
async fn largest_backup_restores_with_holds_and_labels() {
    let old = Rig::with_nodes(2).await;
    let keys: Vec<String> = (0..CACHE_FLOORS_MAX)
        .map(|number| format!("{number:0CACHE_KEY_LENGTH_MAX$}"))
        .collect();
    for keys in keys.chunks(1_000) {
        send(
            &old,
            ApiRequest::post("/cache/invalidations", json!({ "keys": keys, "epoch": 7 })),
        )
        .await;
    }
    let ids = (old.state().tokens.len()..TOKENS_MAX).map(|number| format!("t{number:062}"));
    old.must_apply_all(
        ids.map(|id| submission(ME, token(&id, &id, Permission::Role(Role::Viewer)))),
    )
    .await;
    send(&old, ApiRequest::post("/holds", json!({ "ttl": "1h" }))).await;
    for node in ["node-1", "node-2"] {
        send(
            &old,
            ApiRequest::post(
                &format!("/nodes/{node}/labels"),
                json!({ "set": ["rack=a"], "remove": [] }),
            ),
        )
        .await;
    }
    let backup = send(&old, ApiRequest::get("/records")).await;

    // The second node has not joined the new cluster yet.
    let new = Rig::with_nodes(1).await;
    let body =
        json!({ "cluster": backup["cluster"], "epoch": backup["epoch"], "rows": backup["rows"] });
    let restore = ApiRequest::post("/records", body).header("x-reason", "a test");
    let response = restore.send(&new.api).await;
    // An unoptimized member can exceed its write timeout on this entry.
    let is_late = response.json()["code"] == "outcome_unknown";
    assert!(response.status < 300 || is_late, "{}", response.text());
    wait_until(TIMEOUT, "the restore is applied", async || {
        new.state().floors.len() == CACHE_FLOORS_MAX
    })
    .await;
    let (before, after) = (old.state(), new.state());
    // Join tokens are not restored.
    let tokens = before
        .tokens
        .values()
        .filter(|token| matches!(token.permission, Permission::Role(_)));
    assert!(
        tokens.map(|token| &token.id).eq(after.tokens.keys()) && before.tokens.len() == TOKENS_MAX
    );
    assert!(
        before.floors.values().eq(after.floors.values()) && after.floors.len() == CACHE_FLOORS_MAX
    );
    assert_eq!(after.head.holds, before.head.holds);
    assert_eq!(new.node(1).labels, old.node(1).labels);
    assert_eq!(
        after.head.restored_labels[&node_name(2)],
        old.node(2).labels
    );
}
