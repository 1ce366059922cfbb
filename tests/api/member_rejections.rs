//! Rejection cases for requests from another member, its host agent or a joining node.
//!
//! The requests go to the member listener, with a member certificate or, for a join, without one. A
//! few cases, such as forming a cluster, are submitted by the member's own daemon. The table in
//! `main.rs` pairs each case with the `Refusal` that it triggers, and runs it.
//!
//! Many cases concern permits. The leader first commits a grant, its decision to update a node. The
//! node's host then requests a drain permit and a restart permit, which are short leases for those
//! steps. `Rig::granted` stops after the grant for the second node, and `Rig::permitted` after its
//! drain permit.

use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, Command, JoinCluster, PausePlan, RevertNode, Tick,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::{GRANT_AGE_MAX, NODES_MAX};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Observation, Report};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_raft::network::{JOIN, request_join};
use aegis_updates_raft::pki::{Request, fingerprint, public_key_hash};
use aegis_updates_server::testing::wire::{
    JoinRequest, JoinResponse, PermitRequest, PermitResponse, SubmitRequest, SubmitResponse,
};
use aegis_updates_server::testing::{WriteError, call_peer, wire};
use aegis_updates_testbed::chaos::harness::bootstrap::founder;
use aegis_updates_testbed::in_process::fixtures::{
    PLAN, healthy_database, join_token, joiner, node_name, spec, submission,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig, TIMEOUT};
use http::Request as Message;
use hyper::body::Bytes;

use crate::test_peer::start_peer;

const SECOND_MEMBER: MemberId = MemberId(2);

/// A request to the member under test, which runs in a `Rig` and has the ID `ME`.
pub enum MemberRequest {
    /// A join request.
    Join(JoinCluster),
    /// A permit request from the host of the second node.
    Permit(Permit),
    /// A status report from a host, sent by the second member.
    Observe(Observation),
    /// A command from the member's own daemon.
    Local(Box<Command>),
}

impl MemberRequest {
    /// Sends the request and returns its rejection. Panics on any other outcome.
    pub async fn send(self, rig: &Rig) -> Refusal {
        match self {
            Self::Join(joiner) => match join(rig, joiner).await {
                JoinResponse::NotAdmitted(WriteError::Refused(refusal)) => refusal,
                other => panic!("expected a rejection, got {other:?}"),
            },
            Self::Permit(permit) => {
                let payload = PermitRequest {
                    node: node_name(2),
                    permit,
                };
                match send_as_peer(rig, wire::PERMIT, &payload).await {
                    PermitResponse::Err(WriteError::Refused(refusal)) => refusal,
                    other => panic!("expected a rejection, got {other:?}"),
                }
            }
            Self::Observe(observation) => {
                let payload = SubmitRequest {
                    actor: Principal::Member {
                        member: SECOND_MEMBER,
                    },
                    reason: None,
                    request: None,
                    command: Command::Observe(observation),
                    within_ms: 5_000,
                };
                match send_as_peer(rig, wire::SUBMIT, &payload).await {
                    SubmitResponse::Err(WriteError::Refused(refusal)) => refusal,
                    other => panic!("expected a rejection, got {other:?}"),
                }
            }
            Self::Local(command) => {
                let replica = rig.member_service.replica();
                match replica.submit(replica.member_request(*command)).await {
                    Err(WriteError::Refused(refusal)) => refusal,
                    other => panic!("expected a rejection, got {other:?}"),
                }
            }
        }
    }
}

/// Sends `payload` to the member listener with the second member's certificate.
async fn send_as_peer<A: serde::Serialize, T: serde::de::DeserializeOwned>(
    rig: &Rig,
    path: &str,
    payload: &A,
) -> T {
    let second = start_peer(SECOND_MEMBER.0, &rig.authority, &rig.peer).await;
    let peers = second.member.peer_client();
    let response = call_peer(&peers, ME, path, payload, TIMEOUT).await.unwrap();
    second.member.shutdown().await;
    response
}

/// Sends a join request without a certificate, for a new key.
async fn join(rig: &Rig, mut joiner: JoinCluster) -> JoinResponse {
    let csr_pem = Request::create().unwrap().csr_pem;
    joiner.key = Some(Digest::from_bytes(public_key_hash(&csr_pem).unwrap()));
    let payload = JoinRequest {
        owned_by: None,
        joiner,
        csr_pem,
    };
    let request = Message::post(JOIN)
        .body(Bytes::from(wire::encode(&payload).unwrap()))
        .unwrap();
    let ca = fingerprint(&rig.authority.certificate_pem).unwrap();
    let response = request_join(&rig.peer, ca, request, TIMEOUT).await.unwrap();
    wire::decode(response.body()).unwrap()
}

/// A prepared cluster, and a request that it must reject.
pub type Case = (Rig, MemberRequest);

/// Returns the case in which node 2 requests a permit while every node is healthy.
fn request_permit(rig: Rig, kind: PermitKind, attempt: u64) -> Case {
    rig.send_health_samples();
    let permit = rig.permit(kind, attempt);
    (rig, MemberRequest::Permit(permit))
}

pub async fn not_formed() -> Case {
    let payload = MemberRequest::Join(joiner(2, Digest::of(b"secret")));
    (Rig::unformed().await, payload)
}

pub async fn already_formed() -> Case {
    let founder = founder("another", node_name(1));
    (
        Rig::with_nodes(1).await,
        MemberRequest::Local(Box::new(Command::FormCluster(founder))),
    )
}

pub async fn bad_join_token() -> Case {
    let payload = MemberRequest::Join(joiner(2, Digest::of(b"guessed")));
    (Rig::with_nodes(1).await, payload)
}

/// A different host, recognizable by its nonce, tries to join under the second node's name.
pub async fn name_taken() -> Case {
    let rig = Rig::with_nodes(2).await;
    let secret = Digest::of(b"secret");
    rig.must_apply(ME, join_token("join-9", secret)).await;
    let duplicate_joiner = JoinCluster {
        nonce: Digest::of(b"of another host"),
        ..joiner(2, secret)
    };
    (rig, MemberRequest::Join(duplicate_joiner))
}

/// Covers separate hosts that all advertise the same database address, such as 127.0.0.1.
pub async fn address_taken() -> Case {
    let rig = Rig::with_nodes(2).await;
    let secret = Digest::of(b"secret");
    rig.must_apply(ME, join_token("join-9", secret)).await;
    let duplicate_joiner = JoinCluster {
        address: joiner(2, secret).address,
        ..joiner(3, secret)
    };
    (rig, MemberRequest::Join(duplicate_joiner))
}

/// Fills the cluster to `NODES_MAX` nodes. Node 9,999 has a valid join token but is one too many.
pub async fn too_many_nodes() -> Case {
    let rig = Rig::with_nodes(1).await;
    let secret = |number: u64| Digest::of(&number.to_be_bytes());
    let node_numbers = 2..=NODES_MAX as u64;
    let tokens = node_numbers
        .clone()
        .chain([9_999])
        .map(|number| submission(ME, join_token(&format!("join-{number}"), secret(number))));
    rig.must_apply_all(tokens).await;
    let join = |number| submission(ME, Command::JoinCluster(joiner(number, secret(number))));
    rig.must_apply_all(node_numbers.map(join)).await;
    (rig, MemberRequest::Join(joiner(9_999, secret(9_999))))
}

/// The permit names an old generation. A node's generation increases whenever it gets a new desired
/// state, here through the revert.
pub async fn stale_generation() -> Case {
    let rig = Rig::granted().await;
    // Build the first attempt's permit request before the revert makes it stale.
    let stale_permit = rig.permit(PermitKind::Drain, 1);
    let current_generation = rig.node(2).generation;
    let revert = Command::RevertNode(RevertNode {
        node: node_name(2),
        expected_generation: current_generation,
    });
    rig.must_apply(ME, revert).await;
    rig.send_health_samples();
    (rig, MemberRequest::Permit(stale_permit))
}

/// A report with the same sequence number is already committed.
pub async fn stale_report() -> Case {
    let rig = Rig::with_nodes(3).await;
    let observation = rig.observation(2, healthy_database(), Report::Noticed(Notice::Changed));
    rig.commit_report(2, healthy_database(), Report::Noticed(Notice::Changed))
        .await;
    (rig, MemberRequest::Observe(observation))
}

/// The second member sends a report about the third node.
pub async fn foreign_report() -> Case {
    let rig = Rig::with_nodes(3).await;
    let observation = rig.observation(3, healthy_database(), Report::Noticed(Notice::Changed));
    (rig, MemberRequest::Observe(observation))
}

/// The host has already reported the result of this update, so it gets no further permit.
pub async fn permit_answered() -> Case {
    let rig = Rig::granted().await;
    let intent_result = IntentResult::GrantReturned {
        reason: "no permit was granted".to_owned(),
    };
    let final_report = Report::Finished {
        outcome: intent_result,
        used_restart_permit: false,
    };
    rig.commit_report(2, healthy_database(), final_report).await;
    request_permit(rig, PermitKind::Drain, 1)
}

/// Triggers `PermitOutOfOrder`: the host requests a restart permit before a drain permit.
pub async fn begin_out_of_order() -> Case {
    let rig = Rig::granted().await;
    request_permit(rig, PermitKind::Restart, 1)
}

/// In a hard fork, all nodes restart together. One node requests its restart permit before the
/// others are drained.
pub async fn not_in_step() -> Case {
    let strategy = Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let rig = Rig::staged_with(strategy).await;
    rig.must_apply(ME, Command::Grant(rig.grant(2, &[1, 2, 3])))
        .await;
    let node = node_name(2);
    let permit = rig.permit(PermitKind::Drain, 1);
    let drain = Command::AcceptPermit(AcceptPermit { node, permit });
    rig.must_apply(MemberId(2), drain).await;
    request_permit(rig, PermitKind::Restart, 2)
}

/// Triggers `PermitRepeated`: the host requests the drain permit that it already holds.
pub async fn begin_repeated() -> Case {
    let rig = Rig::permitted().await;
    request_permit(rig, PermitKind::Drain, 1)
}

pub async fn plan_not_in_progress() -> Case {
    let rig = Rig::granted().await;
    rig.must_apply(ME, Command::PausePlan(PausePlan { plan: PLAN }))
        .await;
    request_permit(rig, PermitKind::Drain, 1)
}

/// Triggers `GrantOfOldTerm`: the grant was committed before the leader's current term.
pub async fn take_of_old_term() -> Case {
    let rig = Rig::granted().await.restart().await;
    rig.open_term().await;
    request_permit(rig, PermitKind::Drain, 1)
}

/// Triggers `GrantTooOld`: the host requests a permit more than `GRANT_AGE_MAX` after the grant.
pub async fn take_too_old() -> Case {
    let rig = Rig::granted().await;
    let tick = submission(ME, Command::Tick(Tick { previous_ms: 1 }));
    // A grant's age is measured on the replicated run-time clock, which one entry advances by at
    // most two seconds.
    let Millis(age) = GRANT_AGE_MAX;
    for _ in 0..=age / 2_000 {
        let timed_tick = Submission {
            elapsed_ms: 2_000,
            ..tick.clone()
        };
        rig.append(&timed_tick).await.unwrap();
    }
    request_permit(rig, PermitKind::Drain, 1)
}

/// If approvals are required, a plan needs an identifiable author. A command from a host could come
/// from any local user.
pub async fn maker_unknown() -> Case {
    let rig = Rig::with_nodes(3).await;
    crate::client_rejections::require_approvals(&rig).await;
    let create = Command::CreatePlan(spec(None, Strategy::default()));
    (rig, MemberRequest::Local(Box::new(create)))
}
