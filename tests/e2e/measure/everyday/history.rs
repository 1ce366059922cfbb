//! Forms a cluster and fills it with releases, plans, cache entries and journal records.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::releases::platform;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli_ok};
use aegis_updates_testbed::timings::Timings;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep};

use crate::measure::TIMINGS;
use crate::signed_repository::SignedRepository;

/// The usual cluster has this many releases, and has had one plan for each.
const RELEASES: usize = 40;
const CACHE_ENTRIES: usize = 500;
/// Each invalidation names `KEYS_PER_INVALIDATION` new keys, and adds a journal record.
const INVALIDATIONS: usize = 100;
const KEYS_PER_INVALIDATION: usize = 5;
/// The rate limit applies per token.
const TOKENS: usize = 20;
/// The follower that gets every request. It forwards to the leader, as most members do.
pub const MEMBER: &str = "n2";

pub struct History {
    pub cluster: Cluster,
    pub clients: Vec<Api>,
    pub newest_plan: String,
}

impl History {
    /// Builds `scale` times the usual history.
    pub async fn build(scale: usize) -> Self {
        // An election on a busy machine would count as a command's cost.
        let timings = Timings {
            election_min: Millis(2_000),
            election_max: Millis(3_000),
            quorum_loss_grace: Millis(60_000),
            ..TIMINGS
        };
        let cluster = stage::cluster_with(timings, &Recipe::healthy("1.0.0")).await;
        let mut clients = Vec::new();
        for number in 0..TOKENS {
            let body = json!({ "id": format!("client-{number}"), "role": "admin" });
            let token = write(&cluster.api, "POST", "/tokens", body, None).await;
            clients.push(Api {
                members: vec![cluster.host(MEMBER).unwrap().ports.api.address()],
                token: token["secret"].as_str().unwrap().to_owned(),
            });
        }
        add_releases(&cluster, RELEASES * scale).await;
        fill_cache(&clients, scale).await;
        let newest_plan = add_plans(&clients, RELEASES * scale).await;
        Self {
            cluster,
            clients,
            newest_plan,
        }
    }
}

/// Retries a write, because the rate limit or an automatic state snapshot may refuse it briefly.
async fn write(api: &Api, method: &str, path: &str, body: Value, key: Option<&str>) -> Value {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let request = api.request(&api.members[0], method, path, Some(&body), key);
        match request.await {
            Ok(response) if response.status.is_success() => return response.body,
            failed => assert!(Instant::now() < deadline, "{method} {path}: {failed:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Only the newest release, 2.0.0, has a file.
async fn add_releases(cluster: &Cluster, count: usize) {
    let target = |minor| {
        let version = format!("1.{minor}.0");
        let target = json!({
            "length": 1,
            "hashes": { "sha256": Digest::of(version.as_bytes()) },
            "custom": { "product": "aegis-server", "version": version, "platform": platform() },
        });
        (version, serde_json::from_value(target).unwrap())
    };
    let repository = SignedRepository::new(cluster, "releases").await;
    repository.sign("2.0.0").await;
    repository.sign_targets((1..=count).map(target)).await;
    let root = repository.root();
    let url = cluster.origin.as_ref().unwrap().url("releases");
    let trust = ["--yes", "release", "trust", &root, "--at", &url];
    run_cli_ok(cluster, MEMBER, &trust).await;
}

async fn fill_cache(clients: &[Api], scale: usize) {
    let fill = async |(first, api): (usize, &Api)| {
        for number in (first..CACHE_ENTRIES * scale).step_by(TOKENS) {
            let body = json!({ "value": "abcd".repeat(64), "epoch": 1 });
            write(api, "PUT", &format!("/cache/key-{number}"), body, None).await;
        }
        for number in (first..INVALIDATIONS * scale).step_by(TOKENS) {
            let keys = (0..KEYS_PER_INVALIDATION).map(|it| format!("old-{number}-{it}"));
            let body = json!({ "keys": Vec::from_iter(keys), "epoch": 1 });
            write(api, "POST", "/cache/invalidations", body, None).await;
        }
    };
    join_all(clients.iter().enumerate().map(fill)).await;
}

/// Creates and cancels a plan for each release, and returns the last one's ID. A label replaces
/// the records that a roll writes about a node. Each write has an idempotency key, as the CLI's do.
async fn add_plans(clients: &[Api], count: usize) -> String {
    let mut id = String::new();
    for (minor, api) in (1..=count).zip(clients.iter().cycle()) {
        let post = async |step: &str, path: &str, body| {
            write(api, "POST", path, body, Some(&format!("{step}-{minor}"))).await
        };
        let version = json!({ "version": format!("1.{minor}.0") });
        let label = json!({ "set": [format!("run=p{minor}")], "remove": [] });
        let (created, _) = tokio::join!(
            post("create", "/plan", version),
            post("label", "/nodes/n1/labels", label)
        );
        id = created["plan"]["id"].as_str().unwrap().to_owned();
        post("cancel", &format!("/plans/{id}/cancel"), json!({})).await;
    }
    id
}
