//! A client for etcd's JSON gateway, and a background writer that uses it.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use aegis_updates_http_client::{TlsTrust, builder};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// The writer tries the next member after this long. etcd can drop a proposal during a leadership
/// transfer, and then does not respond for seconds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);
/// A write fails after this long, which is `etcdctl`'s default timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
pub const ROOT_PASSWORD: &str = "secret";

static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
    builder(TlsTrust::NoCertificates)
        .pool_max_idle_per_host(0)
        .build()
        .unwrap()
});

/// Posts to a path below `/v3beta`, which both etcd 3.3 and 3.4 serve.
/// Logs in as `root` if etcd requires a user. Returns `None` unless the request succeeds in time.
pub async fn call(address: &str, path: &str, body: Value, timeout: Duration) -> Option<Value> {
    let post = |path: &str, body: &Value| {
        CLIENT
            .post(format!("http://{address}/v3beta/{path}"))
            .json(body)
            .timeout(timeout)
    };
    let mut response = post(path, &body).send().await.ok()?;
    if !response.status().is_success() {
        if !response.text().await.ok()?.contains("user name is empty") {
            return None;
        }
        let login = json!({ "name": "root", "password": ROOT_PASSWORD });
        let session = post("auth/authenticate", &login).send().await.ok()?;
        let session: Value = session.json().await.ok()?;
        let request = post(path, &body).header("authorization", session["token"].as_str()?);
        response = request.send().await.ok()?;
    }
    response.error_for_status().ok()?.json().await.ok()
}

pub async fn put(address: &str, key: u64, timeout: Duration) -> bool {
    let text = STANDARD.encode(format!("key-{key}"));
    call(
        address,
        "kv/put",
        json!({ "key": text, "value": text }),
        timeout,
    )
    .await
    .is_some()
}

/// Returns the keys below `count` that lack the value that [`put`] wrote, or `None` if the read fails.
pub async fn missing_keys(address: &str, count: u64) -> Option<Vec<u64>> {
    let range = json!({ "key": STANDARD.encode("key-"), "range_end": STANDARD.encode("key.") });
    let response = call(address, "kv/range", range, WAIT_TIMEOUT).await?;
    let pairs = response["kvs"].as_array().into_iter().flatten();
    let intact: BTreeSet<&str> = pairs
        .filter(|pair| pair["key"] == pair["value"])
        .filter_map(|pair| pair["key"].as_str())
        .collect();
    let is_missing = |key: &u64| !intact.contains(&*STANDARD.encode(format!("key-{key}")));
    Some((0..count).filter(is_missing).collect())
}

pub async fn status(address: &str) -> Option<Value> {
    call(address, "maintenance/status", json!({}), WRITE_TIMEOUT).await
}

/// Waits until all members agree on a leader, and returns its index and the Raft term.
pub async fn leader(addresses: &[String]) -> (usize, u64) {
    wait_for(WAIT_TIMEOUT, "etcd has a leader", async || {
        let mut statuses = Vec::new();
        for address in addresses {
            statuses.push(status(address).await?);
        }
        let leader = &statuses[0]["leader"];
        let index = statuses
            .iter()
            .position(|it| it["header"]["member_id"] == *leader)?;
        let term = statuses[index]["raftTerm"].as_str()?.parse().ok()?;
        statuses
            .iter()
            .all(|it| it["leader"] == *leader)
            .then_some((index, term))
    })
    .await
}

#[derive(Debug, Default)]
pub struct Writes {
    pub acknowledged: u64,
    /// Attempts that a member refused or did not respond to in time.
    pub retries: u64,
    /// The longest time from a write's first attempt to its acknowledgement.
    pub longest: Duration,
    /// When that write was acknowledged, in Unix milliseconds.
    pub longest_at_ms: u64,
}

/// Writes one key at a time. Like etcd's own client, it moves to the next member after an error.
pub struct Writer {
    addresses: Vec<String>,
    stop: CancellationToken,
    task: JoinHandle<Writes>,
}

impl Writer {
    pub fn start(addresses: &[String]) -> Self {
        let stop = CancellationToken::new();
        let task = tokio::spawn(write_until(addresses.to_vec(), stop.clone()));
        Self {
            addresses: addresses.to_vec(),
            stop,
            task,
        }
    }

    /// Stops writing. Panics if a write failed, or if a member lacks an acknowledged key.
    pub async fn finish(self) -> Writes {
        self.stop.cancel();
        let writes = self.task.await.unwrap();
        assert!(writes.acknowledged > 0);
        for address in &self.addresses {
            let missing = missing_keys(address, writes.acknowledged).await.unwrap();
            assert!(missing.is_empty(), "{address} lacks keys {missing:?}");
        }
        writes
    }
}

async fn write_until(addresses: Vec<String>, stop: CancellationToken) -> Writes {
    let mut writes = Writes::default();
    while !stop.is_cancelled() {
        let started = Instant::now();
        let member = |writes: &Writes| &addresses[writes.retries as usize % addresses.len()];
        while !put(member(&writes), writes.acknowledged, ATTEMPT_TIMEOUT).await {
            assert!(
                started.elapsed() < WRITE_TIMEOUT,
                "a write failed: {writes:?}"
            );
            writes.retries += 1;
        }
        writes.acknowledged += 1;
        if started.elapsed() > writes.longest {
            writes.longest = started.elapsed();
            writes.longest_at_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        }
        sleep(WRITE_INTERVAL).await;
    }
    writes
}
