//! Tests that `node leave` recognizes every file that a release has stored.

use crate::cluster::NODES;
use crate::fixture::{
    self, FORMAT_1, FORMAT_2, RELEASE_0_6, Scene, VERSION_2, VERSION_3, VERSION_4, VERSION_5,
    VERSION_6,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn leave_deletes_the_data_directory_of_every_release() {
    for commit in [
        FORMAT_1,
        FORMAT_2,
        VERSION_2,
        VERSION_3,
        VERSION_4,
        VERSION_5,
        VERSION_6,
        RELEASE_0_6,
    ] {
        let (cluster, _) = fixture::unpack(commit, Scene::InProgress).await;
        for node in NODES {
            let leave = format!("node leave --yes --config {node}/config.toml");
            let output = cluster.try_run(node, &leave).await;
            assert!(output.status.success(), "{commit}: {output:?}");
            let data_dir = cluster.path(node).join("updater");
            assert!(!data_dir.exists(), "{commit}: {output:?}");
        }
    }
}
