//! Searches the hosts' files and the daemons' responses for the values of vault secrets.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use tokio::process::Command;

use super::EXPORT_FILE;
use super::traffic::SECRET_MARKER;

const COMMANDS: [&str; 7] = [
    "status",
    "status -o json",
    "journal export",
    "plan list",
    "plan show p-1",
    "node copies n1",
    "cluster backup",
];
const API_PATHS: [&str; 6] = [
    "/cluster", "/summary", "/nodes", "/plans", "/history", "/records",
];

const READ_EXPORT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/runbooks/read_export.py");

/// Returns what the runbook's script prints for an export.
pub async fn decrypt(export: &Path) -> Vec<u8> {
    let mut command = Command::new("python3");
    let output = command.arg(READ_EXPORT).arg(export).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Waits for a plan's first export. Asserts that it is private, and that the search finds its secrets
/// only once they are decrypted.
pub async fn assert_export_is_found(cluster: &Cluster) {
    let export = wait_for(WAIT_TIMEOUT * 4, "a daemon exports secrets", async || {
        existing_export(cluster)
    })
    .await;
    let mode = export.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let directory = tempfile::tempdir().unwrap();
    let decrypted = directory.path().join("decrypted");
    std::fs::write(&decrypted, decrypt(&export).await).unwrap();
    assert_eq!(files_with_secrets(directory.path()).await, [decrypted]);
    let found = files_with_secrets(cluster.directory()).await;
    assert!(found.is_empty(), "{found:?} hold secrets in plain text");
}

/// Asserts that no file or response has a secret after a plan. The files include the logs, the Raft
/// stores and the data-directory copies.
pub async fn assert_none(cluster: &Cluster, plan_output: &Output) {
    let are_deleted = async || existing_export(cluster).is_none();
    wait_until(WAIT_TIMEOUT, "the exports are deleted", are_deleted).await;
    assert_clean_output("the plan's output", plan_output);
    for command in COMMANDS {
        let output = run_cli(cluster, "n1", &Vec::from_iter(command.split(' '))).await;
        assert!(output.status.success(), "{command}: {output:?}");
        assert_clean_output(command, &output);
    }
    for path in API_PATHS {
        let response = cluster.get(path).await;
        assert_clean(path, &response.to_string());
    }
    for host in &cluster.hosts {
        let metrics = request("GET", &host.ports.probes.address(), "/metrics", None)
            .await
            .unwrap();
        assert_eq!(metrics.status, 200);
        assert_clean("/metrics", &metrics.text());
    }
    let found = files_with_secrets(cluster.directory()).await;
    assert!(found.is_empty(), "secrets remain in {found:?}");
}

fn existing_export(cluster: &Cluster) -> Option<PathBuf> {
    let hosts = cluster.hosts.iter();
    hosts
        .map(|host| host.directory.join(EXPORT_FILE))
        .find(|path| path.exists())
}

fn assert_clean_output(source: &str, output: &Output) {
    let bytes = [&output.stdout[..], &output.stderr].concat();
    assert_clean(source, &String::from_utf8_lossy(&bytes));
}

fn assert_clean(source: &str, text: &str) {
    assert!(!text.is_empty(), "{source} is empty");
    assert!(
        !text.contains(SECRET_MARKER),
        "{source} has a secret: {text}"
    );
}

async fn files_with_secrets(directory: &Path) -> Vec<PathBuf> {
    let output = Command::new("grep")
        .env("LC_ALL", "C")
        .args(["-rlF", SECRET_MARKER])
        .arg(directory)
        .output()
        .await
        .unwrap();
    // A running daemon may delete a file after `grep` has listed it.
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        errors.lines().all(|line| line.contains("No such file")),
        "{errors}"
    );
    let paths = String::from_utf8_lossy(&output.stdout);
    paths.lines().map(PathBuf::from).collect()
}
