//! Tests replacing the certificate authority (CA) of a running cluster. Afterwards, the members
//! must reject certificates signed with the old CA's key.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::base::limits::HEALTH_AGE_MAX;
use aegis_updates_core::fleet::ca_replacement::Phase;
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_raft::pki::{Authority, Credentials, Request, fingerprint};
use aegis_updates_server::control::member_service::{Keys, MemberService};
use aegis_updates_server::control::peers::client::Unanswered;
use aegis_updates_server::control::peers::wire::HostsAnswer;
use aegis_updates_server::control::peers::{client as peer, wire};
use aegis_updates_server::control::service::Service;
use tokio::net::TcpListener;

use super::support::{CLUSTER, Group, Host, LATE, One, client, eventually, token, wall_now};

fn phase(member_service: &MemberService) -> Option<Phase> {
    let state = member_service.replica().state();
    state.head.authority.as_ref().map(|known| known.step.phase)
}

async fn replace(member_service: &MemberService) {
    let actor = client(token("x")).actor;
    let begun = member_service.replace_ca(actor, None, None).await;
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
    peers.learn(1, &group.member_service(0).identity().peer);
    one
}

async fn asks(forger: &One) -> Result<HostsAnswer, Unanswered> {
    let peers = forger.member_service.replica().member().peer_client();
    peer::ask(&peers, MemberId(1), wire::HOSTS, &(), LATE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ca_is_replaced_under_writes_and_the_old_one_s_key_admits_nobody() {
    // Three voters and one learner.
    let mut group = Group::of(4).await;
    group.all_vote(3).await;
    let before = [
        forger(&group, &group.authority, 99).await,
        forger(&group, &group.authority, 2).await,
    ];
    for forger in &before {
        let answer = asks(forger).await;
        assert!(answer.is_ok(), "the old CA is still trusted: {answer:?}");
    }
    group.members.iter_mut().for_each(One::tell);
    let term = group.member_service(0).consensus().term;
    let old = group.member_service(0).identity().ca_fingerprint;
    replace(group.member_service((group.leader() + 1) % 4)).await;
    let written = AtomicUsize::new(0);
    eventually("it is replaced", async || {
        let number = written.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}", number);
        let taken = group.write_at(number % 4, token(&name)).await;
        assert!(taken.is_ok(), "write {number}: {taken:?}");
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
        let answer = asks(&forger).await;
        assert!(answer.is_err(), "{answer:?}");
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
async fn a_member_that_is_off_is_waited_for_and_goes_on_from_its_files() {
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
        let leads = group.members[here].member_service.clone();
        eventually("the phase begins", async || phase(&leads) == Some(due)).await;
        let host = group.members.remove(at).end().await;
        let away = format!("node-{}", host.number);
        eventually("only it is waited for", async || {
            let waits = leads.explain().await.unwrap_or_default();
            let wait = waits.into_iter().find(|wait| wait.code == "replacing_ca");
            wait.is_some_and(|wait| wait.detail.ends_with(&format!("yet: {away}")))
        })
        .await;
        // Wait until the stopped member's last sample has expired.
        tokio::time::sleep(HEALTH_AGE_MAX.as_duration() + Duration::from_secs(1)).await;
        assert_eq!(
            phase(&leads),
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
