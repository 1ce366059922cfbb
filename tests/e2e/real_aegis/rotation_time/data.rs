//! Generates Aegis data files and loads them into a node. Filling a node through its API would take
//! quadratic time, because each write rewrites the model's whole file.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::proc::find_database;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::{http_client, stage};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, TIMEOUT};
use crate::real_aegis::traffic::Client;

/// The number of keys, of graph nodes and of SQL rows in the large data set. Each takes about 1 kB.
const LARGE_COUNT: usize = 100_000;

/// Writes `template` to `path`, with the comma-separated `records` in place of its `@`.
pub fn write_records(path: &Path, template: &str, records: impl Iterator<Item = String>) {
    let (head, tail) = template.split_once('@').unwrap();
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut file = BufWriter::new(File::create(path).unwrap());
    write!(file, "{head}").unwrap();
    for (index, record) in records.enumerate() {
        write!(file, "{}{record}", if index == 0 { "" } else { "," }).unwrap();
    }
    write!(file, "{tail}").unwrap();
    file.into_inner().unwrap().sync_all().unwrap();
}

pub fn write_keys(directory: &Path, count: usize, value: &str) {
    let times = r#""created_at":"2026-01-01T00:00:00Z","updated_at":"2026-01-01T00:00:00Z""#;
    let key = |id| format!(r#"{{"key":"{id}","value":"{value}","ttl":null,{times}}}"#);
    write_records(&directory.join("kv_store.json"), "[@]", (0..count).map(key));
}

/// Writes 300 MB, in about equal parts of keys, graph nodes and rows of the SQL database `bulk`.
pub fn write_large(directory: &Path) {
    let text = "x".repeat(925);
    write_keys(directory, LARGE_COUNT, &text);

    let graph =
        format!(r#"{{"nodes":{{@}},"edges":{{}},"node_counter":{LARGE_COUNT},"edge_counter":0}}"#);
    let node =
        |id| format!(r#""{id}":{{"id":"{id}","label":"bulk","properties":{{"text":"{text}"}}}}"#);
    write_records(
        &directory.join("graph_store.json"),
        &graph,
        (0..LARGE_COUNT).map(node),
    );

    let database = r#"{
        "tables": [{"name": "bulk", "columns": ["id", "text"], "rows": [@]}],
        "schemas": [{"name": "bulk", "constraints": [], "columns": [
            {"name": "id", "data_type": "Integer", "nullable": true},
            {"name": "text", "data_type": "Text", "nullable": true}
        ]}],
        "indexes": {}
    }"#;
    let row = |id| format!(r#"{{"values":[{{"Integer":{id}}},{{"String":"{text}"}}]}}"#);
    write_records(
        &directory.join("databases/bulk.json"),
        database,
        (0..LARGE_COUNT).map(row),
    );

    // Aegis would otherwise back up all data a minute after its start, during some of the samples.
    let settings = json!({
        "auto_backups_enabled": false,
        "replication_factor": 3,
        "backup_schedule": "0 2 * * *",
        "retention_days": 30,
        "tls_enabled": false,
        "auth_required": true,
        "session_timeout_minutes": 60,
        "require_2fa": false,
        "audit_logging_enabled": true,
    });
    fs::write(directory.join("settings.json"), settings.to_string()).unwrap();
}

/// Asserts that the node holds what `write_large` wrote. Aegis skips a file that it cannot parse.
pub async fn assert_large(node: &Client) {
    let get = async |path| node.send(reqwest::Method::GET, path, None).await.unwrap();
    assert_eq!(
        get("admin/database?local=true").await["total_keys"],
        LARGE_COUNT
    );
    let graph = get("graph/data").await;
    assert_eq!(graph["nodes"].as_array().unwrap().len(), LARGE_COUNT);
    let query = json!({ "database": "bulk", "sql": "SELECT id FROM bulk" });
    let result = node.post("query", query).await.unwrap();
    assert_eq!(
        result["data"]["rows"].as_array().unwrap().len(),
        LARGE_COUNT
    );
}

/// Moves the files in `source` into the first node's data directory, and waits until its restarted
/// database serves them. The database is killed, because on SIGTERM it would overwrite the files.
pub async fn load(cluster: &Cluster, source: &Path) {
    let host = &cluster.hosts[0];
    let pid = database_pid(host);
    wait_until_idle(pid).await;
    // Freeze the database, so that it cannot write to the files before it is killed.
    stage::signal(pid, Signal::STOP);
    move_files(source, &host.database_dir());
    stage::kill(pid);
    sleep(Duration::from_secs(1)).await;
    wait_until_healthy(&host.ports.database.address()).await;
    wait_until_idle(database_pid(host)).await;
    stage::observe(cluster).await;
}

pub fn move_files(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            move_files(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        fs::rename(from, to).unwrap();
    }
}

pub fn database_pid(host: &Host) -> u32 {
    find_database(&host.install_path().into(), host.ports.database.number).unwrap()
}

/// Waits for one healthy response, and returns the version in it.
pub async fn wait_until_healthy(address: &str) -> String {
    let poll = async {
        loop {
            if let Ok((status, body)) = http_client::get(address, "/health", TIMEOUT).await
                && status.is_success()
            {
                let health: serde_json::Value = serde_json::from_slice(&body).unwrap();
                return health["version"].as_str().unwrap().to_owned();
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, poll)
        .await
        .expect("the database is unhealthy")
}

/// Waits until the process uses at most a tenth of a core. Aegis saves all data after it starts.
pub async fn wait_until_idle(pid: u32) {
    // User and system time, in units of 10 ms (proc_pid_stat(5), fields 14 and 15).
    let cpu_ticks = || -> u64 {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
        fields
            .skip(11)
            .take(2)
            .map(|field| field.parse::<u64>().unwrap())
            .sum()
    };
    let poll = async {
        loop {
            let before = cpu_ticks();
            sleep(Duration::from_millis(500)).await;
            if cpu_ticks() - before <= 5 {
                break;
            }
        }
    };
    timeout(TIMEOUT, poll)
        .await
        .expect("the database stays busy");
}
