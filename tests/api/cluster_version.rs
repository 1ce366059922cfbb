//! Tests the cluster version, the protocol version that every member's build must support. Covers
//! joining with a build that does not support it, and finalizing when it is already current. The
//! tests run against a real, in-process member (`Rig`).

use aegis_updates_cluster::state_machine::refusal::{Refusal, UnsupportedMember};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::version::{Cluster, Supported};
use aegis_updates_server::testing::WriteError;
use aegis_updates_server::testing::wire::JoinResponse;
use aegis_updates_testbed::in_process::fixtures::{join_token, joiner, node_name};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use serde_json::json;

use crate::client_rejections::ApiRequest;
use crate::member_rejections::join;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_unsupported_version_does_not_consume_token() {
    let rig = Rig::with_nodes(1).await;
    let secret = Digest::of(b"join");
    rig.must_apply(ME, join_token("join", secret)).await;
    // This fingerprint is a digest of the cluster state and the audit log.
    let before = rig.fingerprint();
    let newer = Supported {
        oldest: Cluster(2),
        newest: Cluster(3),
    };
    let refusal = Refusal::VersionUnsupported {
        version: Cluster(1),
        members: vec![UnsupportedMember {
            node: node_name(2),
            supports: Some(newer),
        }],
    };
    let response = join(&rig, joiner(2, secret), Some(newer)).await;
    assert!(
        matches!(&response, JoinResponse::NotAdmitted(WriteError::Refused(actual)) if *actual == refusal),
        "{response:?}"
    );
    assert_eq!(rig.fingerprint(), before);
    // The same token still works for a compatible build.
    let admitted = join(&rig, joiner(2, secret), Some(Supported::FIRST)).await;
    assert!(
        matches!(admitted, JoinResponse::Admitted(_)),
        "{admitted:?}"
    );
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalize_at_current_version_is_a_no_op() {
    let rig = Rig::with_nodes(3).await;
    let before = rig.fingerprint();
    // Health samples tell the leader which versions each member supports.
    rig.send_health_samples();
    for body in [json!({}), json!({ "version": 1 })] {
        let request = ApiRequest::post("/cluster/finalize", body);
        let response = request.send(&rig.api).await;
        let reply = response.json();
        assert_eq!(response.status, 200, "{reply}");
        let actual = (&reply["changed"], &reply["version"]);
        assert_eq!(actual, (&json!(false), &json!(1)), "{reply}");
    }
    assert_eq!(rig.fingerprint(), before);
    rig.shutdown().await;
}
