//! Tests `node leave`, which removes the files of aegis-updates from a host and leaves its database
//! running.

use std::path::Path;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::releases::Recipe;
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
    // `leave` must recognize every file that a roll creates.
    let rolled = stage::roll(&cluster, "n1", &Recipe::healthy("1.1.0"), &[]).await;
    assert!(rolled.status.success(), "{rolled:?}");
    stage::wait_all_healthy(&cluster, &observer).await;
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
    // An export that no process has imported may be the only copy of the secrets.
    let export = host.directory.join("updater/data-checks/stopped.json");
    std::fs::create_dir_all(export.parent().unwrap()).unwrap();
    std::fs::write(&export, "{}").unwrap();
    let refused = host.run(cluster.tools.command(), &leave).await.unwrap();
    assert_prints(&refused.stderr, &["only copy of the secrets", "rm "]);
    assert!(!refused.status.success());
    std::fs::remove_file(&export).unwrap();
    let output = host.run(cluster.tools.command(), &leave).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(!host.directory.join("updater").exists(), "{output:?}");
    assert_eq!(updater_files(&host.directory), Vec::<String>::new());
    let stores = store_paths(&host.database_dir()).unwrap();
    assert!(stores.is_empty(), "{stores:?}: {output:?}");
    assert_eq!(
        database_instance(),
        before,
        "the database must not have been restarted"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoin_and_start_keep_foreign_files() {
    let mut cluster = stage::cluster().await;
    let leader = cluster.leader().await.unwrap();
    let name = cluster.others(&leader).remove(0);
    stage::remove_member(&cluster, &name).await;
    cluster.stop_daemon(&name).await;
    let host = cluster.host(&name).unwrap();
    let foreign = ["notes.txt", "db/notes.txt", "images/notes.txt"];
    let foreign = foreign.map(|it| host.directory.join("updater/raft").join(it));
    for path in &foreign {
        std::fs::write(path, "notes").unwrap();
    }
    let token = cluster.create_join_token("rejoin").await;
    let secret = token["secret"].as_str().unwrap();
    let joined = host.join(cluster.tools.command(), secret).await.unwrap();
    assert!(joined.status.success(), "{joined:?}");
    cluster.start_and_wait(&name).await;
    for path in foreign {
        assert!(path.exists(), "{path:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_keeps_a_file_at_the_path_of_its_control_socket() {
    let mut cluster = stage::cluster().await;
    cluster.stop_daemon("n1").await;
    let host = cluster.host("n1").unwrap();
    let file = host.directory.join("notes.txt");
    std::fs::write(&file, "notes").unwrap();
    host.edit_config("control.sock", "notes.txt");
    let config = host.config_path();
    let serve = ["serve", "--config", config.to_str().unwrap()];
    let mut command = cluster.tools.command();
    command.kill_on_drop(true);
    let refused = tokio::time::timeout(stage::WAIT_TIMEOUT, host.run(command, &serve)).await;
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "notes");
    assert_prints(&refused.unwrap().unwrap().stderr, &["is not a socket"]);
}
