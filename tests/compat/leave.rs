//! Tests that `node leave` recognizes every file that a release has stored.

use crate::cluster::NODES;
use crate::fixture::Scene;
use crate::table;

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn leave_deletes_the_data_directory_of_every_release() {
    for fixture in table::ALL {
        let (cluster, _) = fixture.unpack(Scene::InProgress).await;
        for node in NODES {
            let leave = format!("node leave --yes --config {node}/config.toml");
            let output = cluster.try_run(node, &leave).await;
            assert!(output.status.success(), "{output:?}");
            let data_dir = cluster.path(node).join("updater");
            assert!(!data_dir.exists(), "{output:?}");
        }
    }
}
