//! Tests that `--timeout` ends the commands that would otherwise keep waiting.

use std::process::Stdio;

use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli, run_cli_ok, run_plan_ok};
use aegis_updates_testbed::support::wait::wait_until;
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time::timeout;

use crate::data_loss::assert_output;

const UNAVAILABLE: i32 = 5;
const STILL_RUNNING: i32 = 6;

#[tokio::test(flavor = "multi_thread")]
async fn waiting_commands_end_on_a_frozen_member() {
    let cluster = stage::cluster().await;
    let drain = ["--reason", "test", "--yes", "node", "drain", "n2"];
    run_plan_ok(&cluster, "n1", &drain).await;
    let backup = run_cli(&cluster, "n1", &["cluster", "backup", "--timeout=3s"]).await;
    assert_output(&backup, STILL_RUNNING, &["snapshot abort"]);

    // The member freezes after this command has printed a record.
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut follow = stage::command(&cluster, "n1");
    follow.args(["journal", "follow", "--timeout=3s"]);
    follow.stdout(output.reopen().unwrap());
    let follow = follow.stderr(Stdio::piped()).kill_on_drop(true).spawn();
    wait_until(WAIT_TIMEOUT, "a record is printed", async || {
        run_cli_ok(&cluster, "n1", &["cluster", "join-token"]).await;
        output.as_file().metadata().unwrap().len() > 0
    })
    .await;
    let daemon = cluster.host("n1").unwrap().daemon_pid().unwrap();
    stage::signal(daemon, Signal::STOP);
    let follow = timeout(WAIT_TIMEOUT, follow.unwrap().wait_with_output()).await;
    assert_output(&follow.expect("follow hangs").unwrap(), UNAVAILABLE, &[]);

    let check = async |command: &str| {
        let words = Vec::from_iter(command.split(' ').chain(["--timeout=2s"]));
        let output = timeout(WAIT_TIMEOUT, run_cli(&cluster, "n1", &words)).await;
        assert!(!output.expect(command).status.success(), "{command}");
    };
    let commands = [
        "cache follow",
        "cluster backup",
        "cluster can-stop n3 --wait",
        "journal export",
        "node logs n2",
        "node undrain n2",
        "status",
        "watch p-1",
    ];
    join_all(commands.map(check)).await;
}
