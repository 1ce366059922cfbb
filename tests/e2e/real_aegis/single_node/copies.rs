//! Tests that the copies of one real Aegis node stay out of its operator's way (R15).

use std::fs;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use crate::data_loss::assert_output;
use crate::real_aegis::node::Node;
use crate::real_aegis::traffic::Model;
use crate::real_aegis::{CONVERTED, NEW, OLD, prebuilt_server, seed};
use crate::rounds::data::releases::with_hook;

async fn start_node() -> (Node, Vec<u8>) {
    let node = Node::start(&prebuilt_server(OLD)).await;
    seed(std::slice::from_ref(&node.client), &[Model::Documents]).await;
    (node, fs::read(prebuilt_server(NEW).path).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn operators_files_survive_a_conversion_and_a_restore_names_them() {
    let (mut node, release) = start_node().await;
    let summary = [".aegis-updates-copies*", "expire 7 days after the plan"];
    assert_output(&node.roll("good", &release, "").await, 0, &summary);
    // Earlier releases kept the store here.
    let inside = node.path("data/.aegis-updates-copies");
    assert!(!inside.exists());
    fs::rename(&store_paths(&node.path("data")).unwrap()[0], &inside).unwrap();
    node.start_daemon("").await;
    wait_until(WAIT_TIMEOUT, "the store moves", async || !inside.exists()).await;

    let saved = node.path("data/documents/saved/orders.json");
    fs::create_dir(saved.parent().unwrap()).unwrap();
    fs::write(&saved, "[]").unwrap();
    let restore = "--restore-copy c-1 --nodes n1 --accept-loss documents";
    assert_output(
        &node.restart(restore).await,
        0,
        &["removed what its copy lacks: documents/saved"],
    );

    fs::create_dir(saved.parent().unwrap()).unwrap();
    fs::write(&saved, "[]").unwrap();
    assert_output(&node.run_plan("rollback p-1").await, 0, &[CONVERTED]);
    assert!(saved.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn node_serves_if_its_store_changes_owner_during_the_restart() {
    let (node, release) = start_node().await;
    let stores = node.path(".aegis-updates-copies*");
    let hook = format!(
        "for it in {}; do [ ! -d $it/c-1 ] || /bin/chown -R 65534 $it; done",
        stores.display()
    );
    let rolled = node.roll("good", &with_hook(&release, &hook), "").await;
    assert_output(&rolled, 0, &["copy c-1 was deleted, or set aside"]);
    let store = store_paths(&node.path("data")).unwrap().remove(0);
    assert_output(&node.run_plan("rollback").await, 0, &[CONVERTED]);
    assert_eq!(node.client.read(Model::Documents).await, (0..20).collect());
    assert!(store.join("c-1").exists());
}
