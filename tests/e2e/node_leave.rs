//! Tests `node leave`, which removes the files of aegis-updates from a host and leaves its database
//! running.

use std::path::Path;

use aegis_updates_testbed::stage;
use aegis_updates_testbed::support::programs::assert_prints;

/// Lists the files of aegis-updates in the database's install directory.
fn updater_files(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| name.contains("aegis-updates"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_removes_updater_files_and_keeps_database_running() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let leader = cluster.leader().await.unwrap();
    let name = cluster.others(&leader).remove(0);
    let database_instance = || observer.instance(&name);
    let before = database_instance();
    stage::remove_member(&cluster, &name).await;
    let host = cluster.host(&name).unwrap();
    let config = host.config_path();
    let leave = [
        "--yes",
        "node",
        "leave",
        "--config",
        config.to_str().unwrap(),
    ];
    // The command is rejected while the daemon runs.
    let refused = host.run(cluster.tools.command(), &leave).await.unwrap();
    assert_prints(&refused.stderr, &["stop the daemon on this host first"]);

    cluster.stop_daemon(&name).await;
    let host = cluster.host(&name).unwrap();
    // The one file is the ownership marker, which names the cluster that manages the database.
    assert_eq!(updater_files(&host.directory).len(), 1);
    let output = host.run(cluster.tools.command(), &leave).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(!host.directory.join("updater").exists());
    assert_eq!(updater_files(&host.directory), Vec::<String>::new());
    assert_eq!(
        database_instance(),
        before,
        "the database must not have been restarted"
    );
}
