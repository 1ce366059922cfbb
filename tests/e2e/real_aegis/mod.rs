//! The shared fixture for tests that update the real aegis-server from 0.2.6 to 0.3.0 and roll it
//! back, behind a balancer and under writes. A model is one of Aegis's data models, such as SQL or
//! documents.
//!
//! `cargo xtask test --real` builds both versions once. The tests need root for nftables.

mod backups;
mod drains;
mod gap_script;
mod host_files;
mod interruptions;
mod leaks;
mod login;
mod moved_clients;
mod no_balancer;
mod node;
pub mod one_host;
mod outages;
mod package_upgrade;
mod packaged;
mod rehearsal;
mod rehearsal_cost;
mod relocation;
mod replicated_writes;
mod requests;
mod rolls;
mod rotation_time;
mod secret_exports;
mod sessions;
mod shortfalls;
mod single_node;
mod stand_in;
mod statements;
mod three_hosts;
mod traffic;
pub mod under_load;
mod upgrade;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use aegis_updates_testbed::balancer::Balancer;
use aegis_updates_testbed::cluster::{Cluster, Tools};
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_plan};
use aegis_updates_testbed::support::prerequisites::{require_program, require_root};
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::timings::Timings;
use serde_json::json;
use tokio::time::Instant;

use self::traffic::{AcknowledgedIds, Client, Model, Traffic};

pub const OLD: &str = "0.2.6";
pub const NEW: &str = "0.3.0";

/// The daemon's export of what a restart forgets, relative to a host's directory.
const EXPORT_FILE: &str = "updater/data-checks/carried.json";

/// When Aegis has given up replicating a write. It tries each of two peers three times, for up to
/// 5 s each.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(32);

// Phrases in the output of a plan.
const CARRIED: &str = "secrets kept";
/// The end of the summary's `Data` row, and the start of `Copies` or `Clients`.
const REPLAYED: &str = "replayed C";
const CONVERTED: &str = "converted documents for the previous binary";
/// Only `plan show` has this.
const WILL_CONVERT: &str = "so a rollback converts them";

/// The models to fill before a test. SQL rows come only from the traffic.
const SEEDED_MODELS: [Model; 5] = [
    Model::Keys,
    Model::Documents,
    Model::TimeSeries,
    Model::Graph,
    Model::Vault,
];

/// Three daemons with real Aegis servers behind a balancer, and the writes acknowledged so far.
struct AegisCluster {
    cluster: Cluster,
    /// Follows `/ready`, so that plans need no consent to move its clients.
    balancer: Balancer,
    nodes: Vec<Client>,
    /// The new release and its URL.
    new: (Release, String),
    written: AcknowledgedIds,
    /// The directory of the daemons' binary, if the test replaces that binary.
    install_dir: Option<tempfile::TempDir>,
}

/// Returns the path of this version's prebuilt server, if `TESTED_AEGIS` is set.
pub fn server_path(version: &str) -> Option<PathBuf> {
    let root = PathBuf::from(std::env::var_os("TESTED_AEGIS")?);
    Some(root.join(version).join("bin/aegis-server"))
}

/// Returns the prebuilt server of this version. Panics if a prerequisite is missing.
pub fn prebuilt_server(version: &str) -> Release {
    require_root();
    require_program("haproxy");
    let path = server_path(version)
        .expect("this test needs the servers that `cargo xtask test --real` builds");
    Release::from_file(version, &path).unwrap()
}

/// Creates the table, collection and metric, and writes 20 records per node and model. Returns
/// their IDs.
async fn seed(nodes: &[Client], models: &[Model]) -> AcknowledgedIds {
    nodes[0]
        .sql("CREATE TABLE items (id INT, text TEXT)")
        .await
        .unwrap();
    let mut written = AcknowledgedIds::new();
    for (node, first_id) in nodes.iter().zip([0, 100, 200]) {
        node.post("documents/collections", json!({ "name": "items" }))
            .await
            .unwrap();
        node.post(
            "timeseries/metrics",
            json!({ "name": "items", "metric_type": "gauge" }),
        )
        .await
        .unwrap();
        for (model, id) in models
            .iter()
            .flat_map(|model| (first_id..first_id + 20).map(|id| (*model, id)))
        {
            node.write(model, id).await.unwrap();
            written.entry(model).or_default().insert(id);
        }
    }
    written
}

/// Waits until every node has these rows, or until Aegis has given up replicating them.
async fn wait_for_replication(nodes: &[Client], ids: &BTreeSet<u64>) {
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    for node in nodes {
        while !node.read(Model::Sql).await.is_superset(ids) && Instant::now() < deadline {
            println!("waiting for replication to {}", node.address);
            // Aegis allows a client 100 queries a minute.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Asserts that every acknowledged SQL row is on every node, and every other record on some node.
async fn assert_nothing_missing(nodes: &[Client], written: &AcknowledgedIds, phase: &str) {
    if let Some(ids) = written.get(&Model::Sql) {
        wait_for_replication(nodes, ids).await;
    }
    for (model, ids) in written {
        let mut stored_ids = Vec::new();
        for node in nodes {
            stored_ids.push(node.read(*model).await);
        }
        let counts: Vec<_> = stored_ids.iter().map(BTreeSet::len).collect();
        println!(
            "{phase}: {model:?}: {} required, nodes hold {counts:?}",
            ids.len()
        );
        // Only SQL is replicated, so check the other models against the union of all nodes.
        if *model != Model::Sql {
            stored_ids = vec![stored_ids.into_iter().flatten().collect()];
        }
        for stored_ids in stored_ids {
            let missing: Vec<_> = ids.difference(&stored_ids).collect();
            assert!(missing.is_empty(), "{phase}: {model:?} lacks {missing:?}");
        }
    }
}

/// Waits until these files have appeared in turn below one of the roots, and returns its index. The
/// files mark a point of a node's update, which may last only milliseconds.
async fn wait_for_files(roots: &[PathBuf], files: &[&str]) -> usize {
    let deadline = Instant::now() + WAIT_TIMEOUT * 2;
    let mut seen = vec![0; roots.len()];
    loop {
        for (root, seen) in roots.iter().zip(&mut seen) {
            *seen += usize::from(has_file(root, files[*seen]));
        }
        if let Some(index) = seen.iter().position(|seen| *seen == files.len()) {
            return index;
        }
        assert!(Instant::now() < deadline, "no host reached {files:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Whether a file exists below `root`. One component of its path may be `*`.
fn has_file(root: &std::path::Path, file: &str) -> bool {
    let Some((parent, rest)) = file.split_once("/*/") else {
        return root.join(file).exists();
    };
    let mut entries = root.join(parent).read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.path().join(rest).exists())
}

impl AegisCluster {
    /// Starts three nodes on the old version, each with 20 records in these models.
    async fn new(models: &[Model]) -> Self {
        Self::with_tools(stage::tools(Timings::DEMO), models).await
    }

    /// Like `new`, for daemons of another build.
    async fn with_tools(tools: Tools, models: &[Model]) -> Self {
        let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
        let cluster = stage::cluster_of(tools, &old).await;
        stage::observe(&cluster).await;
        let nodes = cluster.databases().into_values();
        let nodes: Vec<_> = nodes.map(Client::new).collect();
        let balancer = cluster.start_balancer().await.unwrap();
        wait_for(WAIT_TIMEOUT, "every node is in rotation", async || {
            (balancer.in_rotation().len() == 3).then_some(())
        })
        .await;
        let written = seed(&nodes, models).await;
        let new = cluster.publish_existing(&new).await.unwrap();
        Self {
            cluster,
            balancer,
            nodes,
            new,
            written,
            install_dir: None,
        }
    }

    /// Starts writing to these models through the balancer, with record IDs from `first_id`.
    fn traffic(&self, models: &[Model], first_id: u64) -> Traffic {
        let address = self.balancer.address().to_string();
        Traffic::start(Client::new(address), models, first_id)
    }

    async fn roll(&self, flags: &[&str]) -> Output {
        let (release, url) = &self.new;
        run_plan(&self.cluster, "n1", &release.roll_arguments(url, flags)).await
    }

    async fn roll_back(&self, flags: &[&str]) -> Output {
        run_cli(
            &self.cluster,
            "n1",
            &[&["--yes", "rollback"], flags].concat(),
        )
        .await
    }

    async fn assert_nothing_missing(&self, phase: &str) {
        assert_nothing_missing(&self.nodes, &self.written, phase).await;
    }

    /// Kills and restarts the daemon of the first host on which these files appear in turn.
    async fn kill_daemon_at(&mut self, files: &[&str]) {
        let hosts = &self.cluster.hosts;
        let roots = Vec::from_iter(hosts.iter().map(|host| host.directory.clone()));
        let name = hosts[wait_for_files(&roots, files).await].name.clone();
        self.cluster.kill_daemon(&name).await;
        println!("killed the daemon of {name} at {files:?}");
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.cluster.start_and_wait(&name).await;
    }
}
