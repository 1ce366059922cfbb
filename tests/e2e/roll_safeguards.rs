//! Tests safeguards of a roll through the CLI: approval by an external program, database backups
//! (`--snapshot`), and irreversible releases. An irreversible plan passes its point of no return
//! when the first database may restart, and then rejects an ordinary rollback.
//!
//! Exit code 3 means that the request was rejected, and 13 that the plan is paused or has not
//! started.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, run_cli, run_cli_ok};
use aegis_updates_testbed::support::prerequisites::require_program;
use aegis_updates_testbed::support::programs::assert_contains;
use tokio::process::Command;

use crate::approvals::Approver;
use crate::signed_releases::{summary, versions};

/// Runs a command line on n1, asserts its exit code, and returns all output joined into one line.
async fn run_expecting(cluster: &Cluster, code: i32, line: &str) -> String {
    let words: Vec<&str> = line
        .split(' ')
        .chain(["--yes", "--timeout", "90s"])
        .collect();
    let result = run_cli(cluster, "n1", &words).await;
    let output = String::from_utf8_lossy(&result.stderr) + String::from_utf8_lossy(&result.stdout);
    assert_eq!(result.status.code(), Some(code), "{line}: {output}");
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Publishes a release with this fault (`none` for a healthy one), and returns the `roll` arguments
/// that select it.
async fn publish_release(cluster: &Cluster, version: &str, fault: &str) -> String {
    let result = cluster
        .publish(&Recipe::faulty(version, fault), version)
        .await;
    let (release, url) = result.unwrap();
    format!(
        "{version} --url {url} --sha256 {} {}",
        release.sha256,
        FAST_ROLL_FLAGS.join(" ")
    )
}

/// Runs `examples/approver.py`, which approves only the tested release, and checks that a dry run
/// works in a scope with approvers.
#[tokio::test(flavor = "multi_thread")]
async fn external_program_approves_plans_for_its_scope() {
    require_program("python3");
    require_program("openssl");
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let path_to = |name: &str| cluster.hosts[0].directory.join(name).display().to_string();
    let ci = Approver::new(&cluster, "ci").await;
    let created = run_cli(
        &cluster,
        "n1",
        &["token", "create", "--role", "operator", "--id", "dora"],
    )
    .await;
    fs::write(path_to("dora"), created.stdout).unwrap();
    run_expecting(&cluster, 0, "scope set payments --nodes n2 --approvers ci").await;
    let untested = publish_release(&cluster, "1.0.1", "none").await;
    let tested = publish_release(&cluster, "1.1.0", "none").await;
    fs::write(path_to("tested"), &tested).unwrap();
    let _approver = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/approver.py"))
        .arg(format!("http://{}", cluster.hosts[2].ports.api.address()))
        .args([ci.token, ci.key, path_to("tested")])
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let by_dora = format!("--scope payments --token-file {}", path_to("dora"));
    // p-1 rolls the untested release and stays pending. p-2 rolls the tested one and is approved.
    run_expecting(&cluster, 13, &format!("roll {untested} {by_dora} --detach")).await;
    let dry_run = run_expecting(
        &cluster,
        0,
        &format!("plan preview {tested} {by_dora} --simulate --snapshot"),
    )
    .await;
    assert_contains(&dry_run, &["Completed"]);
    run_expecting(&cluster, 0, &format!("roll {tested} {by_dora}")).await;
    let journal = run_expecting(&cluster, 0, "journal list --family UpgradeExecution").await;
    assert!(
        journal.contains("ci approved plan p-2") && !journal.contains("approved plan p-1"),
        "{journal}"
    );
    // `--family` filters out events of other kinds.
    assert!(!journal.contains("token ci created"), "{journal}");
    let scope = run_expecting(&cluster, 0, "scope show payments").await;
    assert_contains(&scope, &["plan pending", "versions 1.1.0"]);
    let output = run_expecting(&cluster, 0, "scope partitions payments").await;
    assert!(
        output.contains("during p-2"),
        "must report on p-2, not on the pending plan: {output}"
    );
}

/// An irreversible roll pauses until every database backup succeeds, then fails past its point of
/// no return and is superseded by a fixed release.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn irreversible_roll_takes_backups_and_can_be_superseded() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let backups = |host: usize| cluster.hosts[host].database_dir().join("backups");
    // A file in place of n3's backup directory makes its database backup fail.
    fs::write(backups(2), "in the way").unwrap();
    let bad = publish_release(&cluster, "1.1.0", "never-healthy").await;
    // The preview must warn about a world-writable configuration file.
    let world_writable = fs::Permissions::from_mode(0o666);
    fs::set_permissions(cluster.hosts[1].config_path(), world_writable).unwrap();
    let output = run_expecting(&cluster, 0, &format!("plan preview {bad}")).await;
    assert_contains(&output, &["on n2:", "chmod go-w"]);
    fs::set_permissions(
        cluster.hosts[1].config_path(),
        fs::Permissions::from_mode(0o600),
    )
    .unwrap();
    // The failed backup pauses the roll before any database restarts.
    let starts = observer.observations().starts("n2", 0);
    let roll = format!("roll {bad} --irreversible --snapshot --verify-deadline 2s");
    let output = run_expecting(&cluster, 13, &roll).await;
    assert_contains(
        &output,
        &["CANNOT BE ROLLED BACK", "the database backup on n3 failed"],
    );
    assert_eq!(observer.observations().starts("n2", 0), starts);
    let output = run_expecting(&cluster, 0, "upgrade status").await;
    assert_eq!(
        output,
        "Upgrade: version 1.1.0 Ready devices: 3/3 Threshold: 3"
    );

    // Once the backups succeed, the bad release fails, and only `rollback --restore` is offered.
    fs::remove_file(backups(2)).unwrap();
    let output = run_expecting(&cluster, 13, "plan resume").await;
    assert!(
        output.contains("cannot roll back because the release is irreversible")
            && output.contains("rollback p-1 --restore")
            && output.matches("aegis-updates rollback").count()
                == output.matches("rollback p-1 --restore").count(),
        "{output}"
    );
    let snapshots = cluster.get("/snapshots").await;
    for (number, host) in cluster.hosts.iter().enumerate() {
        let backup = snapshots["snapshots"][0]["backups"][&host.name].as_str();
        assert!(
            backups(number).join(backup.unwrap()).is_dir(),
            "{snapshots}"
        );
    }
    let output = run_expecting(&cluster, 3, "rollback").await;
    assert_contains(&output, &["past its point of no return"]);

    // `--instead` with a wrong URL must not cancel the paused plan.
    let good = publish_release(&cluster, "1.1.1", "none").await;
    let mistyped = good.replace("/1.1.1", "/nope");
    let output = run_expecting(&cluster, 3, &format!("roll {mistyped} --instead")).await;
    assert_contains(&output, &["p-1 was not cancelled"]);
    // The roll of the fixed release is cancelled after two nodes, and then continued.
    run_expecting(
        &cluster,
        13,
        &format!("roll {good} --instead --irreversible --canary 2"),
    )
    .await;
    run_cli_ok(&cluster, "n1", &["--yes", "plan", "cancel"]).await;
    let output = run_expecting(&cluster, 0, "plan continue").await;
    assert!(
        output.contains("2 of 3 nodes already up to date") && !output.contains("To roll back"),
        "{output}"
    );
    assert_eq!(versions(&summary(&cluster).await), ["1.1.1"; 3]);
}
