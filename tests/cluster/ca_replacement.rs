//! Tests replacing (rotating) the certificate authority (CA) of a running cluster. Afterwards, the
//! members must reject certificates signed with the old CA's key.
//!
//! A rotation has three phases. The members trust the new CA, then present certificates from it,
//! and then drop the old CA.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::base::limits::HEALTH_AGE_MAX;
use aegis_updates_core::fleet::ca_rotation::Phase;
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_raft::pki::{Authority, Credentials, Request, fingerprint};
use aegis_updates_server::control::member_service::{Keys, MemberService};
use aegis_updates_server::control::peers::client::PeerCallError;
use aegis_updates_server::control::peers::wire::HostsResponse;
use aegis_updates_server::control::peers::{client as peer, wire};
use aegis_updates_server::control::service::{
    MembershipService as _, PlanningService as _, StatusService as _,
};
use tokio::net::TcpListener;

use super::support::{
    CLUSTER, Group, Host, One, WAIT_TIMEOUT, admin_call, create_token, eventually, wall_now,
};

fn phase(member_service: &MemberService) -> Option<Phase> {
    let state = member_service.replica().state();
    state.head.authority.as_ref().map(|known| known.step.phase)
}

async fn replace(member_service: &MemberService) {
    let actor = admin_call(create_token("x")).actor;
    let begun = member_service.rotate_ca(actor, None, None).await;
    assert_eq!(begun, Ok(Reply::Done));
}

/// Starts an impostor with a certificate for member `id`, signed with the key of `authority`.
async fn forger(group: &Group, authority: &Authority, id: u64) -> One {
    let request = Request::create().unwrap();
    let issued = authority.issue(&request.csr_pem, CLUSTER, id, &[], wall_now());
    // The impostor also trusts the members' current CA, so that any rejection comes from the
    // members.
    let first = group.members[0].keys().credentials.authority_pem;
    let keys = Keys {
        credentials: Credentials {
            authority_pem: format!("{}{first}", authority.certificate_pem),
            certificate_pem: issued.unwrap(),
            key_pem: request.key_pem,
        },
        authorities: Vec::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().to_string();
    let one = group.start(Host::new(9, id, &at, &keys), listener).await;
    let peers = one.member_service.replica().member().peer_client();
    peers.set_address(1, &group.member_service(0).identity().peer);
    one
}

async fn request_hosts(forger: &One) -> Result<HostsResponse, PeerCallError> {
    let peers = forger.member_service.replica().member().peer_client();
    peer::request(&peers, MemberId(1), wire::HOSTS, &(), WAIT_TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_replacement_under_writes_rejects_old_certificates() {
    // Three voters and one learner.
    let mut group = Group::of(4).await;
    group.all_vote(3).await;
    // One impostor claims an unused member ID, and the other claims that of member 2.
    let before = [
        forger(&group, &group.authority, 99).await,
        forger(&group, &group.authority, 2).await,
    ];
    for forger in &before {
        let response = request_hosts(forger).await;
        assert!(
            response.is_ok(),
            "the old CA is still trusted: {response:?}"
        );
    }
    group.members.iter_mut().for_each(One::tell);
    let term = group.member_service(0).consensus().term;
    let old = group.member_service(0).identity().ca_fingerprint;
    replace(group.member_service((group.leader() + 1) % 4)).await;
    let written = AtomicUsize::new(0);
    eventually("it is replaced", async || {
        let number = written.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}", number);
        let result = group.write_at(number % 4, create_token(&name)).await;
        assert!(result.is_ok(), "write {number}: {result:?}");
        let all = |is: fn(&MemberService) -> bool| {
            group.members.iter().all(|one| is(&one.member_service))
        };
        all(|one| phase(one).is_none()) && number > 20
    })
    .await;
    assert_eq!(
        group.member_service(0).consensus().term,
        term,
        "an election"
    );
    let new = group.member_service(0).identity().ca_fingerprint;
    assert_ne!(new, old);
    for one in &group.members {
        assert_eq!(one.member_service.identity().ca_fingerprint, new);
    }
    let after = forger(&group, &group.authority, 98).await;
    for forger in before.into_iter().chain([after]) {
        let response = request_hosts(&forger).await;
        assert!(response.is_err(), "{response:?}");
        forger.end().await;
    }
    group.join(5).await;
    for one in group.members {
        let host = one.end().await;
        let keys = host.keys();
        let trusted = fingerprint(&keys.credentials.authority_pem).unwrap();
        assert_eq!(
            (trusted, keys.credentials.issuer()),
            (*new.as_bytes(), Some(trusted))
        );
        assert!(!keys.credentials.trusts(&group.authority), "{}", host.id);
        for held in &keys.authorities {
            assert_eq!(fingerprint(&held.certificate_pem).unwrap(), trusted);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_replacement_waits_for_stopped_member() {
    let mut group = Group::of(3).await;
    group.all_vote(3).await;
    let leader = group.member_service(group.leader()).replica().me();
    group.members.iter_mut().for_each(One::tell);
    replace(group.member_service(0)).await;
    for due in [Phase::Trust, Phase::Show, Phase::Drop] {
        let at = group
            .members
            .iter()
            .position(|one| one.id() != leader)
            .unwrap();
        let here = group
            .members
            .iter()
            .position(|one| one.id() == leader)
            .unwrap();
        let leader_service = group.members[here].member_service.clone();
        eventually("the phase begins", async || {
            phase(&leader_service) == Some(due)
        })
        .await;
        let host = group.members.remove(at).end().await;
        let away = format!("node-{}", host.number);
        eventually("only it is waited for", async || {
            let waits = leader_service.explain().await.unwrap_or_default();
            let wait = waits.into_iter().find(|wait| wait.code == "replacing_ca");
            wait.is_some_and(|wait| wait.detail.ends_with(&format!("yet: {away}")))
        })
        .await;
        // Wait until the stopped member's last sample has expired.
        tokio::time::sleep(HEALTH_AGE_MAX.as_duration() + Duration::from_secs(1)).await;
        assert_eq!(
            phase(&leader_service),
            Some(due),
            "the phase must wait for the stopped member"
        );
        group.again(host).await;
        group.members.iter_mut().last().unwrap().tell();
    }
    eventually("it is replaced", async || {
        phase(group.member_service(0)).is_none()
    })
    .await;
    group.end().await;
}
