//! Tests authentication and authorization between Raft members, and their behaviour under network
//! partitions and delays.
//!
//! The members run in one process and connect over mutual TLS. `hosts[0]` is member 1, the initial
//! leader. Their application routes echo the request, as in `1 heard /health from member 2`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{Member, PeerSettings, RaftSettings, Unavailable, WriteError};
use aegis_updates_raft::network::{
    FaultAction, Faults, JOIN, MessageKind, PeerClient, PeerError, request_join,
};
use aegis_updates_raft::pki::{
    Authority, Credentials, Request as Signing, fingerprint, public_key_hash,
};
use aegis_updates_raft::store::{Identity, Presence, Store};
use aegis_updates_raft::view::Role;
use http::{Request, StatusCode};
use hyper::body::Bytes;
use serde::Serialize;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::paced_clock::pace_clock;
use crate::support;
use crate::support::{
    CLUSTER, Host, KvApplication, LONG_TIMEOUT, TIMING, TestCluster, assert_converged,
    assert_returns_by, eventually, now, put, wait_until_leader,
};

/// A member that does not belong to the test cluster, which tests use as a client with credentials
/// of their choice.
pub struct Outsider {
    pub member: Member,
    _dir: TempDir,
}

/// Starts an `Outsider` with member ID `id`. Its requests for member 1 go to `target`.
pub async fn outsider(id: u64, cluster: &str, credentials: Credentials, target: &Host) -> Outsider {
    let dir = TempDir::new().unwrap();
    let identity = Identity {
        cluster: cluster.to_owned(),
        member: id,
        incarnation: 1,
    };
    let store = Store::open(dir.path(), identity, Presence::MayBeNew, Fatal::new(|_| {})).unwrap();
    let peers = PeerSettings {
        listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
        credentials,
        handler: Arc::new(|_, _| unreachable!("the outsider receives no requests")),
        join_filter: Arc::new(|_| false),
        anonymous_join: false,
        advertised: None,
        addresses: [(1, target.address.clone())].into(),
        faults: None,
    };
    let settings = RaftSettings {
        timing: TIMING,
        snapshots: Default::default(),
    };
    let member = Member::start(settings, store, KvApplication::default(), peers)
        .await
        .unwrap();
    Outsider { member, _dir: dir }
}

fn get(path: &str) -> Request<Bytes> {
    Request::get(path).body(Bytes::new()).unwrap()
}

/// Posts `body` to the vote route of `voter`.
pub async fn send_vote(sender: &Host, voter: u64, body: Vec<u8>) -> http::Response<Bytes> {
    // Every Raft request needs this header, with which the receiver checks whether its store
    // was restored from an old copy. The value 0 always passes.
    let request = Request::post("/raft/vote").header("x-heard", 0);
    let request = request.body(Bytes::from(body)).unwrap();
    let client = sender.member.peer_client();
    client.request(voter, request, LONG_TIMEOUT).await.unwrap()
}

pub async fn get_from_member_1(
    client: &PeerClient,
    path: &str,
) -> Result<(StatusCode, String), PeerError> {
    let response = client.request(1, get(path), LONG_TIMEOUT).await?;
    Ok((
        response.status(),
        String::from_utf8(response.body().to_vec()).unwrap(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_call_application_routes() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(2).await;
    let response = get_from_member_1(&hosts[1].member.peer_client(), "/health")
        .await
        .unwrap();
    assert_eq!(
        response,
        (StatusCode::OK, "1 heard /health from member 2".to_owned())
    );
    let unknown_member_result = hosts[1]
        .member
        .peer_client()
        .request(9, get("/health"), LONG_TIMEOUT)
        .await;
    assert_eq!(unknown_member_result.unwrap_err(), PeerError::Unknown(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_another_ca_is_refused() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(1).await;
    let other = Authority::create(CLUSTER, now()).unwrap();
    // The outsider trusts our CA, so the rejection must come from our listener.
    let foreign_credentials = Credentials {
        authority_pem: cluster.authority.certificate_pem.clone(),
        ..support::credentials(&other, CLUSTER, 2)
    };
    let outsider = outsider(2, CLUSTER, foreign_credentials, &hosts[0]).await;
    let result = get_from_member_1(&outsider.member.peer_client(), "/health").await;
    assert!(result.is_err(), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_names_another_cluster_is_refused() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(1).await;
    // The certificate is from the right CA, but for cluster `rock` instead of `CLUSTER`.
    let credentials = cluster.credentials("rock", 2);
    let outsider = outsider(2, CLUSTER, credentials, &hosts[0]).await;
    let result = get_from_member_1(&outsider.member.peer_client(), "/health").await;
    assert!(result.is_err(), "{result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_rejects_a_server_with_the_wrong_member_id() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(2).await;
    let credentials = cluster.credentials(CLUSTER, 3);
    // The outsider expects member 1, but connects to member 2.
    let outsider = outsider(3, CLUSTER, credentials, &hosts[1]).await;
    let result = get_from_member_1(&outsider.member.peer_client(), "/health")
        .await
        .unwrap_err();
    let PeerError::NotSent { reason, .. } = &result else {
        panic!("{result:?}")
    };
    assert!(
        reason.contains("is member 2 of cluster paper, not member 1"),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_is_refused_everywhere() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(3).await;
    // Member 3 can be promoted without its own acknowledgement, so it may not know any addresses
    // yet.
    assert_converged(&[&hosts[0], &hosts[2]]).await;
    let removed_client = hosts[2].member.peer_client();
    assert_eq!(
        get_from_member_1(&removed_client, "/health")
            .await
            .unwrap()
            .0,
        StatusCode::OK
    );
    hosts[0].member.remove(3, LONG_TIMEOUT).await.unwrap();
    for path in ["/health", "/raft/vote", JOIN] {
        assert_eq!(
            get_from_member_1(&removed_client, path).await.unwrap().0,
            StatusCode::FORBIDDEN,
            "{path}"
        );
    }
    put(&hosts[0], "a", "1").await.unwrap();
    assert_converged(&[&hosts[0], &hosts[1]]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unadmitted_member_can_join_but_not_call_the_application() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(1).await;
    let credentials = cluster.credentials(CLUSTER, 7);
    let newcomer = outsider(7, CLUSTER, credentials, &hosts[0]).await;
    let client = newcomer.member.peer_client();
    assert_eq!(
        get_from_member_1(&client, JOIN).await.unwrap().0,
        StatusCode::OK
    );
    assert_eq!(
        get_from_member_1(&client, "/health").await.unwrap().0,
        StatusCode::FORBIDDEN
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn vote_request_for_another_member_is_rejected() {
    #[derive(Serialize)]
    struct WireVote {
        term: u64,
        node: u64,
        committed: bool,
    }
    #[derive(Serialize)]
    struct VoteRequest {
        ballot: WireVote,
        last: Option<u64>,
        leadership_transfer: bool,
        history: [u8; 0],
    }
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(3).await;
    let term = hosts[0].member.view().term;
    // Member 2 requests a vote on behalf of member 3.
    let ballot = WireVote {
        term: term + 10,
        node: 3,
        committed: false,
    };
    let forged = rmp_serde::to_vec_named(&VoteRequest {
        ballot,
        last: None,
        leadership_transfer: true,
        history: [],
    })
    .unwrap();
    let response = send_vote(&hosts[1], 1, forged).await;
    assert_eq!(response.status(), StatusCode::FORBIDDEN);
    // A body that cannot be decoded is rejected too.
    let response = send_vote(&hosts[1], 1, b"?".to_vec()).await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    assert_eq!(hosts[0].member.view().term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_host_can_only_call_join() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(1).await;
    let address = &hosts[0].address;
    let ca_fingerprint = fingerprint(&cluster.authority.certificate_pem).unwrap();
    let response = request_join(address, ca_fingerprint, get(JOIN), LONG_TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        response.body(),
        "1 heard /join from a peer without a certificate"
    );
    for path in ["/health", "/raft/append"] {
        let response = request_join(address, ca_fingerprint, get(path), LONG_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(response.status(), StatusCode::FORBIDDEN, "{path}");
    }
    // The joining host rejects a server whose CA does not have the expected fingerprint.
    let other = Authority::create(CLUSTER, now()).unwrap();
    let other_fingerprint = fingerprint(&other.certificate_pem).unwrap();
    assert!(
        request_join(address, other_fingerprint, get(JOIN), LONG_TIMEOUT)
            .await
            .is_err()
    );
}

/// A fault injector whose rule can be changed while the cluster runs. It also records every
/// message.
#[derive(Default)]
pub struct FaultInjector {
    rule: Mutex<Option<BoxedRule>>,
    sent: Mutex<Vec<(u64, MessageKind)>>,
}

/// Decides what happens to a message, given its sender, its receiver and its kind.
type Rule = fn(u64, u64, MessageKind) -> FaultAction;
type BoxedRule = Box<dyn Fn(u64, u64, MessageKind) -> FaultAction + Send>;

impl FaultInjector {
    /// Applies a new injector to the members that the cluster starts from now on.
    pub fn install(cluster: &mut TestCluster) -> Arc<Self> {
        let faults = Arc::new(Self::default());
        cluster.faults = Some(faults.clone());
        faults
    }

    /// Refuses every message for which `is_allowed` returns false.
    pub fn allow(&self, is_allowed: fn(u64, u64, MessageKind) -> bool) {
        let rule = move |from, to, kind| match is_allowed(from, to, kind) {
            true => FaultAction::Pass,
            false => FaultAction::Refuse,
        };
        *self.rule.lock().unwrap() = Some(Box::new(rule));
    }

    /// Silently drops every message for which `is_dropped` returns true.
    pub fn drop_if(&self, is_dropped: fn(u64, u64, MessageKind) -> bool) {
        let rule = move |from, to, kind| match is_dropped(from, to, kind) {
            true => FaultAction::Drop,
            false => FaultAction::Pass,
        };
        *self.rule.lock().unwrap() = Some(Box::new(rule));
    }

    pub fn set(&self, rule: Option<Rule>) {
        *self.rule.lock().unwrap() = rule.map(|rule| Box::new(rule) as BoxedRule);
    }

    /// Returns how many messages of this kind `from` has sent.
    pub fn sent(&self, from: u64, kind: MessageKind) -> usize {
        let messages = self.sent.lock().unwrap();
        messages
            .iter()
            .filter(|sent| **sent == (from, kind))
            .count()
    }
}

impl Faults for FaultInjector {
    fn before(&self, from: u64, to: u64, kind: MessageKind) -> FaultAction {
        self.sent.lock().unwrap().push((from, kind));
        self.rule
            .lock()
            .unwrap()
            .as_ref()
            .map_or(FaultAction::Pass, |rule| rule(from, to, kind))
    }
}

/// Starts a three-member cluster whose messages pass through a `FaultInjector`.
pub async fn cluster_with_faults() -> (TestCluster, Arc<FaultInjector>, Vec<Host>) {
    form_with_faults(TestCluster::new()).await
}

/// Like `cluster_with_faults`, for a test that needs no election. A pause cannot depose member 1.
pub async fn stable_cluster_with_faults() -> (TestCluster, Arc<FaultInjector>, Vec<Host>) {
    form_with_faults(TestCluster::with_long_leases()).await
}

async fn form_with_faults(
    mut cluster: TestCluster,
) -> (TestCluster, Arc<FaultInjector>, Vec<Host>) {
    let faults = FaultInjector::install(&mut cluster);
    let hosts = cluster.form(3).await;
    put(&hosts[0], "a", "1").await.unwrap();
    // A member that is isolated before it learns that it is a voter would never campaign.
    assert_converged(&hosts.iter().collect::<Vec<_>>()).await;
    (cluster, faults, hosts)
}

/// Waits until member 2 or 3 is the leader and has a quorum, and returns it.
async fn wait_for_successor(hosts: &[Host]) -> &Host {
    let others = &hosts[1..];
    let is_leader = |host: &&Host| host.member.view().role == Role::Leader;
    eventually("member 2 or 3 is the leader", || {
        others.iter().any(|host| is_leader(&host))
    })
    .await;
    let leader = others.iter().find(is_leader).unwrap();
    wait_until_leader(leader).await;
    leader
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_is_replaced_and_rejoins_as_follower() {
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    faults.drop_if(|from, to, _| from == 1 || to == 1);
    let leader = wait_for_successor(&hosts).await;
    put(leader, "a", "2").await.unwrap();
    let result = put(&hosts[0], "a", "lost").await;
    assert_eq!(result, Err(WriteError::NotWritten(Unavailable::QuorumLost)));
    faults.set(None);
    eventually("the old leader is a follower", || {
        hosts[0].member.view().role == Role::Follower
    })
    .await;
    assert_converged(&[leader, &hosts[0], &hosts[1], &hosts[2]]).await;
    assert_eq!(
        hosts[0].app.rows().get(b"a".as_slice()),
        Some(&b"=2".to_vec())
    );
}

/// The leader's heartbeats still arrive, so the followers start an election only because a leader
/// without a quorum pauses them (openraft's `quorum_loss_probe_interval`).
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_can_send_but_not_receive_is_replaced() {
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    faults.drop_if(|_, to, _| to == 1);
    let leader = wait_for_successor(&hosts).await;
    put(leader, "a", "2").await.unwrap();
    faults.set(None);
    assert_converged(&[leader, &hosts[0], &hosts[1], &hosts[2]]).await;
}

/// Each retry of an unacknowledged entry would also keep the followers from starting an election.
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_cannot_receive_pauses_replication() {
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    faults.drop_if(|_, to, _| to == 1);
    let write = hosts[0]
        .member
        .propose(support::payload("a", "2"), Duration::from_millis(100));
    assert!(write.await.is_err());
    let leader = wait_for_successor(&hosts).await;
    put(leader, "a", "3").await.unwrap();
}

/// Pre-vote must keep an isolated member from raising its term and deposing the leader when it
/// reconnects.
#[tokio::test(start_paused = true)]
async fn isolated_follower_does_not_depose_the_leader() {
    pace_clock();
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    let term = hosts[0].member.view().term;
    faults.drop_if(|from, to, _| from == 3 || to == 3);
    eventually("member 3 sends repeated pre-votes", || {
        faults.sent(3, MessageKind::PreVote) > 6
    })
    .await;
    assert_eq!(faults.sent(3, MessageKind::Vote), 0);
    assert!(
        hosts[2].member.leader_contact_age().unwrap()
            > Duration::from_millis(TIMING.election_max_ms)
    );
    faults.set(None);
    put(&hosts[0], "a", "2").await.unwrap();
    assert_converged(&[&hosts[0], &hosts[2]]).await;
    let view = hosts[0].member.view();
    assert_eq!((view.term, view.role), (term, Role::Leader));
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_request_times_out() {
    let (_cluster, faults, hosts) = stable_cluster_with_faults().await;
    faults.drop_if(|_, _, kind| kind == MessageKind::Application);
    let limit = Duration::from_millis(300);
    let client = hosts[1].member.peer_client();
    let result = assert_returns_by(limit, client.request(1, get("/health"), limit)).await;
    assert!(
        matches!(result, Err(PeerError::NoResponse { to: 1, .. })),
        "{result:?}"
    );
}

/// If such a member became the leader, every request forwarded to it would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn member_without_inbound_connectivity_is_not_elected() {
    let mut cluster = TestCluster::new();
    let hosts = cluster.form(3).await;
    assert_converged(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    // Give the others an address for member 2 that has no listener, as if member 2 had announced
    // it.
    let dead_address = "127.0.0.1:1";
    for host in [&hosts[0], &hosts[2]] {
        host.member.peer_client().set_address(2, dead_address);
    }
    hosts[0].member.shutdown().await;
    let mut view = hosts[1].member.watch();
    let elected = view.wait_for(|progress| progress.role == Role::Leader);
    let elected = tokio::time::timeout(Duration::from_secs(5), elected).await;
    assert!(
        elected.is_err(),
        "member 2 was elected although member 3 cannot connect to it"
    );
    // Once member 3 can reach member 2 again, the two elect a leader.
    hosts[2]
        .member
        .peer_client()
        .set_address(2, &hosts[1].address);
    let mut view = hosts[1].member.watch();
    let new_leader = view.wait_for(|progress| progress.leader.is_some_and(|leader| leader != 1));
    let new_leader = tokio::time::timeout(LONG_TIMEOUT, new_leader).await;
    assert!(
        new_leader.is_ok(),
        "no leader was elected after member 2 became reachable"
    );
}

/// A removed host may still hold the CA key and issue itself a certificate in a member's name.
#[tokio::test(flavor = "multi_thread")]
async fn a_members_name_with_another_key_is_refused() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(2).await;
    // Record member 2's public key in the membership.
    let known_request = Signing::create().unwrap();
    let node_with_key = |key| support::node_with(2, &hosts[1].address, key);
    let key = public_key_hash(&known_request.csr_pem).unwrap();
    let update = hosts[0]
        .member
        .set_node(2, node_with_key(Some(key)), LONG_TIMEOUT);
    update.await.unwrap();
    let credentials = |request: &Signing| {
        let hosts = ["127.0.0.1".to_owned()];
        let issued = cluster
            .authority
            .issue(&request.csr_pem, CLUSTER, 2, &hosts, now());
        Credentials {
            authority_pem: cluster.authority.certificate_pem.clone(),
            certificate_pem: issued.unwrap(),
            key_pem: request.key_pem.clone(),
        }
    };
    // Both certificates are valid and name member 2, but only one has the recorded key.
    let impostor = credentials(&Signing::create().unwrap());
    for (credentials, status) in [
        (impostor, StatusCode::FORBIDDEN),
        (credentials(&known_request), StatusCode::OK),
    ] {
        let caller = outsider(2, CLUSTER, credentials, &hosts[0]).await;
        let response = get_from_member_1(&caller.member.peer_client(), "/health").await;
        assert_eq!(response.unwrap().0, status);
        caller.member.shutdown().await;
    }
}

/// Simulates followers that are distant or have busy disks.
#[tokio::test(flavor = "multi_thread")]
async fn entries_that_take_longer_than_a_heartbeat_are_committed() {
    let (_cluster, faults, hosts) = stable_cluster_with_faults().await;
    faults.set(Some(|_, _, kind| match kind {
        MessageKind::Append => FaultAction::Delay(Duration::from_millis(2 * TIMING.heartbeat_ms)),
        _ => FaultAction::Pass,
    }));
    put(&hosts[0], "slow", "1").await.unwrap();
}
