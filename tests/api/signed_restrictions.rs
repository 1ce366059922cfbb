//! Tests what the API and the notifications make of a signed hard fork and of a revocation.

use aegis_updates_cluster::state_machine::commands::TrustRepository;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_server::testing::notification_message;
use aegis_updates_testbed::in_process::fixtures::{healthy_database, old_binary, repository};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use crate::client_rejections::{Case, plan_request};

/// Returns a cluster in which `node-1` has reported that it runs 1.0.0.
async fn reporting_rig() -> Rig {
    let rig = Rig::with_nodes(3).await;
    rig.commit_report(1, healthy_database(), Report::Noticed(Notice::Changed))
        .await;
    rig
}

/// 1.0.5 is a hard fork. The cluster is below version 7, so only the route
/// rejects the plan.
pub async fn breaking_change() -> Case {
    let rig = reporting_rig().await;
    let mut repository = repository();
    let custom = json!({ "product": repository.product, "version": "1.0.5", "hard_fork": true });
    let file = json!({ "signed": { "targets": { "fork": { "custom": custom } } } });
    repository.metadata.files = [("targets.json".to_owned(), file.to_string())].into();
    // The rig cannot verify this root, so the route takes the release from the request's URL.
    repository.root = "forged".to_owned();
    rig.must_apply(ME, TrustRepository { repository }.into())
        .await;
    (rig, plan_request(json!({})))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_is_notified_only_for_a_release_in_use() {
    let rig = reporting_rig().await;
    let mut repository = repository();
    for (sha256, version) in [(old_binary().digest, "1.0.0"), (Digest::of(b"x"), "0.9.0")] {
        let revocation = Revocation {
            version: version.to_owned(),
            reason: "it loses writes".to_owned(),
        };
        repository.metadata.revoked.insert(sha256, revocation);
    }
    rig.must_apply(ME, TrustRepository { repository }.into())
        .await;
    let (state, journal) = (rig.state(), rig.journal().await);
    let sent = Vec::from_iter(
        journal
            .iter()
            .filter_map(|it| notification_message(&state, it)),
    );
    let [sent] = &sent[..] else {
        panic!("{sent:?}");
    };
    assert_eq!(sent.event, "release_revoked");
    for part in ["1.0.0 is on node-1", "it loses writes"] {
        assert!(sent.text.contains(part), "{}", sent.text);
    }
    rig.shutdown().await;
}
