//! Fuzzing support for the messages under `/raft/`: a decoder for each message type, and valid
//! samples. The decoders use the same code as the request handlers. Only the fuzz tests use this
//! module.

use std::collections::BTreeMap;
use std::io;

use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::lateness::SendTime;
use super::wire::{
    AppendRequest, AppendResponse, ChunkResponse, InstallRequest, InstallResponse,
    ReadIndexRequest, ReadIndexResponse, TransferRequest, TransferResponse, WireVoteRequest,
    WireVoteResponse,
};
use crate::application::{Membership, Node, Payload};
use crate::encoding::{decode, encode};
use crate::history::History;
use crate::store::{Chunk, ClockReading};
use crate::types::{
    Entry, EntryRecord, LogIdRecord, MembershipRecord, PayloadRecord, SnapshotMeta,
    SnapshotMetaRecord, Types, Vote,
};

/// Decodes a message as its receiver would, converts it to openraft's type if there is one, and
/// encodes it again.
pub type RoundTrip = fn(&[u8]) -> io::Result<Vec<u8>>;

/// The round-trip function for each message type.
pub const ROUND_TRIPS: [RoundTrip; 13] = [
    vote,
    append,
    transfer,
    install,
    record,
    round_trip::<Chunk>,
    round_trip::<ReadIndexRequest>,
    round_trip::<WireVoteResponse>,
    round_trip::<AppendResponse>,
    round_trip::<TransferResponse>,
    round_trip::<InstallResponse>,
    round_trip::<ReadIndexResponse>,
    round_trip::<ChunkResponse>,
];

/// Returns valid messages, each with its index in `ROUND_TRIPS`. The log entries in them carry
/// `payloads`.
pub fn samples(payloads: &[Vec<u8>]) -> io::Result<Vec<(u8, Vec<u8>)>> {
    let vote = Vote::new_committed(3, 1);
    let vote_record = || vote.into();
    let mut samples = request_samples(vote, &records(payloads))?;
    samples.extend([
        (6, encode(&ReadIndexRequest { timeout_ms: 2_000 })?),
        (8, encode(&AppendResponse::HigherVote(vote_record()))?),
        (9, encode(&TransferResponse::Permitted)?),
        (10, encode(&InstallResponse::Vote(vote_record()))?),
        (11, encode(&ReadIndexResponse::Index(17))?),
        (12, encode(&ChunkResponse { bytes: 17 })?),
    ]);
    Ok(samples)
}

/// The log ID that precedes the sample entries.
const LAST_LOG_ID: LogIdRecord = LogIdRecord {
    term: 3,
    leader: 1,
    index: 17,
};

fn membership() -> Membership {
    let node = |id: u64| {
        let name = format!("node-{id}");
        let peer_addr = format!("127.0.0.1:{id}");
        let node = Node {
            name,
            peer_addr,
            key: None,
        };
        (id, node)
    };
    Membership {
        voters: vec![[1, 2].into(), [1, 2, 3].into()],
        nodes: (1..=3).map(node).collect::<BTreeMap<_, _>>(),
    }
}

/// Returns a blank entry, a membership entry and one entry per payload.
fn records(payloads: &[Vec<u8>]) -> Vec<EntryRecord> {
    let mut bodies = vec![
        PayloadRecord::FirstOfTerm,
        PayloadRecord::Membership(membership()),
    ];
    bodies.extend(
        payloads
            .iter()
            .cloned()
            .map(Payload::new)
            .map(PayloadRecord::Normal),
    );
    let record = |(at, body)| {
        let index = LAST_LOG_ID.index + 1 + at as u64;
        let at = LogIdRecord {
            index,
            ..LAST_LOG_ID
        };
        EntryRecord {
            log_id: at,
            payload: body,
        }
    };
    bodies.into_iter().enumerate().map(record).collect()
}

/// Returns a sample of each request that carries a vote, a snapshot chunk, and each of `records`.
/// The numbers are indexes into `ROUND_TRIPS`.
fn request_samples(vote: Vote, records: &[EntryRecord]) -> io::Result<Vec<(u8, Vec<u8>)>> {
    let last = Some(LAST_LOG_ID.into());
    let vote_request = VoteRequest {
        vote,
        last_log_id: last,
        leadership_transfer_from: Some(Vote::new_committed(2, 2)),
    };
    let entries = records.iter().cloned().map(Entry::try_from);
    let append = AppendEntriesRequest {
        vote,
        prev_log_id: last,
        entries: entries.collect::<Result<_, _>>()?,
        leader_commit: last,
    };
    let sent = SendTime::from(ClockReading {
        boot_id: "boot".to_owned(),
        boottime_ms: 12_345,
        wall_ms: 0,
    });
    let transfer = TransferLeaderRequest::<Types>::new(vote, 2, last);
    let sha256 = [7; 32];
    let install = InstallRequest {
        history: History::default(),
        vote: vote.into(),
        meta: SnapshotMetaRecord {
            last_log_id: Some(LAST_LOG_ID),
            last_membership: MembershipRecord {
                log_id: Some(LAST_LOG_ID),
                membership: membership(),
            },
        },
        sha256,
        bytes: 1 << 20,
    };
    let chunk = Chunk {
        sha256,
        offset: 512,
        bytes: vec![1; 64],
    };
    let mut samples = vec![
        (0, encode(&WireVoteRequest::from(vote_request))?),
        (
            1,
            encode(&AppendRequest::new(append, sent, History::default()))?,
        ),
        (2, encode(&TransferRequest::from(transfer))?),
        (3, encode(&install)?),
        (5, encode(&chunk)?),
    ];
    for record in records {
        samples.push((4, encode(record)?));
    }
    Ok(samples)
}

fn round_trip<T: Serialize + DeserializeOwned>(body: &[u8]) -> io::Result<Vec<u8>> {
    encode(&decode::<T>("message", body)?)
}

fn vote(body: &[u8]) -> io::Result<Vec<u8>> {
    let request: WireVoteRequest = decode("message", body)?;
    // A voter that follows the leader of the preceding term keeps the transfer flag.
    let current = Vote::new_committed(request.vote.term.saturating_sub(1), 2);
    encode(&WireVoteRequest::from(request.into_request(current.into())))
}

fn append(body: &[u8]) -> io::Result<Vec<u8>> {
    let request: AppendRequest = decode("message", body)?;
    let history = request.history.clone();
    let (sent, age_ms) = (request.sent.clone(), request.age_ms);
    let mut request = AppendRequest::new(request.try_into()?, sent, history);
    request.age_ms = age_ms;
    encode(&request)
}

fn transfer(body: &[u8]) -> io::Result<Vec<u8>> {
    let request: TransferRequest = decode("message", body)?;
    encode(&TransferRequest::from(
        TransferLeaderRequest::<Types>::from(request),
    ))
}

fn install(body: &[u8]) -> io::Result<Vec<u8>> {
    let request: InstallRequest = decode("message", body)?;
    let meta = SnapshotMeta::try_from(request.meta)?;
    encode(&InstallRequest {
        meta: SnapshotMetaRecord::from(&meta),
        ..request
    })
}

/// Round-trips a log entry, which has the same encoding on disk.
fn record(body: &[u8]) -> io::Result<Vec<u8>> {
    let record: EntryRecord = decode("message", body)?;
    encode(&EntryRecord::from(Entry::try_from(record)?))
}
