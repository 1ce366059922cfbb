//! Tests how a host keeps and reports the possible losses of replicated writes.

use std::fs;
use std::net::TcpListener;
use std::sync::Arc;

use aegis_updates_host::Protector;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::data::replication::Note;
use aegis_updates_node::host_machine::DataEffect;
use aegis_updates_testbed::ports::Port;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::fake_cluster::FakeCluster;
use crate::replicated::{protector, site};

#[tokio::test]
async fn damaged_record_of_a_replicating_node_is_reported_until_confirmed() {
    for (replicates, expected) in [(true, Note::Interrupted.loss(false)), (false, None)] {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
        let settings = json!({ "health": { "url": format!("http://{}/", port.address()) } });
        let start_daemon = || protector(directory.path(), &port, settings.clone());
        let checks = start_daemon().site.helper.directory.clone();
        fs::create_dir(&checks).unwrap();
        let state = json!({ "replicates": replicates });
        fs::write(checks.join("state.json"), state.to_string()).unwrap();
        fs::write(checks.join("standby.json"), r#"{"unreported":[{"mo"#).unwrap();

        let losses = start_daemon().standby.watch_replication().await.unwrap();
        assert_eq!(losses, expected.as_slice());
        let daemon = start_daemon();
        assert_eq!(daemon.standby.watch_replication().await.unwrap(), losses);
        assert_eq!(daemon.status().pending_losses, losses);
        daemon
            .standby
            .confirm_losses_reported(&losses)
            .await
            .unwrap();
        assert_eq!(daemon.status().pending_losses, []);
        assert_eq!(
            start_daemon().standby.watch_replication().await.unwrap(),
            []
        );
    }
}

#[tokio::test]
async fn outage_is_no_loss_only_if_no_node_has_peers() {
    for (flag, others_have_no_peers, losses) in [
        ("--node-name", true, 0),
        ("--node-name", false, 1),
        ("--peers", true, 1),
    ] {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
        let address = port.address();
        let settings = json!({ "health": { "url": format!("http://{address}/") } });
        let mut site = site(directory.path(), &port, settings);
        let mut cluster = FakeCluster::new();
        cluster.others_have_no_peers = others_have_no_peers;
        site.link = Arc::new(cluster);
        let daemon = Protector::new(site, None);
        let launch = json!({
            "arguments": [flag, address], "environment": {}, "working_dir": "/", "limits": {},
        });
        let state = json!({ "replicates": true, "launches": [[Digest::of(b"old"), launch]] });
        let listener = json!({ "database": address, "bind": "127.0.0.1", "peers": ["127.0.0.1"] });
        let record = json!({ "watched": { "listener": listener, "row_gaps": {} } });
        let checks = &daemon.site.helper.directory;
        fs::create_dir(checks).unwrap();
        fs::write(checks.join("state.json"), state.to_string()).unwrap();
        fs::write(checks.join("standby.json"), record.to_string()).unwrap();

        daemon.standby.note_pause().await.unwrap();
        assert_eq!(
            daemon.standby.watch_replication().await.unwrap().len(),
            losses
        );
    }
}

#[tokio::test]
async fn loss_that_cannot_be_saved_survives_a_crash() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let address = port.address();
    let settings = json!({ "health": { "url": format!("http://{address}/") } });
    let start_daemon = || protector(directory.path(), &port, settings.clone());
    let daemon = start_daemon();
    let listener = json!({ "database": address, "bind": "127.0.0.1", "peers": [] });
    let record = json!({ "watched": { "listener": listener, "row_gaps": {} } });
    let checks = &daemon.site.helper.directory;
    let file = checks.join("standby.json");
    fs::create_dir_all(checks.join("writes")).unwrap();
    fs::write(checks.join("writes/report.json"), r#"{"rejected":2}"#).unwrap();
    fs::write(&file, record.to_string()).unwrap();
    // This loads the record. A directory in its place then fails every save.
    daemon.standby.note_pause().await.unwrap();
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    let losses = daemon.standby.watch_replication().await.unwrap();
    assert_eq!(losses.len(), 1);

    fs::remove_dir(&file).unwrap();
    fs::write(&file, record.to_string()).unwrap();
    assert_eq!(
        start_daemon().standby.watch_replication().await.unwrap(),
        losses
    );
}

#[tokio::test]
async fn loss_that_a_replay_returns_survives_a_crash() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let settings = json!({ "health": { "url": format!("http://{}/", port.address()) } });
    let start_daemon = || protector(directory.path(), &port, settings.clone());
    let (daemon, cancel) = (start_daemon(), CancellationToken::new());
    let losses = Vec::from_iter(Note::StoreFull(1).loss(false));
    let (checks, record) = (
        &daemon.site.helper.directory,
        json!({ "unreported": losses }),
    );
    fs::create_dir(checks).unwrap();
    fs::write(checks.join("standby.json"), record.to_string()).unwrap();

    let outcome = daemon.run(&DataEffect::Replay, None, &cancel).await;
    assert_eq!(outcome.unwrap().lost, losses);
    daemon.standby.watch_replication().await.unwrap();
    assert_eq!(
        start_daemon().standby.watch_replication().await.unwrap(),
        losses
    );
}

#[tokio::test]
async fn report_that_cannot_be_cleared_is_counted_once() {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let address = port.address();
    let settings = json!({ "health": { "url": format!("http://{address}/") } });
    let daemon = protector(directory.path(), &port, settings);
    let listener = json!({ "database": address, "bind": "127.0.0.1", "peers": [] });
    let record = json!({ "watched": { "listener": listener, "row_gaps": {} } });
    let checks = &daemon.site.helper.directory;
    // A directory in place of this flag cannot be removed as a file.
    fs::create_dir_all(checks.join("writes/paused")).unwrap();
    fs::write(checks.join("standby.json"), record.to_string()).unwrap();

    for rejected in [2_u64, 2, 3] {
        let report = json!({ "rejected": rejected });
        fs::write(checks.join("writes/report.json"), report.to_string()).unwrap();
        let losses = daemon.standby.watch_replication().await.unwrap();
        let counted: u64 = losses.iter().filter_map(|loss| loss.records).sum();
        assert_eq!(counted, rejected);
    }
}

#[tokio::test]
async fn outage_is_a_loss_unless_a_sample_after_the_plan_precedes_it() {
    for is_database_up_at_the_end in [true, false] {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
        let address = port.address();
        let settings = json!({ "health": { "url": format!("http://{address}/") } });
        let start_daemon = || protector(directory.path(), &port, settings.clone());
        let daemon = start_daemon();
        let listener = json!({ "database": address, "bind": port.ip, "peers": ["127.0.0.1"] });
        let record = json!({ "watched": { "listener": listener, "row_gaps": {} } });
        let checks = &daemon.site.helper.directory;
        fs::create_dir_all(checks.join("writes")).unwrap();
        fs::write(checks.join("writes/open"), "").unwrap();
        fs::write(checks.join("standby.json"), record.to_string()).unwrap();

        let database = is_database_up_at_the_end.then(|| TcpListener::bind(&address).unwrap());
        daemon.standby.finish_before_exit().await.unwrap();
        drop(database);
        let losses = start_daemon().standby.watch_replication().await.unwrap();
        assert_eq!(losses.is_empty(), is_database_up_at_the_end, "{losses:?}");
    }
}

#[tokio::test]
async fn drain_that_leaves_its_database_down_is_a_loss() {
    for (is_drain, is_database_up, losses) in [(true, false, 1), (true, true, 0), (false, false, 0)]
    {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
        let address = port.address();
        let settings = json!({ "health": { "url": format!("http://{address}/") } });
        let daemon = protector(directory.path(), &port, settings);
        let listener = json!({ "database": address, "bind": port.ip, "peers": ["127.0.0.1"] });
        let watched = json!({ "listener": listener, "row_gaps": {} });
        let record = json!({ "watched": watched, "is_drain": is_drain });
        let checks = &daemon.site.helper.directory;
        fs::create_dir_all(checks.join("writes")).unwrap();
        fs::write(checks.join("standby.json"), record.to_string()).unwrap();
        // These are the files of a listener on standby, which has covered the outage so far.
        let lock = fs::File::create(checks.join("writes/lock")).unwrap();
        lock.lock().unwrap();
        fs::write(checks.join("writes/open"), "").unwrap();
        std::os::unix::fs::symlink("1", checks.join("writes/listener")).unwrap();

        let _database = is_database_up.then(|| TcpListener::bind(&address).unwrap());
        let reported = daemon.standby.watch_replication().await.unwrap();
        assert_eq!(reported.len(), losses, "{is_drain} {is_database_up}");
    }
}
