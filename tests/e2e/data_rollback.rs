//! Tests rollbacks of releases that change the data format. The old binary cannot read the new
//! format, so a rollback must also restore the old data.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use aegis_updates_api::summary::Summary;
use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_plan};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::prerequisites::require_firewall;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

use crate::data_loss::{NEEDS_OPERATOR, assert_output};

const BACK_UP_DATA: &[&str] = &["--back-up-data"];

/// Asserts that a rollback was refused, and returns the models for which it asks for consent.
pub fn requested_consent(refused: &std::process::Output) -> String {
    assert_output(refused, NEEDS_OPERATOR, &["would lose data"]);
    let printed = [&refused.stdout[..], &refused.stderr[..]].concat();
    let printed = String::from_utf8(printed).unwrap();
    let words = Vec::from_iter(printed.split_whitespace());
    let flags = words.windows(2).filter(|it| it[0] == "--accept-loss");
    let models = flags.map(|it| it[1].trim_end_matches(|it: char| !it.is_alphabetic()));
    models.max_by_key(|it| it.len()).unwrap().to_owned()
}

/// Publishes a release that changes the data format, and returns its URL.
async fn publish_format_change(cluster: &Cluster, version: &str) -> (Release, String) {
    let recipe = Recipe::faulty(version, "changes-format");
    cluster.publish(&recipe, version).await.unwrap()
}

async fn roll(
    cluster: &Cluster,
    version: &str,
    url: &str,
    sha256: &str,
    flags: &[&str],
) -> std::process::Output {
    let roll = ["--yes", "roll", version, "--url", url, "--sha256", sha256];
    run_plan(cluster, "n2", &[&roll, flags].concat()).await
}

fn address(cluster: &Cluster, host: usize) -> String {
    cluster.hosts[host].ports.database.address().to_string()
}

/// Writes `key` to every database.
async fn write(cluster: &Cluster, key: &str) {
    for host in 0..3 {
        let body = json!({ "key": key, "value": key });
        let database = address(cluster, host);
        wait_for(WAIT_TIMEOUT, "a write succeeds", async || {
            let response = request("POST", &database, "/api/v1/kv/keys", Some(&body))
                .await
                .ok()?;
            (response.status == 200).then_some(())
        })
        .await;
    }
}

async fn has_key(cluster: &Cluster, host: usize, key: &str) -> bool {
    let path = format!("/api/v1/kv/keys/{key}");
    let response = request("GET", &address(cluster, host), &path, None).await;
    response.unwrap().status == 200
}

/// With `--back-up-data`, both automatic and manual rollbacks restore the copy of the data
/// directory.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn rollback_restores_data_directory_copy() {
    require_firewall();
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    write(&cluster, "before").await;

    // The binary reports a different version than the plan expects, so it never serves clients and
    // is rolled back automatically.
    let (release, url) = publish_format_change(&cluster, "1.1.0").await;
    let unrehearsed = ["--back-up-data", "--skip-rehearsal"];
    let failed_roll = roll(&cluster, "1.0.5", &url, &release.sha256, &unrehearsed).await;
    // Exit code 11: the update was rolled back.
    assert_eq!(failed_roll.status.code(), Some(11), "{failed_roll:?}");
    stage::wait_all_healthy(&cluster, &observer).await;
    assert!(has_key(&cluster, 0, "before").await && has_key(&cluster, 2, "before").await);

    // The same release succeeds under its real version. With consent, a manual rollback then discards
    // the writes made since, and sets the newer data aside.
    let rolled = roll(&cluster, "1.1.0", &url, &release.sha256, BACK_UP_DATA).await;
    assert!(rolled.status.success(), "{rolled:?}");
    assert!(has_key(&cluster, 1, "before").await);
    write(&cluster, "after").await;

    let status = run_cli(&cluster, "n1", &["status", "-o", "json"]).await;
    let summary: Summary = serde_json::from_slice(&status.stdout).unwrap();
    let nodes_losing_writes = summary.newest_update.unwrap().gives_up_writes_on;
    assert_eq!(
        nodes_losing_writes.len(),
        3,
        "the summary must list the nodes that would lose writes: {nodes_losing_writes:?}"
    );
    let models = requested_consent(&run_cli(&cluster, "n1", &["--yes", "rollback"]).await);
    for host in 0..3 {
        assert!(has_key(&cluster, host, "after").await);
    }
    let rollback = ["--yes", "rollback", "--accept-loss", &models];
    let rolled_back = run_cli(&cluster, "n1", &rollback).await;
    assert!(rolled_back.status.success(), "{rolled_back:?}");
    for host in 0..3 {
        assert!(has_key(&cluster, host, "before").await);
        assert!(!has_key(&cluster, host, "after").await);
        let name = cluster.hosts[host].name.as_str();
        let copies = run_cli(&cluster, "n1", &["node", "copies", name]).await;
        assert_output(&copies, 0, &["replaced-p-2-"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn rollback_fails_if_its_copy_is_deleted_meanwhile() {
    require_firewall();
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let recipe = Recipe::faulty("1.1.0", "slow-stop=4000");
    let flags = ["--back-up-data", "--nodes", "n2"];
    assert_output(&stage::roll(&cluster, "n2", &recipe, &flags).await, 0, &[]);
    let models = requested_consent(&run_cli(&cluster, "n1", &["--yes", "rollback"]).await);
    let delete_during_stop = async {
        let host = &cluster.hosts[1];
        let start_lock = host.directory.join("database.locked-by-aegis-updates");
        wait_for(WAIT_TIMEOUT, "the old binary is installed", async || {
            start_lock.exists().then_some(())
        })
        .await;
        std::fs::remove_dir_all(&store_paths(&host.database_dir()).unwrap()[0]).unwrap();
    };
    let rollback = ["--yes", "rollback", "--accept-loss", &models];
    let rollback = run_cli(&cluster, "n1", &rollback);
    let (refused, ()) = tokio::join!(rollback, delete_during_stop);
    assert_output(&refused, NEEDS_OPERATOR, &["this host has no copy p-1-"]);
}

/// Sets every host's restore hook to `script`, which runs in the database directory with the
/// install path as `$1`. Any earlier restore hook is commented out.
fn set_restore_hook(cluster: &Cluster, script: &str) {
    for host in &cluster.hosts {
        let text = std::fs::read_to_string(host.config_path()).unwrap();
        let text = text.replace("\nrestore =", "\n# restore =");
        let hook_command = json!([
            "sh",
            "-c",
            format!("cd $0 && {script}"),
            host.database_dir(),
            host.install_path()
        ]);
        std::fs::write(
            host.config_path(),
            text.replace("[hooks]", &format!("[hooks]\nrestore = {hook_command}")),
        )
        .unwrap();
    }
}

/// Runs `rollback --restore` without a restore hook, then with one that fails, then with one that
/// works.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn rollback_restores_database_backups_after_irreversible_release() {
    require_firewall();
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    // Runs the CLI, asserts that the output contains the text, and returns whether the command
    // succeeded.
    let run_expecting = async |words: &[&str], expected_text: &str| {
        let output = run_cli(&cluster, "n1", words).await;
        let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        println!("$ {}\n{printed}", words.join(" "));
        assert!(printed.contains(expected_text), "{expected_text}");
        output.status.success()
    };
    let restore = ["--yes", "rollback", "--restore"];
    write(&cluster, "before").await;
    let (release, url) = publish_format_change(&cluster, "1.1.0").await;
    // `--snapshot` takes database backups first. `--canary 2` pauses the plan after two nodes.
    let flags = ["--irreversible", "--snapshot", "--canary", "2"];
    roll(&cluster, "1.1.0", &url, &release.sha256, &flags).await;
    write(&cluster, "after").await;
    // An ordinary rollback is rejected, and the error suggests `--restore`.
    assert!(!run_expecting(&["--yes", "rollback"], "--restore").await);

    // There is no restore hook yet.
    assert!(!run_expecting(&restore, "adapter_cannot").await);
    stage::wait_all_healthy(&cluster, &observer).await;

    // The hook deletes the data and fails.
    set_restore_hook(&cluster, "rm -f data.log && echo the tape tore && false");
    assert!(!run_expecting(&restore, "tore").await);
    run_expecting(&["status"], "its restore failed").await;
    run_expecting(&["status"], "rollback p-1 --restore").await;
    let mut serving = 0;
    for host in 0..3 {
        serving += usize::from(
            request("GET", &address(&cluster, host), "/health", None)
                .await
                .is_ok(),
        );
    }
    assert_eq!(
        serving, 2,
        "a failed restore must keep its node down and stop the rollback"
    );

    // Make the binary executable, as it is after a successful restore on which the database then
    // failed to start.
    for host in &cluster.hosts {
        std::fs::set_permissions(host.install_path(), Permissions::from_mode(0o755)).unwrap();
    }
    // This hook works, provided that the binary cannot be started during the restore.
    set_restore_hook(&cluster, "test ! -x $1 && cp backups/$BACKUP/data.log .");
    assert!(run_expecting(&restore, "1.0.0").await);
    let mut untouched = 0;
    for host in 0..3 {
        assert!(has_key(&cluster, host, "before").await);
        untouched += usize::from(has_key(&cluster, host, "after").await);
    }
    assert_eq!(
        untouched, 1,
        "the node that was never updated keeps its data"
    );
    run_expecting(&["status"], "1.1.0 was rolled back").await;
    assert!(!run_expecting(&restore, "nothing_to_roll_back").await);
}
