//! Tests rotation of the certificate authority (CA) in a three-member, in-process cluster under
//! load. Requests must keep succeeding, and certificates from the old CA must be rejected
//! afterwards.

use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_raft::pki::{Authority, Credentials};
use http::StatusCode;

use crate::network::{get_from_member_1, outsider};
use crate::paced_clock::pace_clock;
use crate::support::{
    CLUSTER, LONG_TIMEOUT, TestCluster, assert_converged, credentials, eventually, now, payload,
};

#[tokio::test(start_paused = true)]
async fn ca_rotation_under_load_locks_out_the_old_ca() {
    pace_clock();
    let mut cluster = TestCluster::new();
    let hosts = cluster.form(3).await;
    assert_converged(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    let term = hosts[0].member.view().term;
    // A client that poses as member 2 and keeps its certificate from the old CA.
    let old_ca_peer = outsider(2, CLUSTER, cluster.credentials(CLUSTER, 2), &hosts[0]).await;
    let (old_ca, new_ca) = (
        &cluster.authority,
        Authority::create(CLUSTER, now()).unwrap(),
    );
    let both_pems = format!("{}{}", old_ca.certificate_pem, new_ca.certificate_pem);
    let new_pem = new_ca.certificate_pem.clone();
    let is_rotated = AtomicBool::new(false);
    let rotation = async {
        // The three steps: trust both CAs, switch to certificates from the new CA, and stop
        // trusting the old CA.
        for (trusted, issuer) in [
            (&both_pems, old_ca),
            (&both_pems, &new_ca),
            (&new_pem, &new_ca),
        ] {
            let response = get_from_member_1(&old_ca_peer.member.peer_client(), "/health").await;
            assert_eq!(
                response.unwrap().0,
                StatusCode::OK,
                "the old CA is trusted until the last step"
            );
            for host in &hosts {
                let credentials = Credentials {
                    authority_pem: trusted.clone(),
                    ..credentials(issuer, CLUSTER, host.member.id())
                };
                host.member.renew(&credentials).unwrap();
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            for host in &hosts {
                eventually("the member has replaced its connections", || {
                    host.member.is_renewed()
                })
                .await;
            }
        }
        is_rotated.store(true, Ordering::Relaxed);
    };
    // Keep writing and sending peer requests until the rotation ends.
    let workload = async {
        while !is_rotated.load(Ordering::Relaxed) {
            let write_result = hosts[0]
                .member
                .propose(payload("a", "1"), LONG_TIMEOUT)
                .await;
            write_result.expect("every write succeeds");
            let client = hosts[2].member.peer_client();
            let peer_result = get_from_member_1(&client, "/health").await;
            peer_result.expect("every peer request succeeds");
        }
    };
    tokio::join!(rotation, workload);
    // The connection that was opened with the old certificate is closed too.
    let result = get_from_member_1(&old_ca_peer.member.peer_client(), "/health").await;
    assert!(result.is_err(), "{result:?}");
    assert_converged(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    assert_eq!(
        hosts[0].member.view().term,
        term,
        "the rotation caused an election"
    );
}
