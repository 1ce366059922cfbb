//! Tests how a host keeps and reports the possible losses of replicated writes.

use std::fs;

use aegis_updates_core::data::replication::Note;
use aegis_updates_testbed::ports::Port;
use serde_json::json;

use crate::replicated::protector;

#[tokio::test]
async fn damaged_record_of_a_replicating_node_is_reported_until_confirmed() {
    for (replicates, expected) in [(true, Note::Interrupted.loss(false)), (false, None)] {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
        let settings = json!({ "health": { "url": format!("http://{}/", port.address()) } });
        let start_daemon = || protector(directory.path(), &port, settings.clone());
        let checks = start_daemon().helper.directory;
        fs::create_dir(&checks).unwrap();
        let state = json!({ "replicates": replicates });
        fs::write(checks.join("state.json"), state.to_string()).unwrap();
        fs::write(checks.join("standby.json"), r#"{"unreported":[{"mo"#).unwrap();

        let losses = start_daemon().watch_replication().await.unwrap();
        assert_eq!(losses, expected.as_slice());
        let daemon = start_daemon();
        assert_eq!(daemon.watch_replication().await.unwrap(), losses);
        assert_eq!(daemon.status().pending_losses, losses);
        daemon.confirm_losses_reported(&losses).await.unwrap();
        assert_eq!(daemon.status().pending_losses, []);
        assert_eq!(start_daemon().watch_replication().await.unwrap(), []);
    }
}
