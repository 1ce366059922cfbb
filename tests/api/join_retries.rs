//! Tests that a join yields a certificate only for the admitted key and address, and only while its
//! token is valid.

use aegis_updates_cluster::state_machine::commands::{Command, JoinCluster, RevokeToken};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::access::token::REUSABLE_PREFIX;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_raft::network::PeerIdentity;
use aegis_updates_raft::pki::{Request, public_key_hash};
use aegis_updates_server::testing::WriteError;
use aegis_updates_server::testing::wire::{JoinRequest, JoinResponse};
use aegis_updates_testbed::in_process::fixtures::{join_token, joiner, submission};
use aegis_updates_testbed::in_process::rig::{ME, Rig};

/// Returns the second node's join command and certificate request, with a new key.
fn host() -> (JoinCluster, String) {
    let csr = Request::create().unwrap().csr_pem;
    let mut command = joiner(2, Digest::of(b"secret"));
    command.key = Some(Digest::from_bytes(public_key_hash(&csr).unwrap()));
    (command, csr)
}

async fn rig_with_token(id: &str) -> Rig {
    let rig = Rig::with_nodes(1).await;
    rig.must_apply(ME, join_token(id, Digest::of(b"secret")))
        .await;
    rig
}

async fn is_admitted(rig: &Rig, command: &JoinCluster, csr: &str) -> bool {
    let request = JoinRequest {
        owned_by: None,
        joiner: command.clone(),
        csr_pem: csr.to_owned(),
    };
    match rig
        .member_service
        .join(PeerIdentity::Anonymous, request)
        .await
    {
        JoinResponse::Admitted(_) => true,
        JoinResponse::NotAdmitted(WriteError::Refused(Refusal::BadJoinToken)) => false,
        other => panic!("unexpected response: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_is_bound_to_one_key_and_address() {
    let rig = rig_with_token("join-9").await;
    let ((command, csr), (mut other, other_csr)) = (host(), host());
    let before = rig.fingerprint();
    assert!(!is_admitted(&rig, &command, &other_csr).await);
    assert!(!is_admitted(&rig, &command, "truncated").await);
    assert_eq!(rig.fingerprint(), before);

    assert!(is_admitted(&rig, &command, &csr).await);
    assert!(!is_admitted(&rig, &command, &other_csr).await);
    assert!(!is_admitted(&rig, &other, &other_csr).await);
    other.key = None;
    assert!(!is_admitted(&rig, &other, &other_csr).await);
    let mut moved = command.clone();
    moved.peer = "host-3:2".to_owned();
    assert!(!is_admitted(&rig, &moved, &csr).await);
    assert!(is_admitted(&rig, &command, &csr).await);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_fails_after_revocation() {
    let id = format!("{REUSABLE_PREFIX}-9");
    let (rig, (command, csr)) = (rig_with_token(&id).await, host());
    assert!(is_admitted(&rig, &command, &csr).await);
    rig.must_apply(ME, Command::RevokeToken(RevokeToken { id }))
        .await;
    assert!(!is_admitted(&rig, &command, &csr).await);
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_fails_after_expiry() {
    let (rig, (command, csr)) = (rig_with_token("join-9").await, host());
    assert!(is_admitted(&rig, &command, &csr).await);
    // A retry changes nothing but the clock.
    let mut later = submission(ME, Command::JoinCluster(command.clone()));
    later.elapsed_ms = 3_600_001;
    later.wall_ms = rig.state().head.clock.wall_ms + later.elapsed_ms;
    rig.append(&later).await.unwrap();
    assert!(!is_admitted(&rig, &command, &csr).await);
    rig.shutdown().await;
}
