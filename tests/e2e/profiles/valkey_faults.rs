//! A slow replica, a failed handover and a crashed primary, on real Valkey. n1 is the primary.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::isolate;
use super::lab::{Lab, NODES, ip, source_flags};
use super::valkey::{self, NEW, SERVER, call, wait_for_line};
use crate::rounds::harness::cli::Status;
use crate::rounds::harness::hosts::run_tool;

const KEYS: usize = 200;
const HELD: &str = "the start is held";

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn replica_may_load_for_longer_than_the_health_grace() {
    let Some(lab) =
        isolate("valkey_faults::replica_may_load_for_longer_than_the_health_grace").await
    else {
        return;
    };
    // With an AOF, a restarted replica copies all data from its primary.
    start(
        &lab,
        "appendonly yes\nrdbcompression no\nloading-process-events-interval-bytes 1024",
    )
    .await;
    fill().await;
    // The replica loads for 10 seconds, after it has been healthy for long enough to be verified.
    call(1, "CONFIG SET key-load-delay 50000").await.unwrap();
    call(0, "CONFIG SET repl-diskless-sync-delay 5")
        .await
        .unwrap();
    let source = source_flags(&lab.publish(SERVER, NEW));
    lab.assert_succeeds(&format!("roll {NEW} {source} --nodes n2"))
        .await;
    wait_for_line(1, "INFO", &format!("valkey_version:{NEW}")).await;
    wait_for_keys().await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn primary_that_refuses_the_probes_is_not_stopped() {
    let Some(lab) = isolate("valkey_faults::primary_that_refuses_the_probes_is_not_stopped").await
    else {
        return;
    };
    start(&lab, "save \"\"").await;
    fill().await;
    let pid = primary_pid().await;
    // This client and the two replicas use up the connections.
    let mut client = TcpStream::connect(format!("{}:{}", ip(0), valkey::port(0)))
        .await
        .unwrap();
    // A plan does not start with an unhealthy primary, so the fault follows the first replica.
    let refuse_probes = async {
        wait_for_line(1, "INFO", &format!("valkey_version:{NEW}")).await;
        wait_for_line(1, "INFO", "master_link_status:up").await;
        client
            .write_all(b"CONFIG SET maxclients 3\r\n")
            .await
            .unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'+');
    };
    let line = format!("roll {NEW} {}", source_flags(&lab.publish(SERVER, NEW)));
    let (roll, ()) = tokio::join!(lab.run(&line, ""), refuse_probes);
    assert_ne!(roll.exit_code, 0);
    client
        .write_all(b"CONFIG SET maxclients 100\r\n")
        .await
        .unwrap();
    wait_for_keys().await;
    assert_eq!(primary_pid().await, pid);
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn failover_that_hangs_is_aborted() {
    let Some(lab) = isolate("valkey_faults::failover_that_hangs_is_aborted").await else {
        return;
    };
    start(&lab, "").await;
    // The primary cannot log in to its successor.
    call(0, "CONFIG SET primaryuser unknown primaryauth wrong")
        .await
        .unwrap();
    let restart = lab.run("restart --nodes n1", "").await;
    assert_ne!(restart.exit_code, 0);
    assert!(!restart.is_rejected(), "the plan must reach the handover");
    wait_for_line(0, "INFO", "master_failover_state:no-failover").await;
    fill().await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn crashed_primary_is_held_until_the_advice_is_followed() {
    let Some(lab) =
        isolate("valkey_faults::crashed_primary_is_held_until_the_advice_is_followed").await
    else {
        return;
    };
    start(&lab, "").await;
    // Empty replicas have nothing to lose.
    run_tool("kill", &["-KILL", &primary_pid().await]);
    wait_for_line(0, "INFO", "connected_slaves:2").await;
    lab.wait_until_ok().await;
    fill().await;
    // A replica is always restarted.
    call(1, "SHUTDOWN NOSAVE").await;
    wait_for_keys().await;

    run_tool("kill", &["-KILL", &primary_pid().await]);
    lab.wait_for_status(|it| it.describe().contains(HELD)).await;
    let status = Status::read(&lab.hosts).await.describe();
    assert_eq!(call(0, "PING").await, None);

    let (_, advice) = status.split_once("To keep the data").unwrap();
    let (advice, _) = advice.split_once("Then send writes").unwrap();
    for step in advice.split('`').skip(1).step_by(2) {
        if step.starts_with("replicaof") {
            valkey::configure(&lab, 0, step);
        } else {
            run_tool("sh", &["-c", step]);
        }
    }
    wait_for_line(0, "INFO", "master_link_status:up").await;
    wait_for_keys().await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn plan_does_not_start_a_crashed_primary_under_an_external_manager() {
    let Some(lab) =
        isolate("valkey_faults::plan_does_not_start_a_crashed_primary_under_an_external_manager")
            .await
    else {
        return;
    };
    valkey::install(&lab, 0);
    valkey::configure(
        &lab,
        0,
        &format!("daemonize yes\npidfile {}", lab.path(0, "pid")),
    );
    let (server, config) = (lab.path(0, SERVER), lab.path(0, "valkey.conf"));
    run_tool(&server, &[&config]);
    let ping = format!("valkey-cli -e -h {} -p {} PING", ip(0), valkey::port(0));
    lab.set(0, "database.manager", "command");
    lab.set(0, "database.user", "root");
    lab.set(0, "database.arguments", Vec::<String>::new());
    lab.set(0, "database.commands.start", vec![server, config]);
    lab.set(
        0,
        "database.commands.status",
        Vec::from_iter(ping.split(' ')),
    );
    wait_for_line(0, "PING", "PONG").await;
    valkey::start(&lab).await;
    fill().await;

    run_tool("kill", &["-KILL", &primary_pid().await]);
    lab.wait_for_status(|it| it.describe().contains(HELD)).await;
    let source = source_flags(&lab.publish(SERVER, NEW));
    let roll = lab
        .run(&format!("roll {NEW} {source} --nodes n1"), "")
        .await;
    assert!(!roll.is_rejected(), "the plan must reach the start");
    assert_eq!(call(0, "PING").await, None);
    assert_eq!(call(1, "DBSIZE").await, Some(KEYS.to_string()));
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn failed_restart_does_not_reopen_a_rollback() {
    let Some(lab) = isolate("valkey_faults::failed_restart_does_not_reopen_a_rollback").await
    else {
        return;
    };
    start(&lab, "").await;
    lab.roll(SERVER, NEW).await;
    lab.assert_succeeds("rollback").await;
    wait_for_line(0, "ROLE", "master").await;
    lab.wait_until_ok().await;
    fill().await;
    run_tool("kill", &["-KILL", &primary_pid().await]);
    lab.wait_for_status(|it| it.describe().contains(HELD)).await;
    let output = lab.run("restart --nodes n1", "").await.output;
    assert!(output.contains("was rolled back by"), "{output}");
    assert!(!output.contains("rollback p-1"), "{output}");
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn refused_stop_is_repeated_by_the_next_plan() {
    let Some(lab) = isolate("valkey_faults::refused_stop_is_repeated_by_the_next_plan").await
    else {
        return;
    };
    start(&lab, "").await;
    fill().await;
    // Valkey keeps running if it cannot replace its snapshot.
    call(1, "SAVE").await.unwrap();
    let snapshot = lab.path(1, "data/dump.rdb");
    std::fs::remove_file(&snapshot).unwrap();
    std::fs::create_dir(&snapshot).unwrap();
    let source = source_flags(&lab.publish(SERVER, NEW));
    let roll = format!("roll {NEW} {source} --nodes n2");
    assert_ne!(lab.run(&roll, "--stop-timeout 2s").await.exit_code, 0);
    std::fs::remove_dir(&snapshot).unwrap();
    call(1, "SAVE").await.unwrap();
    lab.assert_succeeds(&roll).await;
    wait_for_line(1, "INFO", &format!("valkey_version:{NEW}")).await;
}

async fn start(lab: &Lab, settings: &str) {
    valkey::install(lab, 0);
    for node in NODES {
        valkey::configure(lab, node, settings);
    }
    valkey::start(lab).await;
}

async fn fill() {
    let pairs = Vec::from_iter((0..KEYS).map(|key| format!("key-{key} {key:x>400}")));
    call(0, &format!("MSET {}", pairs.join(" "))).await.unwrap();
    wait_for_keys().await;
}

async fn wait_for_keys() {
    for node in NODES {
        wait_for_line(node, "DBSIZE", &KEYS.to_string()).await;
    }
}

async fn primary_pid() -> String {
    let info = call(0, "INFO server").await.unwrap();
    let pid = info.lines().find_map(|it| it.strip_prefix("process_id:"));
    pid.unwrap().to_owned()
}
