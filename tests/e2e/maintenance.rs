//! Tests operations that involve no new release: draining a node for host maintenance, and
//! restarting the databases with new settings.
//!
//! The CLI exits with 3 if `cluster can-stop` finds that a node cannot be stopped safely, and with
//! 11 if a plan was rolled back.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::processes_under;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{
    WAIT_TIMEOUT, kill, run_cli, run_cli_ok, run_plan, run_plan_ok,
};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use crate::data_loss::assert_output;
use crate::roll_tracker::NAMES;

/// Returns the PID of a host's database, and its command line and environment as one string.
pub fn database_process(cluster: &Cluster, node: &str) -> Option<(u32, String)> {
    let host = cluster.host(node).unwrap();
    let describe_if_database = |pid: u32| {
        let read = |file| fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let words = [read("cmdline"), read("environ")].concat();
        let words = String::from_utf8_lossy(&words).replace('\0', " ");
        words.contains("--node-id").then_some((pid, words))
    };
    let mut running = processes_under(&host.directory).into_iter();
    running.find_map(describe_if_database)
}

async fn is_ready(cluster: &Cluster, node: &str) -> bool {
    let probes = cluster.host(node).unwrap().ports.probes.address();
    let response = request("GET", &probes.to_string(), "/ready", None).await;
    response.is_ok_and(|response| response.status == 200)
}

/// Drains n2 and reboots it, then checks `status`, `cluster can-stop`, `node undrain` and `node
/// logs`.
#[tokio::test(flavor = "multi_thread")]
async fn drained_node_stays_out_of_rotation_across_reboot() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let drain = ["--reason", "a new kernel", "--yes", "node", "drain", "n2"];
    run_plan_ok(&cluster, "n1", &drain).await;
    assert!(!is_ready(&cluster, "n2").await);

    // Simulate a reboot: kill the daemon and the database, then restart the daemon.
    reboot_n2(&mut cluster).await;
    stage::wait_all_healthy(&cluster, &observer).await;
    assert!(!is_ready(&cluster, "n2").await);
    let status = run_cli(&cluster, "n3", &["status"]).await;
    let screen = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(
        screen.starts_with("MAINTENANCE  n2: a new kernel"),
        "{screen}"
    );

    // The drained node can be stopped. A second node cannot, until n2 is back in rotation.
    run_cli_ok(&cluster, "n1", &["cluster", "can-stop", "n2"]).await;
    let can_stop_process = spawn_blocked_can_stop(&cluster, "n3").await;
    let second_drain = [
        "--yes",
        "node",
        "drain",
        "n3",
        "--reason",
        "x",
        "--wait",
        "--timeout",
        "2s",
    ];
    let second_drain = timeout(WAIT_TIMEOUT, run_cli(&cluster, "n1", &second_drain)).await;
    assert_output(
        &second_drain.expect("--timeout ends the wait"),
        3,
        &["n3 was not drained within 2"],
    );
    run_cli_ok(&cluster, "n1", &["node", "undrain", "n2"]).await;
    assert!(is_ready(&cluster, "n2").await);
    assert_can_stop_succeeds(can_stop_process).await;

    // `node logs` reads another host's log, and replaces control characters.
    let log = cluster.path("n2", "database.log");
    let mut log = fs::File::options().append(true).open(log).unwrap();
    writeln!(log, "only n2 wrote \x1b[2J this").unwrap();
    let logs = run_cli(&cluster, "n1", &["node", "logs", "n2"]).await;
    let lines = String::from_utf8_lossy(&logs.stdout);
    assert!(lines.contains("only n2 wrote  this"), "{logs:?}");

    // `can-stop` also blocks while n2's daemon is stopped, as during a package upgrade. It may be
    // the leader.
    cluster.stop_daemon("n2").await;
    let can_stop_process = spawn_blocked_can_stop(&cluster, "n3").await;
    cluster.start_daemon("n2").unwrap();
    assert_can_stop_succeeds(can_stop_process).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undrain_reports_success_only_for_a_node_in_rotation() {
    let cluster = stage::cluster().await;
    let (pid, _) = database_process(&cluster, "n2").unwrap();
    let drain_and_freeze = async || {
        let drain = ["--reason", "test", "--yes", "node", "drain", "n2", "--wait"];
        run_plan_ok(&cluster, "n1", &drain).await;
        stage::signal(pid, Signal::STOP);
        wait_until(WAIT_TIMEOUT, "n2 is unhealthy", async || {
            cluster.get("/nodes/n2").await["node"]["healthy"] == false
        })
        .await;
    };

    // The database recovers some time after the drain has ended.
    drain_and_freeze().await;
    let thaw = async {
        wait_until(WAIT_TIMEOUT, "the drain has ended", async || {
            cluster.get("/plans/p-1").await["plan"]["status"] == "Completed"
        })
        .await;
        sleep(Duration::from_secs(7)).await;
        stage::signal(pid, Signal::CONT);
    };
    let (undrain, ()) = tokio::join!(run_cli(&cluster, "n1", &["node", "undrain", "n2"]), thaw);
    assert_output(&undrain, 0, &["n2 back in service"]);
    assert!(is_ready(&cluster, "n2").await);

    drain_and_freeze().await;
    let undrain = ["node", "undrain", "n2", "--timeout", "5s"];
    let undrain = run_cli(&cluster, "n1", &undrain).await;
    assert_output(&undrain, 0, &["n2 is not back in service"]);
    let watch = ["watch", "p-2", "--output", "json", "--timeout", "3s"];
    let watch = run_cli(&cluster, "n1", &watch).await;
    assert_output(&watch, 0, &["n2 is not back in service"]);
}

/// Waits until `can-stop` fails for the node, then starts `can-stop --wait` and returns it once it
/// has reported that it is waiting.
async fn spawn_blocked_can_stop(cluster: &Cluster, node: &str) -> Child {
    let can_stop = ["cluster", "can-stop", node];
    wait_until(
        WAIT_TIMEOUT,
        "can-stop reports that stopping is unsafe",
        async || run_cli(cluster, "n1", &can_stop).await.status.code() == Some(3),
    )
    .await;
    let mut command = stage::command(cluster, "n1");
    command.args(can_stop).arg("--wait").stderr(Stdio::piped());
    let mut can_stop_process = command.kill_on_drop(true).spawn().unwrap();
    let mut stderr_lines = BufReader::new(can_stop_process.stderr.as_mut().unwrap()).lines();
    let first = timeout(WAIT_TIMEOUT, stderr_lines.next_line())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(first, Some(format!("{node} cannot be stopped safely now")));
    can_stop_process
}

/// Asserts that the waiting `can-stop --wait` process exits successfully.
async fn assert_can_stop_succeeds(can_stop_process: Child) {
    let output = timeout(WAIT_TIMEOUT, can_stop_process.wait_with_output()).await;
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Rewrites every host's configuration file with `edit_config`, and runs `restart`.
async fn restart(cluster: &Cluster, edit_config: impl Fn(&str) -> String) -> std::process::Output {
    for host in &cluster.hosts {
        let path = host.config_path();
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, edit_config(&text)).unwrap();
    }
    run_plan(cluster, "n1", &["--yes", "restart"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn restart_applies_new_settings_and_reverts_bad_ones() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    restart_with_new_settings(&cluster).await;

    // The database cannot start with this flag, so the previous settings are restored.
    let add_unknown_flag =
        |text: &str| text.replacen("\"--host\"", "\"--no-such-thing\", \"--host\"", 1);
    let failed_restart = restart(&cluster, add_unknown_flag).await;
    assert_eq!(failed_restart.status.code(), Some(11), "{failed_restart:?}");
    stage::wait_all_healthy(&cluster, &observer).await;
    for host in ["n1", "n2", "n3"] {
        let (_, invocation) = database_process(&cluster, host).unwrap();
        assert!(invocation.contains("SETTING=new"), "{invocation}");
        assert!(!invocation.contains("--no-such-thing"), "{invocation}");
    }
}

/// Adds a variable to each database's environment, and checks that a restart applies it.
pub async fn restart_with_new_settings(cluster: &Cluster) {
    let section_header = "[database.environment]\n";
    let add_setting = |text: &str| {
        text.replace(
            section_header,
            &format!("{section_header}SETTING = \"new\"\n"),
        )
    };
    let result = restart(cluster, add_setting).await;
    assert!(result.status.success(), "{result:?}");
    for name in NAMES {
        let (_, started_with) = database_process(cluster, name).unwrap();
        assert!(started_with.contains("SETTING=new"), "{started_with}");
    }
}

/// Kills n2's daemon and database, and waits until a new daemon has started the database.
pub async fn reboot_n2(cluster: &mut Cluster) {
    let (before, _) = database_process(cluster, "n2").unwrap();
    cluster.kill_daemon("n2").await;
    kill(before);
    cluster.start_daemon("n2").unwrap();
    wait_for(WAIT_TIMEOUT, "n2's database has restarted", async || {
        let (pid, _) = database_process(cluster, "n2")?;
        (pid != before).then_some(())
    })
    .await;
}
