//! Tests the warning that a balancer moves clients away from their data (R20).

use std::process::Output;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use super::traffic::{Client, Model};
use super::{Haproxy, LoadBalancer as _, Millis, OLD, Timings, prebuilt_server, run_cli, stage};

const WARNING: &str = "moved clients' writes stay on the other node";

fn words(text: &[u8]) -> String {
    Vec::from_iter(String::from_utf8_lossy(text).split_whitespace()).join(" ")
}

fn warns(output: &Output) -> bool {
    [&output.stdout, &output.stderr]
        .iter()
        .any(|it| words(it).contains(WARNING))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn only_a_node_with_unreplicated_records_gets_the_warning() {
    let cluster = stage::cluster_of(stage::tools(Timings::DEMO), &prebuilt_server(OLD)).await;
    stage::observe(&cluster).await;
    let balancer = Haproxy::start(&cluster, Millis(200)).unwrap();
    wait_until(WAIT_TIMEOUT, "every node is in rotation", async || {
        balancer.in_rotation().len() == 3
    })
    .await;
    let node = Client::new(cluster.databases().into_values().nth(1).unwrap());
    node.sql("CREATE TABLE items (id INT, text TEXT)")
        .await
        .unwrap();
    node.write(Model::Sql, 1).await.unwrap();
    let run = async |command: &str| {
        let arguments = Vec::from_iter(command.split(' '));
        run_cli(&cluster, "n1", &arguments).await
    };
    // Without a terminal, the command ends at its confirmation.
    let drain = "node drain n2 --reason test";
    let unconfirmed = run(drain).await;
    assert!(
        words(&unconfirmed.stderr).contains("Drain n2"),
        "{unconfirmed:?}"
    );
    assert!(!warns(&unconfirmed), "{unconfirmed:?}");

    node.write(Model::Graph, 1).await.unwrap();
    wait_until(WAIT_TIMEOUT, "the drain warns", async || {
        warns(&run(drain).await)
    })
    .await;
    assert!(!warns(&run("node drain n3 --reason test").await));

    let restarted = run("--yes restart --nodes n2 --soak 0s").await;
    assert!(restarted.status.success(), "{restarted:?}");
    assert!(words(&restarted.stderr).contains(WARNING), "{restarted:?}");
    let report = words(&restarted.stdout);
    assert!(
        report.split_once("Done").unwrap().1.contains(WARNING),
        "{report}"
    );
    assert!(!warns(&run("status").await));
}
