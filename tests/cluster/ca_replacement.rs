//! Tests replacing (rotating) the certificate authority (CA) of a `TestCluster`, whose real members
//! run in the test process. Afterwards, the members must reject certificates signed with the old
//! CA's key.
//!
//! A rotation has three phases. The members trust the new CA, then present certificates from it,
//! and then drop the old CA. Members report their progress to the leader in their health samples.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::ca_rotation::Phase;
use aegis_updates_raft::pki::{Authority, Credentials, Request, fingerprint};
use aegis_updates_server::testing::wire::HostsResponse;
use aegis_updates_server::testing::{
    Keys, MemberService, MembershipService as _, PeerCallError, PlanningService as _,
    StatusService as _, call_peer, wire,
};
use tokio::net::TcpListener;

use super::support::{
    CLUSTER, TestCluster, TestMember, WAIT_TIMEOUT, admin_call, create_token, eventually, wall_now,
};

/// Returns the phase of the rotation in progress, if there is one.
fn phase(member_service: &MemberService) -> Option<Phase> {
    let state = member_service.replica().state();
    state
        .head
        .ca_rotation
        .as_ref()
        .map(|rotation| rotation.step.phase)
}

async fn start_rotation(member_service: &MemberService) {
    // The command is never sent. It only provides an administrator's identity.
    let actor = admin_call(create_token("x")).actor;
    let result = member_service.rotate_ca(actor, None, None).await;
    assert_eq!(result, Ok(Reply::Done));
}

/// Starts an impostor with a certificate for member `id`, signed with the key of `authority`.
async fn impostor(cluster: &TestCluster, authority: &Authority, id: u64) -> TestMember {
    let request = Request::create().unwrap();
    let issued = authority.issue(&request.csr_pem, CLUSTER, id, &[], wall_now());
    // The impostor also trusts the members' current CA, so that any rejection comes from the
    // members.
    let current_ca_pem = cluster.members[0].keys().credentials.authority_pem;
    let credentials = Credentials {
        authority_pem: format!("{}{current_ca_pem}", authority.certificate_pem),
        certificate_pem: issued.unwrap(),
        key_pem: request.key_pem,
    };
    impostor_with(cluster, credentials, id).await
}

async fn impostor_with(cluster: &TestCluster, credentials: Credentials, id: u64) -> TestMember {
    let keys = Keys {
        credentials,
        authorities: Vec::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The 9 only names the node.
    let member = cluster
        .start_member(cluster.new_host(9, id, &address, &keys), listener)
        .await;
    let peers = member.member_service.replica().member().peer_client();
    peers.set_address(1, &cluster.member_service(0).identity().peer);
    member
}

/// Sends a read-only request from the impostor to member 1.
async fn request_hosts(impostor: &TestMember) -> Result<HostsResponse, PeerCallError> {
    let peers = impostor.member_service.replica().member().peer_client();
    call_peer(&peers, MemberId(1), wire::HOSTS, &(), WAIT_TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_replacement_under_writes_rejects_old_certificates() {
    // Three voters and one learner.
    let mut cluster = TestCluster::new(4).await;
    cluster.wait_for_voters(3).await;
    // One impostor claims an unused member ID, and the other has stolen member 2's key.
    let early_impostors = [
        impostor(&cluster, &cluster.authority, 99).await,
        impostor_with(&cluster, cluster.members[1].keys().credentials, 2).await,
    ];
    for impostor in &early_impostors {
        let response = request_hosts(impostor).await;
        assert!(
            response.is_ok(),
            "the old CA must be trusted before the rotation: {response:?}"
        );
    }
    cluster.start_sampling();
    let term = cluster.member_service(0).consensus().term;
    let old_fingerprint = cluster.member_service(0).identity().ca_fingerprint;
    // Start the rotation at a follower. Write to each member in turn until the rotation has
    // finished and more than 20 writes have succeeded.
    start_rotation(cluster.member_service((cluster.leader() + 1) % 4)).await;
    let write_count = AtomicUsize::new(0);
    eventually("the CA is replaced", async || {
        let number = write_count.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}", number);
        let result = cluster.write_at(number % 4, create_token(&name)).await;
        assert!(result.is_ok(), "write {number}: {result:?}");
        let all = |predicate: fn(&MemberService) -> bool| {
            cluster
                .members
                .iter()
                .all(|member| predicate(&member.member_service))
        };
        all(|member| phase(member).is_none()) && number > 20
    })
    .await;
    assert_eq!(
        cluster.member_service(0).consensus().term,
        term,
        "the rotation caused an election"
    );
    let new_fingerprint = cluster.member_service(0).identity().ca_fingerprint;
    assert_ne!(new_fingerprint, old_fingerprint);
    for member in &cluster.members {
        assert_eq!(
            member.member_service.identity().ca_fingerprint,
            new_fingerprint
        );
    }
    // Certificates from the old CA are now rejected, whether they were issued before or after the
    // rotation.
    let late_impostor = impostor(&cluster, &cluster.authority, 98).await;
    for impostor in early_impostors.into_iter().chain([late_impostor]) {
        let response = request_hosts(&impostor).await;
        assert!(response.is_err(), "{response:?}");
        impostor.shutdown().await;
    }
    // A new member can still join, and every member has only the new CA on disk.
    cluster.join(5).await;
    for member in cluster.members {
        let host = member.shutdown().await;
        let keys = host.keys();
        let trusted = fingerprint(&keys.credentials.authority_pem).unwrap();
        assert_eq!(
            (trusted, keys.credentials.issuer()),
            (*new_fingerprint.as_bytes(), Some(trusted))
        );
        assert!(!keys.credentials.trusts(&cluster.authority), "{}", host.id);
        for authority in &keys.authorities {
            assert_eq!(fingerprint(&authority.certificate_pem).unwrap(), trusted);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_replacement_waits_for_stopped_member() {
    let mut cluster = TestCluster::with_three_voters().await;
    let leader = cluster.member_service(cluster.leader()).replica().me();
    cluster.start_sampling();
    start_rotation(cluster.member_service(0)).await;
    // In each phase, stop a follower, check that the rotation waits for it, and restart it.
    for expected_phase in [Phase::Trust, Phase::Present, Phase::DropOld] {
        let follower_index = cluster
            .members
            .iter()
            .position(|member| member.id() != leader)
            .unwrap();
        let leader_index = cluster
            .members
            .iter()
            .position(|member| member.id() == leader)
            .unwrap();
        let leader_service = cluster.members[leader_index].member_service.clone();
        eventually("the phase begins", async || {
            phase(&leader_service) == Some(expected_phase)
        })
        .await;
        let host = cluster.members.remove(follower_index).shutdown().await;
        let stopped_node = format!("node-{}", host.number);
        eventually("the leader waits only for the stopped member", async || {
            let waits = leader_service.explain().await.unwrap_or_default();
            let wait = waits.into_iter().find(|wait| wait.code == "replacing_ca");
            wait.is_some_and(|wait| wait.detail.ends_with(&format!("yet: {stopped_node}")))
        })
        .await;
        // Wait until the stopped member's last sample has expired.
        tokio::time::sleep(HEALTH_AGE_MAX.as_duration() + Duration::from_secs(1)).await;
        assert_eq!(
            phase(&leader_service),
            Some(expected_phase),
            "the phase must wait for the stopped member"
        );
        cluster.restart(host).await;
        cluster.members.iter_mut().last().unwrap().start_sampling();
    }
    eventually("the CA is replaced", async || {
        phase(cluster.member_service(0)).is_none()
    })
    .await;
    cluster.shutdown().await;
}
