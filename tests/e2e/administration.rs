//! Tests cluster administration: concurrent rolls (rolling updates) in two scopes, restoring a
//! cluster-state backup into a new cluster, and replacing an administrator.
//!
//! The CLI exits with 2 for malformed input, 3 for a rejected request and 4 for missing
//! authorization.

use std::fs;
use std::path::Path;
use std::process::Output;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok, run_plan_ok};
use aegis_updates_testbed::support::prerequisites::require_program;
use aegis_updates_testbed::support::programs::assert_prints;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;
use tokio::process::Command;

use crate::approvals::Approver;
use crate::roll_tracker::assert_all_run;

/// Each scope rolls its own release, and at most one node of the whole cluster is out of service at
/// a time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn two_scopes_roll_at_once_and_share_the_budget() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    wait_until(WAIT_TIMEOUT, "the cluster is healthy", async || {
        let summary = cluster.api.get("/summary", WAIT_TIMEOUT).await;
        summary.is_ok_and(|summary| summary["verdict"] == "ok")
    })
    .await;
    // Start one roll in each scope.
    for (version, scope, nodes) in [("1.1.0", "payments", "n1"), ("1.2.0", "search", "n2,n3")] {
        let (release, url) = cluster.publish_healthy(version, version).await;
        run_cli_ok(&cluster, "n1", &["scope", "set", scope, "--nodes", nodes]).await;
        let roll = release.roll_arguments(&url, &["--detach", "--scope", scope]);
        run_plan_ok(&cluster, "n2", &roll).await;
    }
    let cluster_status = cluster.get("/cluster").await;
    assert_eq!(cluster_status["live_plans"], json!(["p-1", "p-2"]));
    // A third roll overlaps an active plan, so it is rejected.
    let third = ["--yes", "roll", "1.2.0", "--nodes", "n1", "--detach"];
    let refused = run_cli(&cluster, "n3", &third).await;
    assert_prints(&refused.stderr, &["plan p-1 is still active"]);
    wait_until(2 * WAIT_TIMEOUT, "both plans have ended", async || {
        let response = cluster.api.get("/cluster", WAIT_TIMEOUT).await;
        response.is_ok_and(|response| response["live_plans"] == json!([]))
    })
    .await;
    let journal = Journal::read(&cluster.api).await.unwrap();
    // Count the nodes that are out of service at once, from the journal. A node counts from its
    // first `Granted` until `SlotFreed`.
    let (mut slots_held, mut max_slots_held, mut completed_plans) = (0, 0, 0);
    for record in &journal.records {
        match &record.fact {
            Fact::Granted { first: true, .. } => slots_held += 1,
            Fact::SlotFreed { .. } => slots_held -= 1,
            Fact::PlanStatus { to, .. } if to == "Completed" => completed_plans += 1,
            _ => {}
        }
        max_slots_held = max_slots_held.max(slots_held);
    }
    assert_eq!((completed_plans, max_slots_held, slots_held), (2, 1, 0));
    drop(observer);
}

/// Runs a shell command line in `directory`, with the CLI connected to n2.
async fn shell(cluster: &Cluster, directory: &Path, line: &str) -> Output {
    let bin_dir = cluster.tools.updater.parent().unwrap().display();
    let socket = cluster.hosts[1].directory.join("control.sock");
    let mut bash = Command::new("bash");
    bash.args(["-eo", "pipefail", "-c", line])
        .env(
            "PATH",
            format!("{bin_dir}:{}", std::env::var("PATH").unwrap()),
        )
        .env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
    bash.current_dir(directory).output().await.unwrap()
}

/// Returns the line of the backup guide that starts with this text.
fn documented_command(prefix: &str) -> &'static str {
    let mut lines = include_str!("../../docs/guides/backups.md").lines();
    lines.find(|line| line.starts_with(prefix)).unwrap()
}

/// Backs up a cluster and restores it into a new one with the guide's own commands, which encrypt with
/// `age`.
async fn restore_through_age(old_cluster: &Cluster, new_cluster: &Cluster) {
    let directory = &old_cluster.hosts[0].directory;
    let run_ok = async |cluster, line: &str| {
        let output = shell(cluster, directory, line).await;
        assert!(output.status.success(), "{line}: {output:?}");
    };
    run_ok(
        old_cluster,
        "age-keygen -o key.txt; age-keygen -o other.txt",
    )
    .await;
    let save = documented_command("aegis-updates cluster backup | age");
    run_ok(
        old_cluster,
        &save.replace("age1YOURPUBLICKEY", "$(age-keygen -y key.txt)"),
    )
    .await;
    let archive = fs::read(directory.join("new.age")).unwrap();
    let text = String::from_utf8_lossy(&archive);
    assert!(text.starts_with("age-encryption.org/") && !text.contains("search"));
    fs::write(directory.join("cut.age"), &archive[..archive.len() - 1]).unwrap();
    // The restore must reject a wrong key and a truncated archive.
    let restore = documented_command("age -d").replace("2026-12-22", "new");
    for (good, bad) in [("key.txt", "other.txt"), ("new.age", "cut.age")] {
        let refused = shell(new_cluster, directory, &restore.replace(good, bad)).await;
        assert_eq!(refused.status.code(), Some(2), "{bad}: {refused:?}");
    }
    run_ok(new_cluster, &restore).await;
}

/// Tokens and scopes survive the loss of all hosts through a cluster-state backup.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn backup_restores_state_into_a_new_cluster() {
    assert_backup_restores(async |old_cluster, new_cluster| {
        let file = old_cluster.hosts[0].directory.join("whole");
        let restore = ["--yes", "cluster", "restore", file.to_str().unwrap()];
        run_cli_ok(new_cluster, "n3", &restore).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs age: cargo xtask test --real"]
async fn encrypted_backup_restores_state_into_a_new_cluster() {
    require_program("age");
    assert_backup_restores(restore_through_age).await;
}

/// Checks the state that `transfer` restores from an old cluster into a new one. A plain backup is
/// in the file `whole` on the old cluster's first host.
async fn assert_backup_restores(transfer: impl AsyncFnOnce(&Cluster, &Cluster)) {
    // Create a token and a scope. Save a backup of them, and a copy with one character altered.
    let old_cluster = stage::cluster().await;
    let (release, url) = old_cluster.publish_healthy("1.1.0", "server").await;
    let path_to = |name: &str| {
        old_cluster.hosts[0]
            .directory
            .join(name)
            .display()
            .to_string()
    };
    let create_token = ["token", "create", "--role", "operator", "--id", "dora"];
    fs::write(
        path_to("dora"),
        run_cli(&old_cluster, "n1", &create_token).await.stdout,
    )
    .unwrap();
    run_cli_ok(
        &old_cluster,
        "n1",
        &["scope", "set", "search", "--nodes", "n2"],
    )
    .await;
    let backup = run_cli(&old_cluster, "n2", &["cluster", "backup"]).await;
    assert!(backup.status.success(), "{backup:?}");
    let advice = String::from_utf8_lossy(&backup.stderr);
    assert!(!advice.contains("journal verify"), "{advice}");
    let text = String::from_utf8(backup.stdout).unwrap();
    fs::write(path_to("whole"), &text).unwrap();
    fs::write(
        path_to("changed"),
        text.replacen("\"value\":\"g", "\"value\":\"h", 1),
    )
    .unwrap();

    // A new cluster rejects the altered backup and accepts the intact one.
    let new_cluster = stage::cluster().await;
    let observer = stage::observe(&new_cluster).await;
    let restore = async |name: &str| {
        let file = path_to(name);
        run_cli(&new_cluster, "n3", &["--yes", "cluster", "restore", &file]).await
    };
    let refused = restore("changed").await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    transfer(&old_cluster, &new_cluster).await;
    // The restored token can roll the restored scope, and then the other nodes.
    let dora = path_to("dora");
    for nodes in [["--scope", "search"], ["--nodes", "n1,n3"]] {
        let roll = release.arguments(&["--yes", "--token-file", &dora, "roll"], &url, &nodes);
        run_plan_ok(&new_cluster, "n1", &roll).await;
    }
    assert_all_run(&new_cluster, &observer, &release).await;
    // A second restore is rejected, because the new cluster now has its own history.
    let second_restore = restore("whole").await;
    assert_eq!(second_restore.status.code(), Some(3), "{second_restore:?}");
}

/// Two approvers sign an administrator's replacement, which needs no consent from that
/// administrator and locks them out.
#[tokio::test(flavor = "multi_thread")]
async fn approvers_replace_an_administrator() {
    let cluster = stage::cluster().await;
    let path_to = |name: &str| cluster.hosts[0].directory.join(name).display().to_string();
    // Anna and Ben are approvers. Mallory and Dora are administrators.
    for person in ["anna", "ben"] {
        Approver::new(&cluster, person).await;
    }
    for person in ["mallory", "dora"] {
        let create = ["token", "create", "--role", "admin", "--id", person];
        let created = run_cli(&cluster, "n1", &create).await;
        fs::write(path_to(person), created.stdout).unwrap();
    }
    let as_mallory = ["--yes", "--token-file", &path_to("mallory")].map(str::to_owned);
    let as_mallory: Vec<&str> = as_mallory.iter().map(String::as_str).collect();
    let list_tokens = [&as_mallory[..], &["token", "list"]].concat();
    run_cli_ok(&cluster, "n2", &list_tokens).await;
    // Both approvers sign the replacement of Mallory by Dora. One signature is not enough.
    let mut signatures = Vec::new();
    for person in ["anna", "ben"] {
        let sign = [
            "--yes",
            "admin",
            "sign",
            "mallory",
            "--with",
            "dora",
            "--key",
            &path_to(person),
        ];
        let signed = run_cli(&cluster, "n2", &sign).await;
        signatures.push(String::from_utf8(signed.stdout).unwrap().trim().to_owned());
    }
    let replace = [
        "admin",
        "replace",
        "mallory",
        "--with",
        "dora",
        "--signature",
    ];
    let [one, other] = &signatures[..] else {
        panic!("expected two signatures");
    };
    let one_signature = run_cli(&cluster, "n3", &[&replace[..], &[one]].concat()).await;
    assert_eq!(one_signature.status.code(), Some(4), "{one_signature:?}");
    let both = [&replace[..], &[one, "--signature", other]].concat();
    run_cli_ok(&cluster, "n3", &both).await;
    // Mallory's token can no longer read or write.
    let refused = run_cli(&cluster, "n2", &list_tokens).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    let revoke_dora = [&as_mallory[..], &["token", "revoke", "dora"]].concat();
    let refused = run_cli(&cluster, "n1", &revoke_dora).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
}
