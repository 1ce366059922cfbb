//! Handlers for the Raft requests under `/raft/`. They decode each request and pass it to the Raft
//! core or the store.
//!
//! A member may act only on its own behalf: the vote in a request must name the authenticated
//! sender.
//!
//! Requests also carry a *report number*, a counter that each member increments as it writes and
//! that its peers store. If a peer has a higher number for this member than the local store does,
//! the store was restored from an old copy (see `store::reports`).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::AppendError;
use openraft::storage::Snapshot;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Body;
use super::client::Network;
use super::exclusion::Exclusion;
use super::lateness::DelayEstimator;
use super::leader_contact::LeaderContact;
use super::wire::{self, ChunkResponse, InstallResponse, ReadIndexResponse};
use crate::encoding::{decode, encode};
use crate::history::History;
use crate::mutex::MutexExt as _;
use crate::pki::keys_match;
use crate::platform::run_blocking;
use crate::store::{Chunk, Disk, Raft, ReceiveError, SnapshotReceiver, Store};
use crate::types::{MembershipRecord, SnapshotMeta, VoteRecord};
use crate::view::Participation;

/// The request size limit. It is larger than a full replication request or a snapshot chunk.
const BODY_MAX: usize = 32 << 20;

pub(crate) struct Routes {
    raft: Raft,
    pub(super) network: Network,
    /// Records each message from the leader, for the election timer.
    leader_contact: LeaderContact,
    snapshot_receiver: SnapshotReceiver,
    disk: Arc<Disk>,
    delay_estimator: Mutex<DelayEstimator>,
    /// Whether this member may vote and acknowledge entries.
    participation: Arc<watch::Sender<Participation>>,
}

/// The status of a peer's member ID in this member's current membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerStatus {
    Current,
    /// The ID belongs to a member, but the key is not that member's.
    Impostor,
    /// The ID is not in the membership and is not above the highest ID ever seen. IDs are never
    /// reused, so the member was removed.
    Removed,
    /// The ID is above all known ones. The member may have been added by entries that have not
    /// arrived yet.
    Newer,
}

/// The status and message of an error response.
struct ErrorResponse(StatusCode, String);

type HandlerResult = Result<Vec<u8>, ErrorResponse>;

impl Routes {
    pub(crate) fn new(
        raft: &Raft,
        store: &Store,
        network: &Network,
        leader_contact: &LeaderContact,
        participation: &Arc<watch::Sender<Participation>>,
    ) -> Self {
        Self {
            raft: raft.clone(),
            network: network.clone(),
            leader_contact: leader_contact.clone(),
            snapshot_receiver: store.snapshot_receiver(),
            disk: store.disk.clone(),
            delay_estimator: Mutex::default(),
            participation: participation.clone(),
        }
    }

    pub(super) fn peer_status(&self, member: u64, key: Option<[u8; 32]>) -> PeerStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.membership_config.get_node(&member) {
            Some(node) if keys_match(key, node.key) => PeerStatus::Current,
            Some(_) => PeerStatus::Impostor,
            None if member <= self.disk.member_id_max() => PeerStatus::Removed,
            None => PeerStatus::Newer,
        }
    }

    /// Returns the log index of the committed membership, if that lacks `member`.
    pub(super) fn absent_at(&self, member: u64) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = MembershipRecord::from(&*metrics.committed_membership_config);
        let index = committed.log_id?.index;
        (!committed.membership.contains(member)).then_some(index)
    }

    /// Called when a connection from `member` closes.
    pub(super) fn connection_closed(&self, member: u64) {
        self.leader_contact.connection_closed(member);
    }

    pub(super) async fn handle(&self, sender: u64, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let known_report = request.headers().get(wire::KNOWN_REPORT_HEADER);
        let known_report = known_report.and_then(|number| number.to_str().ok()?.parse().ok());
        let body = match Limited::new(request.into_body(), BODY_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return error_response(StatusCode::BAD_REQUEST, &error.to_string()),
        };
        let known_report = known_report.unwrap_or(0);
        let response = match path.as_str() {
            wire::REPORT => self.report(sender, known_report, &body).await,
            path => self.dispatch_rpc(path, known_report, sender, &body).await,
        };
        match response {
            Ok(bytes) => Response::new(full_body(bytes)),
            Err(ErrorResponse(status, reason)) => error_response(status, &reason),
        }
    }

    /// Dispatches a Raft RPC. `known_report` is this member's highest report number that the sender
    /// has stored.
    async fn dispatch_rpc(
        &self,
        path: &str,
        known_report: u64,
        sender: u64,
        body: &[u8],
    ) -> HandlerResult {
        self.check_participation(known_report)?;
        match path {
            wire::APPEND => self.append(sender, body).await,
            wire::VOTE => self.vote(sender, body).await,
            wire::PRE_VOTE => self.pre_vote(sender, body).await,
            wire::TRANSFER => self.transfer(sender, body).await,
            wire::SNAPSHOT_CHUNK => self.chunk(body).await,
            wire::SNAPSHOT_INSTALL => self.install(sender, body).await,
            wire::READ_INDEX => self.read_index(body).await,
            _ => Err(ErrorResponse(
                StatusCode::NOT_FOUND,
                format!("there is no route {path}"),
            )),
        }
    }

    /// Rejects Raft RPCs until the peers have confirmed at startup that this store is up to date,
    /// and whenever a peer has a higher report number than this store.
    ///
    /// A member that was restored from an old copy, or whose disk lost writes, could otherwise
    /// contradict votes and entries that it acknowledged. See `store::reports`.
    fn check_participation(&self, known_report: u64) -> Result<(), ErrorResponse> {
        let state = self.exclusion().update(known_report).map_err(unavailable)?;
        match state {
            Participation::Full if self.network.removals().has_missed_removal(&self.raft) => {
                Err(unavailable("this member was removed from the cluster"))
            }
            Participation::Full => Ok(()),
            Participation::Verifying | Participation::Outdated | Participation::Diverged => {
                Err(unavailable(state))
            }
        }
    }

    /// Rejects a request before the Raft core sees it, if the members' histories differ.
    fn check_history(&self, sender: u64, history: &History) -> Result<(), ErrorResponse> {
        self.disk
            .compare_history(sender, history)
            .map_err(unavailable)?;
        self.check_participation(0)
    }

    fn exclusion(&self) -> Exclusion<'_> {
        Exclusion {
            raft: &self.raft,
            disk: &self.disk,
            participation: &self.participation,
        }
    }

    /// Stores the sender's report number and announced addresses, and responds with the number that
    /// was stored before.
    async fn report(&self, sender: u64, known_report: u64, body: &[u8]) -> HandlerResult {
        let wire::ReportRequest {
            number,
            addresses,
            store,
        } = decode_request(body)?;
        self.exclusion()
            .compare(sender, &store, known_report)
            .map_err(unavailable)?;
        let participation = self.exclusion().update(known_report).map_err(unavailable)?;
        for (id, address) in &addresses {
            self.network.record_address(*id, address, *id == sender);
        }
        let previous_number = self
            .disk
            .record_report_request(sender, number, store.is_outdated)
            .map_err(unavailable)?;
        if previous_number < number {
            self.disk.sync().await.map_err(unavailable)?;
        }
        let membership = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        encode_response(&wire::ReportResponse {
            number: previous_number,
            store_is_current: !participation.is_excluded(),
            store: self.exclusion().describe().map_err(unavailable)?,
            membership: MembershipRecord::from(&*membership),
        })
    }

    async fn append(&self, sender: u64, body: &[u8]) -> HandlerResult {
        let request: wire::AppendRequest = decode_request(body)?;
        check_sender(sender, &request.vote)?;
        self.disk
            .compare_leader_log(request.vote, request.log_ids())
            .map_err(unavailable)?;
        self.check_history(sender, &request.history)?;
        self.record_delay(&request);
        let leader = request.vote;
        let response = self
            .raft
            .append_entries(request.try_into().map_err(malformed)?)
            .await
            .map_err(unavailable)?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.leader_contact.record(leader);
        }
        encode_response(&wire::AppendResponse::from(response))
    }

    /// Passes this request's delay to the store, so that the append time of its entries reflects
    /// when the leader appended them.
    fn record_delay(&self, request: &wire::AppendRequest) {
        let mut estimator = self.delay_estimator.locked();
        let transit_ms = estimator.estimate(request.vote, &request.sent, &self.disk.clock().now());
        // A heartbeat must not replace the delay of entries that are waiting to be appended.
        if let Some(transit_ms) = transit_ms.filter(|_| request.has_entries()) {
            let delay_ms = transit_ms.saturating_add(request.age_ms);
            self.disk.set_request_delay(delay_ms);
        }
    }

    fn current_vote(&self) -> VoteRecord {
        self.raft.metrics().borrow_watched().vote.into()
    }

    async fn vote(&self, sender: u64, body: &[u8]) -> HandlerResult {
        let request: wire::WireVoteRequest = decode_request(body)?;
        check_sender(sender, &request.vote)?;
        self.check_history(sender, &request.history)?;
        let request = request.into_request(self.current_vote());
        let response = self.raft.vote(request).await;
        let response = response.map_err(unavailable)?;
        encode_response(&wire::WireVoteResponse::new(
            response,
            self.disk.synced_report(),
        ))
    }

    async fn pre_vote(&self, sender: u64, body: &[u8]) -> HandlerResult {
        let request: wire::WireVoteRequest = decode_request(body)?;
        check_sender(sender, &request.vote)?;
        self.check_history(sender, &request.history)?;
        let request = request.into_request(self.current_vote());
        let response = self.raft.pre_vote(request).await;
        // A pre-vote is not stored, so its response has no report number (0).
        let mut response = wire::WireVoteResponse::new(response.map_err(unavailable)?, 0);
        // Connect back to the candidate before granting a pre-vote. Members send their requests to
        // the leader, so a node that accepts no inbound connections must not be elected.
        response.granted = response.granted && self.network.can_connect(sender).await;
        encode_response(&response)
    }

    async fn transfer(&self, sender: u64, body: &[u8]) -> HandlerResult {
        let request: wire::TransferRequest = decode_request(body)?;
        check_sender(sender, &request.from)?;
        let response = self.raft.handle_transfer_leader(request.into()).await;
        encode_response(&wire::TransferResponse::from(
            response.map_err(unavailable)?,
        ))
    }

    async fn chunk(&self, body: &[u8]) -> HandlerResult {
        let chunk: Chunk = decode_request(body)?;
        let receiver = self.snapshot_receiver.clone();
        let written = run_blocking(move || receiver.write_chunk(&chunk))
            .await
            .map_err(unavailable)?;
        // A full disk does not damage stored data, so it is not fatal. The sender retries.
        let bytes = written
            .map_err(|error| ErrorResponse(StatusCode::INSUFFICIENT_STORAGE, error.to_string()))?;
        encode_response(&ChunkResponse { bytes })
    }

    async fn install(&self, sender: u64, body: &[u8]) -> HandlerResult {
        let request: wire::InstallRequest = decode_request(body)?;
        check_sender(sender, &request.vote)?;
        self.disk
            .compare_leader_log(request.vote, request.meta.last_log_id.into_iter())
            .map_err(unavailable)?;
        self.check_history(sender, &request.history)?;
        let meta = SnapshotMeta::try_from(request.meta).map_err(malformed)?;
        let receiver = self.snapshot_receiver.clone();
        let finished = run_blocking(move || receiver.finish(request.sha256, request.bytes))
            .await
            .map_err(unavailable)?;
        let snapshot_file = match finished {
            Ok(snapshot_file) => snapshot_file,
            Err(ReceiveError::Incomplete) => return encode_response(&InstallResponse::Incomplete),
            Err(ReceiveError::Damaged) => return encode_response(&InstallResponse::Damaged),
            Err(error) => {
                return Err(ErrorResponse(
                    StatusCode::INSUFFICIENT_STORAGE,
                    error.to_string(),
                ));
            }
        };
        let snapshot = Snapshot {
            meta,
            snapshot: snapshot_file,
        };
        let response = self
            .raft
            .install_full_snapshot(request.vote.into(), snapshot)
            .await;
        encode_response(&InstallResponse::Vote(
            response.map_err(unavailable)?.vote.into(),
        ))
    }

    async fn read_index(&self, body: &[u8]) -> HandlerResult {
        let request: wire::ReadIndexRequest = decode_request(body)?;
        let time_limit = Duration::from_millis(request.timeout_ms);
        encode_response(&local_read_index(&self.raft, time_limit).await)
    }
}

/// Confirms this member's leadership with a quorum and returns the index that a linearizable read
/// must wait for.
pub(crate) async fn local_read_index(raft: &Raft, time_limit: Duration) -> ReadIndexResponse {
    match timeout(time_limit, raft.get_read_linearizer(ReadPolicy::ReadIndex)).await {
        Ok(Ok(linearizer)) => ReadIndexResponse::Index(linearizer.read_log_id().index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
            ReadIndexResponse::NotLeader
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
            ReadIndexResponse::QuorumLost
        }
        Ok(Err(RaftError::Fatal(_))) => ReadIndexResponse::NotLeader,
    }
}

/// Builds a plain-text error response.
pub(super) fn error_response(status: StatusCode, reason: &str) -> Response<Body> {
    let mut response = Response::new(full_body(reason.as_bytes().to_vec()));
    *response.status_mut() = status;
    response
}

fn full_body(bytes: Vec<u8>) -> Body {
    Full::new(Bytes::from(bytes))
        .map_err(|never| match never {})
        .boxed()
}

/// Rejects a request whose vote names a member other than the sender.
fn check_sender(sender: u64, vote: &VoteRecord) -> Result<(), ErrorResponse> {
    if vote.node == sender {
        return Ok(());
    }
    let reason = format!(
        "member {sender} may not send requests on behalf of member {}",
        vote.node
    );
    Err(ErrorResponse(StatusCode::FORBIDDEN, reason))
}

fn decode_request<T: DeserializeOwned>(body: &[u8]) -> Result<T, ErrorResponse> {
    decode("request", body).map_err(malformed)
}

fn encode_response(response: &impl Serialize) -> HandlerResult {
    encode(response).map_err(unavailable)
}

fn malformed(error: std::io::Error) -> ErrorResponse {
    ErrorResponse(StatusCode::BAD_REQUEST, error.to_string())
}

/// Returns a 503 error: this member cannot serve the request now, and the sender should try
/// another.
fn unavailable(error: impl std::fmt::Display) -> ErrorResponse {
    ErrorResponse(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
