//! Tests election behaviour that an openraft upgrade could break without causing a compile error:
//! the adaptive election timeout, and the vote request flag that lets a leadership transfer
//! override the leader lease. The tests run a three-member, in-process cluster that member 1 leads.

use std::time::Duration;

use aegis_updates_raft::member::TransferError;
use aegis_updates_raft::network::{FaultAction, MessageKind};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::network::{FaultInjector, cluster_with_faults, send_vote};
use crate::paced_clock::pace_clock;
use crate::support::{
    Host, LONG_TIMEOUT, TIMING, TestCluster, assert_converged, eventually, put, wait_until_leader,
};

/// The upper limit of the adaptive election timeout.
const ADAPTIVE_TIMEOUT_MAX: Duration = Duration::from_secs(3);

#[tokio::test(start_paused = true)]
async fn election_timeout_grows_after_a_heartbeat_gap() {
    pace_clock();
    let fixed_timeout_max = Duration::from_millis(2 * TIMING.election_max_ms);
    assert!(fixed_timeout_max < ADAPTIVE_TIMEOUT_MAX);
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    let contact_age = || hosts[2].member.leader_contact_age().unwrap();

    // The timeout is three times the longest recent gap, so this gap raises it to its limit.
    let gap = ADAPTIVE_TIMEOUT_MAX / 3;
    faults.drop_if(|from, to, _| from == 3 || to == 3);
    eventually("member 3 misses heartbeats", || contact_age() > gap).await;
    faults.set(None);
    eventually("member 3 receives a heartbeat", || contact_age() < gap).await;
    put(&hosts[0], "a", "2").await.unwrap();
    assert_converged(&[&hosts[0], &hosts[2]]).await;

    // Isolate member 3 again. It must now wait for the raised timeout before it campaigns.
    let pre_votes = faults.sent(3, MessageKind::PreVote);
    faults.drop_if(|from, to, _| from == 3 || to == 3);
    eventually("member 3 starts a pre-vote", || {
        faults.sent(3, MessageKind::PreVote) > pre_votes
    })
    .await;
    let waited = contact_age();
    assert!(
        waited >= ADAPTIVE_TIMEOUT_MAX,
        "member 3 campaigned after only {waited:?}"
    );
}

/// Only the old leader can campaign, so it must abandon the transfer.
#[tokio::test(flavor = "multi_thread")]
async fn leader_campaigns_after_a_lost_transfer() {
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    faults.set(Some(|from, _, kind| match (from, kind) {
        (_, MessageKind::TransferLeader) | (2 | 3, MessageKind::PreVote) => FaultAction::Refuse,
        _ => FaultAction::Pass,
    }));
    let result = hosts[0].member.transfer_leader(2, LONG_TIMEOUT).await;
    assert!(
        matches!(
            result,
            Err(TransferError::OtherLeaderElected { leader: 1, .. })
        ),
        "{result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn member_does_not_campaign_before_its_store_is_checked() {
    let (mut cluster, faults, hosts) = cluster_with_faults().await;
    faults.set(Some(|_, _, _| FaultAction::Refuse));
    hosts[0].member.shutdown().await;
    let requests = |id| faults.sent(id, MessageKind::PreVote) + faults.sent(id, MessageKind::Vote);
    let (first_before, second_before) = (requests(1), requests(2));
    let _restarted = cluster.start(1).await;
    // At most four of these eight rounds are fast. Each of the others takes an election timeout.
    eventually("member 2 has campaigned repeatedly", || {
        requests(2) >= second_before + 16
    })
    .await;
    assert_eq!(requests(1), first_before);
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_change_waits_for_the_new_leaders_first_commit() {
    let mut cluster = TestCluster::with_long_leases();
    let faults = FaultInjector::install(&mut cluster);
    let hosts = cluster.form(3).await;
    faults.allow(|from, _, kind| (from, kind) != (2, MessageKind::Append));
    hosts[0]
        .member
        .transfer_leader(2, LONG_TIMEOUT)
        .await
        .unwrap();
    wait_until_leader(&hosts[1]).await;
    let heal = async { faults.set(None) };
    let (result, ()) = tokio::join!(hosts[1].member.demote(3, LONG_TIMEOUT), heal);
    assert_eq!(result, Ok(()));
}

/// Voters normally reject candidates while they hold a lease for the current leader. A request with
/// the transfer flag must be granted anyway.
#[tokio::test(flavor = "multi_thread")]
async fn released_transfer_flag_overrides_the_leader_lease() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(3).await;
    let index = hosts[0].member.read_index(LONG_TIMEOUT).await.unwrap();
    for host in &hosts {
        host.member
            .wait_until_applied(index, LONG_TIMEOUT)
            .await
            .unwrap();
    }
    let term = hosts[0].member.view().term;

    // Member 1 holds the leader's quorum lease, and member 3 holds a follower's lease.
    for voter in [1, 3] {
        // The last argument is the `leadership_transfer` flag.
        assert!(!request_vote(&hosts[1], voter, term, false).await);
        assert!(request_vote(&hosts[1], voter, term, true).await);
    }
}

/// Requests a vote for the term after `term`. Returns
/// whether it was granted.
async fn request_vote(candidate: &Host, voter: u64, term: u64, leadership_transfer: bool) -> bool {
    #[derive(Serialize)]
    struct WireVote {
        term: u64,
        node: u64,
        committed: bool,
    }
    #[derive(Serialize)]
    struct WireLogId {
        term: u64,
        leader: u64,
        index: u64,
    }
    #[derive(Serialize)]
    struct VoteRequest {
        ballot: WireVote,
        last: Option<WireLogId>,
        leadership_transfer: bool,
        history: [u8; 0],
    }
    #[derive(Deserialize)]
    struct VoteResponse {
        granted: bool,
    }
    let body = rmp_serde::to_vec_named(&VoteRequest {
        ballot: WireVote {
            term: term + 1,
            node: candidate.member.id(),
            committed: false,
        },
        last: Some(WireLogId {
            term,
            leader: 1,
            index: candidate.member.view().last_log.unwrap(),
        }),
        leadership_transfer,
        history: [],
    });
    let response = send_vote(candidate, voter, body.unwrap()).await;
    assert_eq!(response.status(), StatusCode::OK);
    let response: VoteResponse = rmp_serde::from_slice(response.body()).unwrap();
    response.granted
}
