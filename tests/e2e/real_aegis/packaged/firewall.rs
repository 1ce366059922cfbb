//! Tests that replicated inserts and updates reach every node during a plan, on hosts whose ufw
//! opens only the documented ports.

use std::path::Path;
use std::time::Duration;

use aegis_updates_api::nodes::Node;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{balancer, nodes, run_on_host, start_hosts};
use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::real_aegis::traffic::Client;
use crate::real_aegis::{NEW, OLD, REPLICATION_TIMEOUT, prebuilt_server};
use crate::rounds::data::releases::{build_hook_library, with_hook};

/// Aegis accepts 100 statements a minute from each client, and from all its peers together.
const STATEMENT_INTERVAL: Duration = Duration::from_millis(800);
/// Ends a start hook in a rehearsal, which has no network interface.
const LIVE_ONLY: &str = "grep -q eth0 /proc/net/dev || exit 0";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and three hosts: cargo xtask lab systemd --data"]
async fn good_roll_leaves_equal_rows() {
    // The slow start outlasts the peers' retries, as loading a large data set does.
    with_roll("sleep 2", "2s", async |lab, orders| {
        let watch = run_on_host(lab, 1, "aegis-updates watch p-1");
        let rolled = orders.write_during(&[balancer()], watch).await;
        assert_output(&rolled, 0, &[super::REPLAYED]);
        orders.assert_on_every_node("after the roll").await;
        assert_serving_without_loss(lab, NEW).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and three hosts: cargo xtask lab systemd --data"]
async fn crash_during_the_soak_leaves_equal_rows() {
    let starts_once = "[ ! -e /tmp/release.pid ] && echo $PPID > /tmp/release.pid";
    with_roll(starts_once, "5m", async |lab, orders| {
        let host = orders.write_during(&[balancer()], soaking_host(lab)).await;
        // Every node takes writes during the soak, and none is in flight at the crash.
        orders
            .write_during(&nodes(), sleep(STATEMENT_INTERVAL * 4))
            .await;
        orders.assert_on_every_node("before the crash").await;
        let killed = run_on_host(lab, host, "kill -KILL $(cat /tmp/release.pid)").await;
        assert_output(&killed, 0, &[]);

        // The balancer would send requests to the crashed node until its next check.
        let mut others = nodes().to_vec();
        others.remove(host - 1);
        let watch = run_on_host(lab, 1, "aegis-updates watch p-1");
        let rolled = orders.write_during(&others, watch).await;
        assert_output(&rolled, ROLLED_BACK, &[]);
        orders.assert_on_every_node("after the rollback").await;
        assert_serving_without_loss(lab, OLD).await;
    })
    .await;
}

/// Sets up the hosts, starts to roll the new version with this start hook, and runs the test.
async fn with_roll(hook: &str, soak: &str, test: impl AsyncFnOnce(&Path, &mut Orders)) {
    let directory = tempfile::tempdir().unwrap();
    let (path, lab) = (directory.path().join(NEW), directory.path().join("lab"));
    let binary = std::fs::read(prebuilt_server(NEW).path).unwrap();
    std::fs::write(&path, with_hook(&binary, &format!("{LIVE_ONLY}; {hook}"))).unwrap();
    let release = Release::from_file(NEW, &path).unwrap();
    let library = build_hook_library(directory.path());
    let settings = [
        ("UFW", "1"),
        ("STOP_SECONDS", ""),
        ("PRELOAD", library.to_str().unwrap()),
    ];
    let _hosts = start_hosts(&lab, &[&prebuilt_server(OLD), &release], &settings);
    let mut orders = Orders::create().await;
    let roll = format!(
        "aegis-updates --yes roll {NEW} --detach --soak {soak} --url http://10.91.0.254:8000/{NEW} --sha256 {}",
        release.sha256
    );
    assert_output(&run_on_host(&lab, 1, &roll).await, 0, &[]);
    test(&lab, &mut orders).await;
    // A rule that outlived the plan would divert these writes.
    orders
        .write_during(&nodes(), sleep(STATEMENT_INTERVAL * 4))
        .await;
    orders.assert_on_every_node("after later writes").await;
}

async fn list_nodes(lab: &Path) -> [Node; 3] {
    let output = run_on_host(lab, 1, "aegis-updates node list -o json").await;
    assert!(output.status.success(), "{output:?}");
    let mut list: Value = serde_json::from_slice(&output.stdout).unwrap();
    serde_json::from_value(list["nodes"].take()).unwrap()
}

/// Waits until a node is soaking, and returns its host's number.
async fn soaking_host(lab: &Path) -> usize {
    loop {
        let nodes = list_nodes(lab).await;
        if let Some(index) = nodes.iter().position(|it| it.step == Some(Step::Soaking)) {
            return index + 1;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn assert_serving_without_loss(lab: &Path, version: &str) {
    // A host deletes this file once its listener has exited and any loss is reported.
    let is_reported = "[ ! -e /var/lib/aegis-updates/data-checks/standby.json ]";
    for host in 1..=3 {
        wait_until(WAIT_TIMEOUT, "the listener has exited", async || {
            run_on_host(lab, host, is_reported).await.status.success()
        })
        .await;
    }
    for node in list_nodes(lab).await {
        assert_eq!(node.version.as_deref(), Some(version), "{node:?}");
        assert!(
            node.ready == Some(true) && node.losses.is_empty(),
            "{node:?}"
        );
    }
}

/// A replicated table, and the rows that its acknowledged statements must have produced.
struct Orders {
    /// Each row's ID and revision, ordered by ID.
    rows: Vec<(usize, u64)>,
}

impl Orders {
    async fn create() -> Self {
        let mut orders = Self { rows: Vec::new() };
        execute(&balancer(), "CREATE TABLE orders (id INT, revision INT)").await;
        orders.assert_on_every_node("before the roll").await;
        orders.insert(&balancer()).await;
        orders
    }

    async fn insert(&mut self, client: &Client) {
        let id = self.rows.len();
        execute(client, &format!("INSERT INTO orders VALUES ({id}, 0)")).await;
        self.rows.push((id, 0));
    }

    /// Each row is updated once, so that no later update hides a missed one.
    async fn update(&mut self, client: &Client, id: usize) {
        let sql = format!("UPDATE orders SET revision = 1 WHERE id = {id}");
        execute(client, &sql).await;
        self.rows[id].1 = 1;
    }

    /// Inserts and updates rows through each client in turn, until `event` completes.
    async fn write_during<T>(&mut self, clients: &[Client], event: impl Future<Output = T>) -> T {
        let stop = CancellationToken::new();
        let write = async {
            let mut clients = clients.iter().cycle();
            while !stop.is_cancelled() {
                let previous = self.rows.len() - 1;
                self.insert(clients.next().unwrap()).await;
                self.update(clients.next().unwrap(), previous).await;
            }
        };
        let wait = async {
            let result = timeout(WAIT_TIMEOUT * 5, event).await;
            stop.cancel();
            result.expect("the plan is stuck")
        };
        tokio::join!(write, wait).1
    }

    /// Waits for Aegis's asynchronous replication, and compares every node's rows by value.
    async fn assert_on_every_node(&self, phase: &str) {
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        for node in nodes() {
            let mut rows = read_rows(&node).await;
            while rows.as_ref() != Ok(&self.rows) && Instant::now() < deadline {
                sleep(STATEMENT_INTERVAL).await;
                rows = read_rows(&node).await;
            }
            assert_eq!(rows.as_ref(), Ok(&self.rows), "{phase}: {}", node.address);
        }
        println!("{phase}: every node holds the {} rows", self.rows.len());
    }
}

async fn execute(client: &Client, sql: &str) {
    client.sql(sql).await.expect(sql);
    sleep(STATEMENT_INTERVAL).await;
}

async fn read_rows(node: &Client) -> Result<Vec<(usize, u64)>, String> {
    let mut response = node.sql("SELECT id, revision FROM orders").await?;
    let mut rows: Vec<_> = serde_json::from_value(response["data"]["rows"].take()).unwrap();
    rows.sort_unstable();
    Ok(rows)
}
