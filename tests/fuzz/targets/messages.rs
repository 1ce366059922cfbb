//! Fuzzes the messages between cluster members, both Raft's (`raft_bodies`) and the daemon's own
//! (`peer_bodies`). A message that decodes must survive a round trip.
//!
//! An input is one byte that selects the message type, followed by the body. The seeds use a subset
//! of the log entries from simulation runs.

use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, JoinCluster};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_raft::network::bodies;
use aegis_updates_server::testing::encode_submission;
use aegis_updates_server::testing::wire::{
    CertifyRequest, ExplainResponse, HostCheckRequest, HostsResponse, JoinRequest, JoinResponse,
    MembershipRequest, MembershipResponse, PermitRequest, PermitResponse, PreviewRequest,
    PreviewResponse, RotateCaRequest, SampleRequest, SampleResponse, SubmitRequest, SubmitResponse,
    decode, encode,
};
use aegis_updates_testbed::chaos::harness::helpers::healthy_sample;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::corpus::entry_samples;
use crate::runner::{Target, Verdict};

/// Decodes a body as one message type and encodes it again.
type RoundTripFn = fn(&[u8]) -> Result<Vec<u8>, String>;

#[test]
fn raft_bodies() {
    let payloads: Vec<_> = entry_samples()
        .iter()
        .step_by(29)
        .map(|entry_sample| {
            encode_submission(&entry_sample.submission).expect("failed to encode a sample entry")
        })
        .collect();
    let sample_bodies = bodies::samples(&payloads).expect("failed to encode the sample messages");
    let reencode = |kind: usize, body: &[u8]| {
        let round_trip = bodies::ROUND_TRIPS[kind % bodies::ROUND_TRIPS.len()];
        round_trip(body).map_err(|error| error.to_string())
    };
    let target = Target {
        name: "raft_bodies",
        seeds: sample_bodies
            .into_iter()
            .map(|(kind, body)| tag_message(kind, body))
            .collect(),
        codec: None,
        inputs: 40_000,
        check: &|_, bytes| check_input(bytes, &reencode),
    };
    target.run();
}

#[test]
fn peer_bodies() {
    let kinds: [RoundTripFn; 17] = [
        round_trip::<SubmitRequest>,
        round_trip::<SubmitResponse>,
        round_trip::<PermitRequest>,
        round_trip::<PermitResponse>,
        round_trip::<SampleRequest>,
        round_trip::<SampleResponse>,
        round_trip::<ExplainResponse>,
        round_trip::<HostsResponse>,
        round_trip::<PreviewRequest>,
        round_trip::<PreviewResponse>,
        round_trip::<HostCheckRequest>,
        round_trip::<MembershipRequest>,
        round_trip::<MembershipResponse>,
        round_trip::<JoinRequest>,
        round_trip::<JoinResponse>,
        round_trip::<CertifyRequest>,
        round_trip::<RotateCaRequest>,
    ];
    let reencode = |kind: usize, body: &[u8]| kinds[kind % kinds.len()](body);
    let target = Target {
        name: "peer_bodies",
        seeds: peer_seeds(),
        codec: None,
        inputs: 40_000,
        check: &|_, bytes| check_input(bytes, &reencode),
    };
    target.run();
}

/// Builds an input: one byte that selects the message type, followed by the body.
fn tag_message(kind: u8, body: Vec<u8>) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend(body);
    bytes
}

/// Decodes a body as the message type with this index, and encodes it again.
type RoundTripByKind<'a> = dyn Fn(usize, &[u8]) -> Result<Vec<u8>, String> + 'a;

fn check_input(bytes: &[u8], reencode: &RoundTripByKind) -> Result<Verdict, String> {
    let Some((kind, body)) = bytes.split_first() else {
        return Ok(Verdict::Undecodable);
    };
    let kind = usize::from(*kind);
    let Ok(encoded) = reencode(kind, body) else {
        return Ok(Verdict::Undecodable);
    };
    match reencode(kind, &encoded) {
        Ok(round_trip) if round_trip == encoded => Ok(Verdict::Accepted),
        other => Err(format!(
            "encoded as {encoded:?}, but as {other:?} after a round trip"
        )),
    }
}

fn round_trip<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<Vec<u8>, String> {
    decode::<T>(body)
        .and_then(|message| encode(&message))
        .map_err(|error| error.to_string())
}

/// Builds the seeds for `peer_bodies`. Each number passed to `tag_message` is the index of the
/// message type in that test's list.
fn peer_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for entry_sample in entry_samples().into_iter().step_by(5) {
        let submission = entry_sample.submission;
        match &submission.command {
            Command::CreatePlan(spec) => seeds.push(tag_message(
                8,
                bytes(&PreviewRequest { spec: spec.clone() }),
            )),
            Command::AcceptPermit(AcceptPermit { node, permit }) => {
                let (node, permit) = (node.clone(), permit.clone());
                seeds.push(tag_message(2, bytes(&PermitRequest { node, permit })));
            }
            _ => {}
        }
        let request = SubmitRequest {
            actor: Principal::Token {
                id: "admin-1".to_owned(),
                role: Role::Admin,
            },
            reason: submission.reason,
            request: submission.request,
            command: submission.command,
            within_ms: 2_000,
        };
        seeds.push(tag_message(0, bytes(&request)));
    }
    // Add a health sample, a join request and a certificate request, which the log entries do not
    // provide.
    let sample = Sample {
        version: Some("1.0.0".to_owned()),
        digest: Some(Digest::of(b"old")),
        ..healthy_sample()
    };
    let node = "node-1".parse().expect("invalid node name");
    seeds.push(tag_message(
        4,
        bytes(&SampleRequest {
            node,
            sample,
            wall_ms: Some(1_795_000_000_000),
            ca_rotation_step: None,
            is_in_memory: false,
            applied: None,
        }),
    ));
    seeds.extend([
        tag_message(13, join_request()),
        tag_message(15, certify_request()),
    ]);
    seeds
}

fn join_request() -> Vec<u8> {
    let joiner = JoinCluster {
        token: Digest::of(b"token"),
        nonce: Digest::of(b"nonce"),
        node: "node-2".parse().expect("invalid node name"),
        address: "http://127.0.0.1:1".to_owned(),
        api: String::new(),
        peer: "127.0.0.1:1".to_owned(),
        zone: None,
        key: None,
        observe_only: false,
    };
    let csr_pem = "-----BEGIN CERTIFICATE REQUEST-----".to_owned();
    bytes(&JoinRequest {
        owned_by: None,
        joiner,
        csr_pem,
    })
}

fn certify_request() -> Vec<u8> {
    bytes(&CertifyRequest {
        authority: Digest::of(b"new"),
        csr_pem: "-----BEGIN CERTIFICATE REQUEST-----".to_owned(),
    })
}

fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
    encode(value).expect("failed to encode a sample message")
}
