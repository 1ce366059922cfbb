//! Tests two members that are restored from old backups and accept a write before the third returns.

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::wait_until;

use crate::restored_member::{copy_member_data, voter_count};

const ALL: [&str; 3] = ["n1", "n2", "n3"];
const RESTORED: [&str; 2] = ["n2", "n3"];

async fn kill_daemons(cluster: &mut Cluster, names: &[&str]) {
    for name in names {
        cluster.kill_daemon(name).await;
    }
}

async fn status(cluster: &Cluster, name: &str) -> String {
    String::from_utf8(run_cli(cluster, name, &["status"]).await.stdout).unwrap()
}

async fn wait_for_status(cluster: &Cluster, prefix: &str) {
    for name in ALL {
        wait_until(
            WAIT_TIMEOUT,
            &format!("{name} reports {prefix}"),
            async || status(cluster, name).await.starts_with(prefix),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn every_member_reports_the_fork_and_the_advice_leads_to_one_state() {
    let mut cluster = stage::cluster().await;
    wait_for_status(&cluster, "OK").await;
    let observer = stage::observe(&cluster).await;
    let instances = || ALL.map(|name| observer.instance(name));
    let before = instances();
    let root = cluster.directory().to_owned();
    let path = |name: &str, file: &str| root.join(name).join(file);

    kill_daemons(&mut cluster, &RESTORED).await;
    for name in RESTORED {
        copy_member_data(&path(name, "updater"), &path(name, "backup"));
        cluster.start_daemon(name).unwrap();
    }
    let kept = cluster.create_join_token("kept").await;
    // A linearizable read makes n1 apply that write.
    let read = ["token", "list", "--consistency", "linearizable"];
    wait_until(WAIT_TIMEOUT, "n1 has the write", async || {
        run_cli(&cluster, "n1", &read).await.status.success()
    })
    .await;
    cluster.stop_daemon("n1").await;
    kill_daemons(&mut cluster, &RESTORED).await;
    for name in RESTORED {
        copy_member_data(&path(name, "backup"), &path(name, "updater"));
        cluster.start_daemon(name).unwrap();
    }
    cluster.create_join_token("discarded").await;
    cluster.start_daemon("n1").unwrap();
    wait_for_status(&cluster, "ATTENTION  the members' histories have diverged").await;
    assert_eq!(cluster.unexpected_daemon_exit(), None);

    let advice = status(&cluster, "n1").await;
    let advised = |command: &'static str| -> Vec<&'static str> {
        assert!(
            advice.contains(&format!("aegis-updates {command}")),
            "{advice}"
        );
        command.split(' ').collect()
    };
    run_cli_ok(&cluster, "n2", &advised("journal list")).await;
    // Recovery must also work if the operator has not stopped the other daemons yet.
    kill_daemons(&mut cluster, &["n1"]).await;
    let config = path("n1", "config.toml");
    let mut recover = advised("cluster recover");
    recover.extend(["--yes", "--config", config.to_str().unwrap()]);
    run_cli_ok(&cluster, "n1", &recover).await;
    kill_daemons(&mut cluster, &RESTORED).await;
    cluster.start_daemon("n1").unwrap();
    cluster.create_join_token("recovered").await;
    for name in RESTORED {
        let mut remove = advised("cluster remove");
        remove.extend([name, "--yes"]);
        run_cli_ok(&cluster, "n1", &remove).await;
    }
    for name in RESTORED {
        let (file, config) = (path(name, "join-token"), path(name, "config.toml"));
        let token = run_cli(&cluster, "n1", &advised("cluster join-token")).await;
        std::fs::write(&file, token.stdout).unwrap();
        let mut join = advised("cluster join --join-token-file");
        join.extend([file.to_str().unwrap(), "--config", config.to_str().unwrap()]);
        run_cli_ok(&cluster, name, &join).await;
        cluster.start_daemon(name).unwrap();
    }
    wait_until(WAIT_TIMEOUT, "all members vote", async || {
        voter_count(&cluster).await == 3
    })
    .await;
    wait_for_status(&cluster, "OK").await;
    // Repeating a write with its idempotency key returns the original token, unless it was lost.
    assert_eq!(cluster.create_join_token("kept").await["id"], kept["id"]);
    assert_eq!(instances(), before, "no database may have been restarted");
}
