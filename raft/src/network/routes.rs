//! Handlers for the Raft requests under `/raft/`. They decode each request and pass it to the Raft
//! core.
//!
//! A member may act only on its own behalf: the vote in a request must name the authenticated
//! sender.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::AppendEntriesResponse;
use openraft::storage::Snapshot;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Body;
use super::client::Network;
use super::heard::Heard;
use super::lateness::{Lateness, Stamp};
use super::wire::{self, InstallAnswer, ReadIndexAnswer, Received};
use crate::encoding::{decode, encode};
use crate::pki::is_key;
use crate::platform::off_runtime;
use crate::store::{Chunk, Disk, Inbox, ReceiveError, Store};
use crate::types::{Ballot, Configured, ImageMeta, Raft};
use crate::view::Participation;

/// The request size limit. It is larger than a full replication request or a snapshot chunk.
const BODY_MAX: usize = 32 << 20;

pub(crate) struct Routes {
    raft: Raft,
    network: Network,
    /// Records each message from the leader, for the election timer.
    heard: Heard,
    inbox: Inbox,
    disk: Arc<Disk>,
    lateness: Mutex<Lateness>,
    participation: Arc<watch::Sender<Participation>>,
}

/// The status of a peer's member ID in this member's current membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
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
struct Refused(StatusCode, String);

type Answer = Result<Vec<u8>, Refused>;

impl Routes {
    pub(crate) fn new(
        raft: &Raft,
        store: &Store,
        network: &Network,
        heard: &Heard,
        participation: &Arc<watch::Sender<Participation>>,
    ) -> Self {
        Self {
            raft: raft.clone(),
            network: network.clone(),
            heard: heard.clone(),
            inbox: store.inbox(),
            disk: store.disk.clone(),
            lateness: Mutex::default(),
            participation: participation.clone(),
        }
    }

    pub(super) fn standing(&self, member: u64, key: Option<[u8; 32]>) -> Standing {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.membership_config.get_node(&member) {
            Some(node) if is_key(key, node.key) => Standing::Current,
            Some(_) => Standing::Impostor,
            None if member <= self.disk.member_id_max() => Standing::Removed,
            None => Standing::Newer,
        }
    }

    /// Called when a connection from `member` closes.
    pub(super) fn ended(&self, member: u64) {
        self.heard.ended(member);
    }

    pub(super) async fn answer(&self, sender: u64, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let remembered = request.headers().get(wire::HEARD);
        let remembered = remembered.and_then(|number| number.to_str().ok()?.parse().ok());
        let body = match Limited::new(request.into_body(), BODY_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return refusal(StatusCode::BAD_REQUEST, &error.to_string()),
        };
        let answer = match path.as_str() {
            wire::REPORT => self.report(sender, &body).await,
            path => match remembered {
                Some(remembered) => self.consensus(path, remembered, sender, &body).await,
                // Only builds of stored format 1 omit the header. They compute a different state
                // from the same entries, so such a member must not lead this one.
                None => Err(Refused(
                    StatusCode::UPGRADE_REQUIRED,
                    format!(
                        "member {sender} is too old for this cluster; upgrade aegis-updates there"
                    ),
                )),
            },
        };
        match answer {
            Ok(bytes) => Response::new(full(bytes)),
            Err(Refused(status, reason)) => refusal(status, &reason),
        }
    }

    /// Dispatches a Raft RPC. `known_report` is this member's highest report number that the sender
    /// has stored.
    async fn consensus(&self, path: &str, remembered: u64, sender: u64, body: &[u8]) -> Answer {
        self.takes_part(remembered)?;
        match path {
            wire::APPEND => self.append(sender, body).await,
            wire::VOTE => self.vote(sender, body).await,
            wire::PRE_VOTE => self.pre_vote(sender, body).await,
            wire::TRANSFER => self.transfer(sender, body).await,
            wire::IMAGE_CHUNK => self.chunk(body).await,
            wire::IMAGE_INSTALL => self.install(sender, body).await,
            wire::READ_INDEX => self.read_index(body).await,
            _ => Err(Refused(
                StatusCode::NOT_FOUND,
                format!("this daemon version does not support the route {path}"),
            )),
        }
    }

    /// Rejects Raft RPCs until the startup check has passed, and whenever a peer has a higher
    /// report number than this store.
    ///
    /// A member that was restored from an old copy, or whose disk lost writes, could otherwise go
    /// back on votes and entries that it acknowledged. See `store::reports`.
    fn takes_part(&self, remembered: u64) -> Result<(), Refused> {
        if self.disk.recall(remembered).map_err(stopped)? {
            self.participation.send_replace(Participation::Outdated);
        }
        let now = *self.participation.borrow();
        match now {
            Participation::Full => Ok(()),
            Participation::Asking | Participation::Outdated => Err(stopped(now)),
        }
    }

    async fn report(&self, sender: u64, body: &[u8]) -> Answer {
        let wire::Report { number, addresses } = read(body)?;
        for (id, address) in &addresses {
            self.network.hear(*id, address, *id == sender);
        }
        let known = self.disk.hear(sender, number).map_err(stopped)?;
        if known < number {
            self.disk.sync().await.map_err(stopped)?;
        }
        let configured = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        write(&wire::Remembered {
            number: known,
            whole: *self.participation.borrow() != Participation::Outdated,
            configured: Configured::from(&*configured),
        })
    }

    async fn append(&self, sender: u64, body: &[u8]) -> Answer {
        let ask: wire::AppendAsk = read(body)?;
        own(sender, &ask.ballot)?;
        self.reckon(sender, &ask.sent);
        let leader = ask.ballot;
        let answer = self
            .raft
            .append_entries(ask.try_into().map_err(malformed)?)
            .await
            .map_err(stopped)?;
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.heard.mark(leader);
        }
        write(&wire::AppendAnswer::from(answer))
    }

    /// Passes this request's delay to the store, so that the append time of its entries reflects
    /// when they were sent.
    fn reckon(&self, sender: u64, sent: &Stamp) {
        let mut lateness = self.lateness.lock().unwrap_or_else(PoisonError::into_inner);
        let late_ms = lateness.of(sender, sent, &self.disk.clock().now());
        self.disk.arrives_late(late_ms);
    }

    async fn vote(&self, sender: u64, body: &[u8]) -> Answer {
        let ask: wire::VoteAsk = read(body)?;
        own(sender, &ask.ballot)?;
        let answer = self.raft.vote(ask.into()).await;
        let answer = answer.map_err(stopped)?;
        write(&wire::VoteAnswer::new(answer, self.disk.reported()))
    }

    async fn pre_vote(&self, sender: u64, body: &[u8]) -> Answer {
        let ask: wire::VoteAsk = read(body)?;
        own(sender, &ask.ballot)?;
        let answer = self.raft.pre_vote(ask.into()).await;
        let mut answer = wire::VoteAnswer::new(answer.map_err(stopped)?, 0);
        // Connect back to the candidate before granting a pre-vote. Members send their requests to
        // the leader, so a node that accepts no inbound connections must not be elected.
        answer.granted = answer.granted && self.network.reaches(sender).await;
        write(&answer)
    }

    async fn transfer(&self, sender: u64, body: &[u8]) -> Answer {
        let ask: wire::TransferAsk = read(body)?;
        own(sender, &ask.from)?;
        let answer = self.raft.handle_transfer_leader(ask.into()).await;
        write(&wire::TransferAnswer::from(answer.map_err(stopped)?))
    }

    async fn chunk(&self, body: &[u8]) -> Answer {
        let chunk: Chunk = read(body)?;
        let inbox = self.inbox.clone();
        let taken = off_runtime(move || inbox.take(&chunk))
            .await
            .map_err(stopped)?;
        // A full disk does not damage stored data, so it is not fatal. The sender retries.
        let bytes =
            taken.map_err(|error| Refused(StatusCode::INSUFFICIENT_STORAGE, error.to_string()))?;
        write(&Received { bytes })
    }

    async fn install(&self, sender: u64, body: &[u8]) -> Answer {
        let ask: wire::InstallAsk = read(body)?;
        own(sender, &ask.ballot)?;
        let meta = ImageMeta::try_from(ask.covered).map_err(malformed)?;
        let inbox = self.inbox.clone();
        let finished = off_runtime(move || inbox.finish(ask.sha256, ask.bytes))
            .await
            .map_err(stopped)?;
        let image = match finished {
            Ok(image) => image,
            Err(ReceiveError::Incomplete) => return write(&InstallAnswer::Incomplete),
            Err(ReceiveError::Damaged) => return write(&InstallAnswer::Damaged),
            Err(error) => return Err(Refused(StatusCode::INSUFFICIENT_STORAGE, error.to_string())),
        };
        let snapshot = Snapshot {
            meta,
            snapshot: image,
        };
        let answer = self
            .raft
            .install_full_snapshot(ask.ballot.into(), snapshot)
            .await;
        write(&InstallAnswer::Ballot(answer.map_err(stopped)?.vote.into()))
    }

    async fn read_index(&self, body: &[u8]) -> Answer {
        let ask: wire::ReadIndexAsk = read(body)?;
        let within = Duration::from_millis(ask.timeout_ms);
        write(&read_point(&self.raft, within).await)
    }
}

/// Confirms this member's leadership with a quorum and returns the index that a linearizable read
/// must wait for.
pub(crate) async fn read_point(raft: &Raft, within: Duration) -> ReadIndexAnswer {
    match timeout(within, raft.get_read_linearizer(ReadPolicy::ReadIndex)).await {
        Ok(Ok(linearizer)) => ReadIndexAnswer::At(linearizer.read_log_id().index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
            ReadIndexAnswer::NotLeader
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
            ReadIndexAnswer::QuorumLost
        }
        Ok(Err(RaftError::Fatal(_))) => ReadIndexAnswer::NotLeader,
    }
}

/// Builds a plain-text error response.
pub(super) fn refusal(status: StatusCode, reason: &str) -> Response<Body> {
    let mut response = Response::new(full(reason.as_bytes().to_vec()));
    *response.status_mut() = status;
    response
}

fn full(bytes: Vec<u8>) -> Body {
    Full::new(Bytes::from(bytes))
        .map_err(|never| match never {})
        .boxed()
}

/// Rejects a request whose vote names a member other than the sender.
fn own(sender: u64, ballot: &Ballot) -> Result<(), Refused> {
    if ballot.node == sender {
        return Ok(());
    }
    let reason = format!(
        "member {sender} may not send requests on behalf of member {}",
        ballot.node
    );
    Err(Refused(StatusCode::FORBIDDEN, reason))
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refused> {
    decode("request", body).map_err(malformed)
}

fn write(answer: &impl Serialize) -> Answer {
    encode(answer).map_err(stopped)
}

fn malformed(error: std::io::Error) -> Refused {
    Refused(StatusCode::BAD_REQUEST, error.to_string())
}

/// Returns a 503 error: this member cannot serve the request now, and the sender should try
/// another.
fn stopped(error: impl std::fmt::Display) -> Refused {
    Refused(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
