//! Tests the consent for a balancer that moves clients away from their data (R20).

use std::process::Output;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::load_balancer::LoadBalancer as _;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use super::traffic::{Client, Model};
use super::{OLD, Timings, prebuilt_server, run_cli, stage};

const WARNING: &str = "moved clients' writes stay on the other node";
const CONSENT: &str = "--accept-loss moved-writes";

fn words(text: &[u8]) -> String {
    Vec::from_iter(String::from_utf8_lossy(text).split_whitespace()).join(" ")
}

fn prints(output: &Output, text: &str) -> bool {
    [&output.stdout, &output.stderr]
        .iter()
        .any(|it| words(it).contains(text))
}

fn warns(output: &Output) -> bool {
    prints(output, WARNING)
}

fn needs_consent(output: &Output) -> bool {
    prints(output, CONSENT)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn only_a_node_with_unreplicated_records_needs_consent() {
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
    wait_until(WAIT_TIMEOUT, "the drain is refused", async || {
        needs_consent(&run(drain).await)
    })
    .await;
    let other = run("node drain n3 --reason test").await;
    assert!(!warns(&other) && !needs_consent(&other), "{other:?}");

    let restart = "--yes restart --nodes n2 --soak 0s";
    let refused = run(restart).await;
    assert!(
        !refused.status.success() && needs_consent(&refused),
        "{refused:?}"
    );
    let restarted = run(&format!("{restart} {CONSENT}")).await;
    assert!(restarted.status.success(), "{restarted:?}");
    assert!(words(&restarted.stderr).contains(WARNING), "{restarted:?}");
    let report = words(&restarted.stdout);
    assert!(
        report.split_once("Done").unwrap().1.contains(WARNING),
        "{report}"
    );
    assert!(!warns(&run("status").await));
}
