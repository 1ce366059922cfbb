//! The Valkey set-ups that `doctor`, `adopt` and the preview refuse or warn about.

use std::fs;
use std::process::Stdio;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::process::{Child, Command};

use super::lab::{Lab, ip, source_flags};
use super::valkey::{self, NEW, SERVER, call, wait_for_line};
use super::{installed, isolate};
use crate::rounds::harness::cli::CommandRun;

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn min_replicas_warns_and_sentinel_is_refused() {
    let Some(lab) = isolate("valkey_setups::min_replicas_warns_and_sentinel_is_refused").await
    else {
        return;
    };
    valkey::install(&lab, 0);
    valkey::start(&lab).await;
    let preview = format!(
        "plan preview {NEW} {}",
        source_flags(&lab.publish(SERVER, NEW))
    );
    call(0, "CONFIG SET min-replicas-to-write 1").await.unwrap();
    wait_for_line(0, "INFO", "min_slaves_good_slaves:2").await;
    assert!(!doctor(&lab).await.output.contains("database set-up"));
    call(0, "CONFIG SET min-replicas-to-write 2").await.unwrap();
    for run in [doctor(&lab).await, lab.run(&preview, "").await] {
        assert_eq!(run.exit_code, 0);
        assert!(run.output.contains("`min-replicas-to-write` is 2"));
    }

    let config = lab.path(0, "sentinel.conf");
    fs::write(
        &config,
        format!("sentinel monitor main {} {} 1\n", ip(0), valkey::port(0)),
    )
    .unwrap();
    let _sentinel = spawn(&[&config, "--sentinel"]);
    wait_for(WAIT_TIMEOUT, "the preview refuses Sentinel", async || {
        is_refused(&lab.run(&preview, "").await, "uses Sentinel").then_some(())
    })
    .await;
    assert!(is_refused(&doctor(&lab).await, "uses Sentinel"));
    assert!(is_refused(&adopt(&lab, "26379").await, "Sentinel mode"));
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn cluster_mode_is_refused() {
    let Some(lab) = isolate("valkey_setups::cluster_mode_is_refused").await else {
        return;
    };
    valkey::install(&lab, 0);
    valkey::configure(&lab, 0, "cluster-enabled yes\nset-proc-title yes");
    let _server = spawn(&[&lab.path(0, "valkey.conf")]);
    wait_for_line(0, "PING", "PONG").await;
    assert!(is_refused(&doctor(&lab).await, "uses cluster mode"));
    assert!(is_refused(
        &adopt(&lab, &valkey::port(0)).await,
        "cluster mode"
    ));
}

fn spawn(arguments: &[&str]) -> Child {
    let mut command = Command::new(installed::bin(SERVER, NEW).join(SERVER));
    command.args(arguments).stdout(Stdio::null());
    command.kill_on_drop(true).spawn().unwrap()
}

async fn doctor(lab: &Lab) -> CommandRun {
    let config = lab.path(0, "config.toml");
    lab.run(&format!("doctor --config {config}"), "").await
}

async fn adopt(lab: &Lab, port: &str) -> CommandRun {
    let config = lab.path(0, "adopted.toml");
    lab.run(&format!("adopt --port {port} --config {config}"), "")
        .await
}

fn is_refused(run: &CommandRun, reason: &str) -> bool {
    run.exit_code != 0 && run.output.contains(reason)
}
