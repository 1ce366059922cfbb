//! Implements openraft's network traits, which send Raft RPCs to other members. Every call has a
//! timeout, because a hung call can block the Raft core.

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
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::vote::RaftLeaderId;
use openraft::{LogIdOptionExt, OptionalSend};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::channel::Acceptor;
use super::connections::Lane;
use super::contact::Contacts;
use super::dialer::{CallError, Dialer};
use super::faults::Kind;
use super::matched::Matched;
use super::piggyback::piggybacked;
use super::quiet::Quiet;
use super::wire::{self, AppendAnswer, InstallAnswer, Received};
use crate::application::Node;
use crate::encoding::{decode, encode};
use crate::platform::off_runtime;
use crate::store::{Chunk, Disk, HostClock, ImageFile, verify};
use crate::types::{Covered, Elected, Types, Vote};

/// The size of one snapshot chunk: small enough to hold in memory, and large enough to saturate a
/// link.
const CHUNK: usize = 1 << 20;

type Answers<'s> = BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>;

/// The factory for `PeerLink`s, and the state that they share.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) dialer: Arc<Dialer>,
    pub(super) acceptor: Acceptor,
    pub(super) anonymous_join: bool,
    /// The address that this member announces to its peers.
    pub(super) advertised: Option<Arc<str>>,
    pub(super) quiet: Arc<Quiet>,
    /// The timeout for a replication request.
    ///
    /// openraft's own timeout is one heartbeat interval, which a distant follower or one with a
    /// busy disk can never meet. Every attempt would lose its connection and nothing would commit.
    /// A longer timeout is safe because the core does not wait for these calls.
    pub(super) append_within: Duration,
    pub(super) matched: Arc<Matched>,
    pub(super) contacts: Arc<Contacts>,
    pub(super) clock: Arc<dyn HostClock>,
    /// A weak reference, because the network outlives the store and must not keep it open.
    pub(super) disk: Weak<Disk>,
}

/// Sends RPCs to one member over one lane (a connection pool for one kind of traffic).
pub(crate) struct Link {
    network: Network,
    to: u64,
    lane: Lane,
}

impl Network {
    pub(super) fn link(&self, to: u64, lane: Lane) -> Link {
        Link {
            network: self.clone(),
            to,
            lane,
        }
    }

    fn link_to(&self, to: u64, node: &Node, lane: Lane) -> Link {
        self.dialer.expect(to, &node.peer_addr);
        self.link(to, lane)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, to: u64, node: &Node) -> Link {
        self.link_to(to, node, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, to: u64, node: &Node) -> Link {
        self.link_to(to, node, Lane::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, to: u64, node: &Node) -> Link {
        self.link_to(to, node, Lane::Image)
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = ImageFile;

    async fn append_entries(
        &mut self,
        ask: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        if self.lane == Lane::Append && self.network.quiet.now() {
            let what =
                "no quorum: replication is paused so that the other members can elect a leader";
            return Err(RPCError::Unreachable(Unreachable::from_string(what)));
        }
        let (kind, within) = match self.lane {
            Lane::Heartbeat => (Kind::Heartbeat, option.soft_ttl()),
            _ => (Kind::Append, self.network.append_within),
        };
        let asked = self.asked(&ask);
        let ask = wire::AppendAsk::new(ask, self.network.clock.now().into());
        let answer = self
            .ask(kind, RPCTypes::AppendEntries, wire::APPEND, &ask, within)
            .await?;
        self.weigh(&asked, &answer)?;
        Ok(answer.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, Box::pin(piggybacked(requests)), option)
    }

    async fn vote(
        &mut self,
        ask: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask = wire::VoteAsk::from(ask);
        let answer: wire::VoteAnswer = self
            .control()
            .ask(
                Kind::Vote,
                RPCTypes::Vote,
                wire::VOTE,
                &ask,
                option.soft_ttl(),
            )
            .await?;
        if answer.granted {
            self.remember(answer.report);
        }
        Ok(answer.into())
    }

    async fn pre_vote(
        &mut self,
        ask: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask = wire::VoteAsk::from(ask);
        let within = option.soft_ttl();
        let answer: wire::VoteAnswer = self
            .control()
            .ask(Kind::PreVote, RPCTypes::Vote, wire::PRE_VOTE, &ask, within)
            .await?;
        Ok(answer.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        image: Snapshot<Elected, u64, Node, ImageFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let within = option.soft_ttl();
        let sent = self.send_image(vote, Covered::from(&image.meta), image.snapshot, within);
        tokio::select! {
            answer = sent => Ok(answer?),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        ask: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let ask = wire::TransferAsk::from(ask);
        let (kind, rpc, within) = (
            Kind::TransferLeader,
            RPCTypes::TransferLeader,
            option.soft_ttl(),
        );
        let answer: wire::TransferAnswer = self
            .control()
            .ask(kind, rpc, wire::TRANSFER, &ask, within)
            .await?;
        Ok(answer.into())
    }
}

impl Link {
    /// Returns a link to the same member on the control lane, so that the call does not wait behind
    /// entries or heartbeats.
    fn control(&self) -> Link {
        self.network.link(self.to, Lane::Control)
    }

    fn asked(&self, ask: &AppendEntriesRequest<Types>) -> Asked {
        let (term, previous) = (ask.vote.leader_id.term(), ask.prev_log_id.index());
        let last = ask.entries.last().map(|entry| entry.log_id.index);
        Asked {
            term,
            previous,
            last: last.or(previous),
            matched: self.network.matched.of(self.to, term),
        }
    }

    /// Tracks what the follower has acknowledged, and detects a follower that has lost acknowledged
    /// entries.
    ///
    /// Such a conflict is reported to openraft as "unreachable" (see `matched`). The follower's
    /// stored report number is also incremented, so the next request tells the follower that its
    /// store is outdated.
    fn weigh(&self, asked: &Asked, answer: &AppendAnswer) -> Result<(), RPCError<Types>> {
        let matched = &self.network.matched;
        match answer {
            AppendAnswer::Success => matched.note(self.to, asked.term, asked.last),
            AppendAnswer::Partial(upto) => {
                matched.note(self.to, asked.term, upto.map(|at| at.index));
            }
            AppendAnswer::Conflict if asked.previous <= matched.of(self.to, asked.term) => {
                // Otherwise the follower acknowledged these entries while this response was in
                // flight, which is normal.
                if asked.previous <= asked.matched {
                    let heard = self
                        .network
                        .disk
                        .upgrade()
                        .map_or(0, |disk| disk.heard(self.to));
                    self.remember(heard + 1);
                }
                let what = "the member is missing entries that it acknowledged";
                return Err(RPCError::Unreachable(Unreachable::from_string(what)));
            }
            AppendAnswer::Conflict | AppendAnswer::Higher(_) => {}
        }
        Ok(())
    }

    /// Stores the peer's report number (see `store::reports`).
    fn remember(&self, report: u64) {
        // A store error is already handled as a fatal error.
        let _ = self
            .network
            .disk
            .upgrade()
            .map(|disk| disk.hear(self.to, report));
    }

    async fn ask<A: DeserializeOwned>(
        &self,
        kind: Kind,
        rpc: RPCTypes,
        path: &str,
        ask: &impl Serialize,
        within: Duration,
    ) -> Result<A, RPCError<Types>> {
        self.post(kind, path, ask, within)
            .await
            .map_err(|error| match error {
                CallError::TimedOut => RPCError::Timeout(Timeout {
                    action: rpc,
                    id: self.network.dialer.member(),
                    target: self.to,
                    timeout: within,
                }),
                CallError::NoAnswer(_) => RPCError::Network(NetworkError::new(&error)),
                CallError::NoAddress | CallError::NotSent(_) => {
                    RPCError::Unreachable(Unreachable::new(&error))
                }
            })
    }

    /// Posts a message and decodes the response. Any status other than 200 is an error.
    pub(super) async fn post<A: DeserializeOwned>(
        &self,
        kind: Kind,
        path: &str,
        ask: &impl Serialize,
        within: Duration,
    ) -> Result<A, CallError> {
        let Network {
            dialer,
            disk,
            contacts,
            ..
        } = &self.network;
        let refused = |error: &dyn std::fmt::Display| CallError::NotSent(error.to_string());
        let body = Bytes::from(encode(ask).map_err(|error| refused(&error))?);
        let heard = disk.upgrade().map_or(0, |disk| disk.heard(self.to));
        let request = Request::builder().method(Method::POST).uri(path);
        let request = request.header(wire::HEARD, heard).body(body);
        let request = request.map_err(|error| refused(&error))?;
        let called = dialer.call(self.to, self.lane, kind, request, within).await;
        let answered = called.and_then(|answer| match answer.status() {
            StatusCode::OK => Ok(answer),
            status => {
                let reason = String::from_utf8_lossy(answer.body());
                Err(CallError::NotSent(format!("{status} on {path}: {reason}")))
            }
        });
        // Record rejections too. They are the only way for a member to learn that it was removed
        // while offline.
        contacts.note(self.to, answered.as_ref().err().map(|error| error as _));
        let answer = answered?;
        decode(path, answer.body()).map_err(|error| CallError::NoAnswer(error.to_string()))
    }

    /// Sends the part of the snapshot that the receiver is missing, then asks the receiver to
    /// install it.
    async fn send_image(
        &self,
        vote: Vote,
        covered: Covered,
        image: ImageFile,
        within: Duration,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        let ImageFile { bytes, sha256, .. } = image;
        let mut sent = None;
        let mut received = 0;
        // The first chunk is empty. Its response says where to resume an earlier attempt.
        while sent.is_none() || received < bytes {
            let data = match sent {
                None => Vec::new(),
                Some(_) => read_chunk(&image, received).await.map_err(unreadable)?,
            };
            let expected = received + data.len() as u64;
            let chunk = Chunk {
                sha256,
                offset: received,
                bytes: data,
            };
            let answer: Received = self
                .ask(
                    Kind::Image,
                    RPCTypes::InstallSnapshot,
                    wire::IMAGE_CHUNK,
                    &chunk,
                    within,
                )
                .await?;
            if sent.is_some() && answer.bytes != expected {
                let what = format!(
                    "the member has {} bytes of the Raft snapshot, expected {expected}",
                    answer.bytes
                );
                return Err(RPCError::Network(NetworkError::from_string(what)));
            }
            received = answer.bytes;
            sent = Some(received);
        }
        let ask = wire::InstallAsk {
            ballot: vote.into(),
            covered,
            sha256,
            bytes,
        };
        let path = wire::IMAGE_INSTALL;
        match self
            .ask(Kind::Image, RPCTypes::InstallSnapshot, path, &ask, within)
            .await?
        {
            InstallAnswer::Ballot(ballot) => Ok(SnapshotResponse::new(ballot.into())),
            InstallAnswer::Incomplete => Err(RPCError::Network(NetworkError::from_string(
                "the member received an incomplete Raft snapshot",
            ))),
            InstallAnswer::Damaged => {
                let whole = off_runtime(move || verify(&image)).await;
                let ours = !matches!(whole, Ok(Ok(true)));
                let what = if ours {
                    "the local Raft snapshot is corrupt"
                } else {
                    "the Raft snapshot was corrupted in transit"
                };
                tracing::error!(to = self.to, "{what}");
                Err(RPCError::Unreachable(Unreachable::from_string(what)))
            }
        }
    }
}

/// The state of a replication request at the time that it was sent.
struct Asked {
    term: u64,
    previous: Option<u64>,
    /// The index up to which the follower's log matches if the request succeeds.
    last: Option<u64>,
    /// The highest index that the follower had acknowledged before this request.
    matched: Option<u64>,
}

async fn read_chunk(image: &ImageFile, offset: u64) -> std::io::Result<Vec<u8>> {
    let path = image.path.clone();
    let read = off_runtime(move || {
        let mut file = std::fs::File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(CHUNK);
        file.take(CHUNK as u64).read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            return Err(std::io::Error::other(
                "the Raft snapshot file was truncated",
            ));
        }
        Ok(bytes)
    });
    read.await.map_err(std::io::Error::other)?
}

/// A newer snapshot may have replaced the file. After this error, openraft retries with the current
/// snapshot.
fn unreadable(error: std::io::Error) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}
