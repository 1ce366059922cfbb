//! Implements openraft's network traits, which send Raft RPCs to other members. Every call has a
//! timeout, because openraft does not cancel a hung call and would stop contacting that member.
//!
//! The RPCs also carry *report numbers*. Each member increments its own number as it writes, and
//! its peers store the highest that they have seen. A member that learns that a peer has a higher
//! number for it knows that its store was restored from an old copy (see `store::reports`).

use std::future::Future;
use std::io::{Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream};
use http::{Method, Request, StatusCode};
use hyper::body::Bytes;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{
    RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId;
use openraft::{LogIdOptionExt, OptionalSend};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::channel::Acceptor;
use super::connections::Lane;
use super::dialer::{CallError, Dialer};
use super::faults::MessageKind;
use super::matched::MatchedIndexes;
use super::piggyback::skip_commit_only_requests;
use super::reachability::Reachability;
use super::wire::{self, AppendResponse, ChunkResponse, InstallResponse};
use crate::application::Node;
use crate::encoding::{decode, encode};
use crate::history::History;
use crate::platform::run_blocking;
use crate::store::{Chunk, Disk, HostClock, RaftSnapshot, SnapshotFile, verify};
use crate::types::{SnapshotMetaRecord, Types, Vote};

/// The size of one snapshot chunk: small enough to hold in memory, and large enough to saturate a
/// link.
const CHUNK_BYTES: usize = 1 << 20;

/// A replication request gets this much more time for each full step of its size, which allows for
/// 4 Mbit/s. Otherwise a large entry would time out at every attempt, and block all later ones.
const APPEND_STEP_TIME: Duration = Duration::from_millis(500);
const APPEND_STEP_BYTES: usize = 256 << 10;

type AppendResults<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

/// The factory for `PeerLink`s, and the state that they share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) dialer: Arc<Dialer>,
    pub(super) acceptor: Acceptor,
    /// Whether a host without a certificate may connect in order to join.
    pub(super) anonymous_join: bool,
    /// The address that this member announces to its peers.
    pub(super) advertised: Option<Arc<str>>,
    /// The timeout for a replication request.
    ///
    /// openraft's own timeout is one heartbeat interval, which a distant follower or one with a
    /// busy disk can never meet. Every attempt would lose its connection and nothing would commit.
    /// A longer timeout is safe because the core does not wait for these calls.
    pub(super) append_timeout: Duration,
    /// The highest log index that each follower has acknowledged.
    pub(super) matched: Arc<MatchedIndexes>,
    pub(super) reachability: Arc<Reachability>,
    pub(super) clock: Arc<dyn HostClock>,
    /// A weak reference, because the network outlives the store and must not keep it open.
    pub(super) disk: Weak<Disk>,
}

/// Sends RPCs to one member over one lane.
pub(crate) struct PeerLink {
    network: Network,
    to: u64,
    lane: Lane,
    /// Whether the member responded to the previous append, and so has compared the whole history.
    /// The next append then carries only the newest term.
    is_compared: bool,
}

impl Network {
    pub(super) fn link(&self, to: u64, lane: Lane) -> PeerLink {
        PeerLink {
            network: self.clone(),
            to,
            lane,
            is_compared: false,
        }
    }

    fn link_to(&self, to: u64, node: &Node, lane: Lane) -> PeerLink {
        self.dialer.set_default_address(to, &node.peer_addr);
        self.link(to, lane)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerLink;

    async fn new_client(&mut self, to: u64, node: &Node) -> PeerLink {
        self.link_to(to, node, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, to: u64, node: &Node) -> PeerLink {
        self.link_to(to, node, Lane::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, to: u64, node: &Node) -> PeerLink {
        self.link_to(to, node, Lane::Snapshot)
    }
}

impl RaftNetworkV2<Types> for PeerLink {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (kind, time_limit) = match self.lane {
            Lane::Heartbeat => (MessageKind::Heartbeat, option.soft_ttl()),
            _ => (MessageKind::Append, self.network.append_timeout),
        };
        let sent_append = self.describe_append(&request);
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let mut history = self.history();
        if std::mem::take(&mut self.is_compared) {
            history = history.newest();
        }
        let now = self.network.clock.now();
        let mut request = wire::AppendRequest::new(request, now.clone().into(), history);
        if request.has_entries()
            && let Some(disk) = self.network.disk.upgrade()
            && let Some(last) = disk
                .last_append()
                .filter(|last| last.boot_id == now.boot_id)
        {
            request.age_ms = now.boottime_ms.saturating_sub(last.boottime_ms);
        }
        let response = self
            .call(
                kind,
                RPCTypes::AppendEntries,
                wire::APPEND,
                &request,
                time_limit,
            )
            .await?;
        self.is_compared = true;
        self.check_append_response(&sent_append, &response)?;
        response.into_result(previous, last).ok_or_else(|| {
            let reason = "the member's response does not match the replication request";
            RPCError::Unreachable(Unreachable::from_string(reason))
        })
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, Box::pin(skip_commit_only_requests(requests)), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut request = wire::WireVoteRequest::from(request);
        request.history = self.history();
        let response: wire::WireVoteResponse = self
            .control()
            .call(
                MessageKind::Vote,
                RPCTypes::Vote,
                wire::VOTE,
                &request,
                option.soft_ttl(),
            )
            .await?;
        if response.granted {
            self.record_report(response.report);
        }
        Ok(response.into())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut request = wire::WireVoteRequest::from(request);
        request.history = self.history();
        let time_limit = option.soft_ttl();
        let response: wire::WireVoteResponse = self
            .control()
            .call(
                MessageKind::PreVote,
                RPCTypes::Vote,
                wire::PRE_VOTE,
                &request,
                time_limit,
            )
            .await?;
        Ok(response.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let time_limit = option.soft_ttl();
        let transfer = self.send_snapshot(
            vote,
            SnapshotMetaRecord::from(&snapshot.meta),
            snapshot.snapshot,
            time_limit,
        );
        tokio::select! {
            response = transfer => Ok(response?),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = wire::TransferRequest::from(request);
        let (kind, rpc, time_limit) = (
            MessageKind::TransferLeader,
            RPCTypes::TransferLeader,
            option.soft_ttl(),
        );
        let response: wire::TransferResponse = self
            .control()
            .call(kind, rpc, wire::TRANSFER, &request, time_limit)
            .await?;
        Ok(response.into())
    }
}

impl PeerLink {
    /// Returns a link to the same member on the control lane, so that the call does not wait behind
    /// entries or heartbeats.
    fn control(&self) -> PeerLink {
        self.network.link(self.to, Lane::Control)
    }

    fn history(&self) -> History {
        let disk = self.network.disk.upgrade();
        disk.map(|disk| disk.history()).unwrap_or_default()
    }

    fn is_diverged(&self) -> bool {
        let disk = self.network.disk.upgrade();
        disk.is_some_and(|disk| disk.diverged_at().is_some())
    }

    fn describe_append(&self, request: &AppendEntriesRequest<Types>) -> SentAppend {
        let (term, previous) = (request.vote.leader_id.term(), request.prev_log_id.index());
        let last = request.entries.last().map(|entry| entry.log_id.index);
        SentAppend {
            term,
            previous,
            last: last.or(previous),
            matched: self.network.matched.get(self.to, term),
        }
    }

    /// Tracks what the follower has acknowledged, and detects a follower that has lost acknowledged
    /// entries.
    ///
    /// Such a conflict is reported to openraft as "unreachable" (see `matched`). The follower's
    /// stored report number is also incremented, so the next request tells the follower that its
    /// store is outdated.
    fn check_append_response(
        &self,
        sent_append: &SentAppend,
        response: &AppendResponse,
    ) -> Result<(), RPCError<Types>> {
        let matched = &self.network.matched;
        match response {
            AppendResponse::Success => matched.record(self.to, sent_append.term, sent_append.last),
            AppendResponse::Partial(last_accepted) => {
                matched.record(
                    self.to,
                    sent_append.term,
                    last_accepted.map(|log_id| log_id.index),
                );
            }
            AppendResponse::Conflict
                if sent_append.previous <= matched.get(self.to, sent_append.term) =>
            {
                // If the follower had acknowledged `previous` before the request was sent, it has
                // lost entries. If it did so while the request was in flight, the response is only
                // stale.
                if sent_append.previous <= sent_append.matched {
                    let known_report = self
                        .network
                        .disk
                        .upgrade()
                        .map_or(0, |disk| disk.peer_report(self.to));
                    self.record_report(known_report + 1);
                }
                let reason = "the member is missing entries that it acknowledged";
                return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
            }
            AppendResponse::Conflict | AppendResponse::HigherVote(_) => {}
        }
        Ok(())
    }

    /// Stores the peer's report number (see `store::reports`).
    fn record_report(&self, report: u64) {
        // A store error is already handled as a fatal error.
        let _ = self
            .network
            .disk
            .upgrade()
            .map(|disk| disk.record_peer_report(self.to, report));
    }

    /// Like `post`, but converts the error to openraft's type.
    async fn call<A: DeserializeOwned>(
        &self,
        kind: MessageKind,
        rpc: RPCTypes,
        path: &str,
        request: &impl Serialize,
        time_limit: Duration,
    ) -> Result<A, RPCError<Types>> {
        // openraft may still consider this member the leader.
        if self.is_diverged() {
            let reason = "the members' histories have diverged";
            return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
        }
        self.post(kind, path, request, time_limit)
            .await
            .map_err(|error| match error {
                CallError::TimedOut => RPCError::Timeout(Timeout {
                    action: rpc,
                    id: self.network.dialer.member(),
                    target: self.to,
                    timeout: time_limit,
                }),
                CallError::NoResponse(_) => RPCError::Network(NetworkError::new(&error)),
                CallError::NoAddress | CallError::NotSent(_) => {
                    RPCError::Unreachable(Unreachable::new(&error))
                }
            })
    }

    /// Posts a message and decodes the response. Any status other than 200 is an error.
    pub(super) async fn post<A: DeserializeOwned>(
        &self,
        kind: MessageKind,
        path: &str,
        message: &impl Serialize,
        time_limit: Duration,
    ) -> Result<A, CallError> {
        let Network {
            dialer,
            disk,
            reachability,
            ..
        } = &self.network;
        let not_sent = |error: &dyn std::fmt::Display| CallError::NotSent(error.to_string());
        let body = Bytes::from(encode(message).map_err(|error| not_sent(&error))?);
        let time_limit = match kind {
            MessageKind::Append => {
                time_limit + APPEND_STEP_TIME * (body.len() / APPEND_STEP_BYTES) as u32
            }
            _ => time_limit,
        };
        let known_report = disk.upgrade().map_or(0, |disk| disk.peer_report(self.to));
        let request = Request::builder().method(Method::POST).uri(path);
        let request = request
            .header(wire::KNOWN_REPORT_HEADER, known_report)
            .body(body);
        let request = request.map_err(|error| not_sent(&error))?;
        let result = dialer
            .call(self.to, self.lane, kind, request, time_limit)
            .await;
        let outcome = result.and_then(|response| match response.status() {
            StatusCode::OK => Ok(response),
            status => {
                let reason = String::from_utf8_lossy(response.body());
                Err(CallError::NotSent(format!("{status} on {path}: {reason}")))
            }
        });
        // Record rejections too, so that their reason is logged.
        reachability.record(self.to, outcome.as_ref().err().map(|error| error as _));
        let response = outcome?;
        decode(path, response.body()).map_err(|error| CallError::NoResponse(error.to_string()))
    }

    /// Sends the part of the snapshot that the receiver is missing, then asks the receiver to
    /// install it.
    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMetaRecord,
        snapshot: SnapshotFile,
        time_limit: Duration,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let SnapshotFile { bytes, sha256, .. } = snapshot;
        // `last_offset` is `None` until the receiver has reported how much it has.
        let mut last_offset = None;
        let mut received = 0;
        // The first chunk is empty. Its response says where to resume an earlier attempt.
        while last_offset.is_none() || received < bytes {
            let data = match last_offset {
                None => Vec::new(),
                Some(_) => read_chunk(&snapshot, received)
                    .await
                    .map_err(snapshot_read_error)?,
            };
            let expected = received + data.len() as u64;
            let chunk = Chunk {
                sha256,
                offset: received,
                bytes: data,
            };
            let response: ChunkResponse = self
                .call(
                    MessageKind::Snapshot,
                    RPCTypes::InstallSnapshot,
                    wire::SNAPSHOT_CHUNK,
                    &chunk,
                    time_limit,
                )
                .await?;
            if last_offset.is_some() && response.bytes != expected {
                let reason = format!(
                    "the member has {} bytes of the Raft snapshot, expected {expected}",
                    response.bytes
                );
                return Err(RPCError::Network(NetworkError::from_string(reason)));
            }
            received = response.bytes;
            last_offset = Some(received);
        }
        let request = wire::InstallRequest {
            vote: vote.into(),
            meta,
            sha256,
            bytes,
            history: self.history(),
        };
        let path = wire::SNAPSHOT_INSTALL;
        match self
            .call(
                MessageKind::Snapshot,
                RPCTypes::InstallSnapshot,
                path,
                &request,
                time_limit,
            )
            .await?
        {
            InstallResponse::Vote(receiver_vote) => Ok(SnapshotResponse::new(receiver_vote.into())),
            InstallResponse::Incomplete => Err(RPCError::Network(NetworkError::from_string(
                "the member received an incomplete Raft snapshot",
            ))),
            InstallResponse::Damaged => {
                // Check the local file, to report where the corruption is.
                let verified = run_blocking(move || verify(&snapshot)).await;
                let local_is_corrupt = !matches!(verified, Ok(Ok(true)));
                let reason = if local_is_corrupt {
                    "the local Raft snapshot is corrupt"
                } else {
                    "the Raft snapshot was corrupted in transit"
                };
                tracing::error!(to = self.to, "{reason}");
                Err(RPCError::Unreachable(Unreachable::from_string(reason)))
            }
        }
    }
}

/// The state of a replication request at the time that it was sent.
struct SentAppend {
    term: u64,
    /// The index of the entry that precedes the request's entries.
    previous: Option<u64>,
    /// The index up to which the follower's log matches if the request succeeds.
    last: Option<u64>,
    /// The highest index that the follower had acknowledged before this request.
    matched: Option<u64>,
}

async fn read_chunk(snapshot: &SnapshotFile, offset: u64) -> std::io::Result<Vec<u8>> {
    let path = snapshot.path.clone();
    let read = run_blocking(move || {
        let mut file = std::fs::File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            return Err(std::io::Error::other(
                "the Raft snapshot file was truncated",
            ));
        }
        Ok(bytes)
    });
    read.await.map_err(std::io::Error::other)?
}

/// Converts a failure to read the snapshot file, which a newer snapshot may have replaced. After
/// this error, openraft retries with the current snapshot.
fn snapshot_read_error(error: std::io::Error) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}
