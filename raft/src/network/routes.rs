//! Raft's requests, answered by the core. A member speaks only for itself: a vote, an entry or an image
//! must carry the sender's own id.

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

/// More than a full replication request and than one image chunk; a larger body is refused, not read.
const BODY_MAX: usize = 32 << 20;

pub(crate) struct Routes {
    raft: Raft,
    network: Network,
    /// Which leaders were heard, and when.
    heard: Heard,
    inbox: Inbox,
    disk: Arc<Disk>,
    lateness: Mutex<Lateness>,
    participation: Arc<watch::Sender<Participation>>,
}

/// What a member id means here and now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Current,
    /// A member's id with a key that is not that member's.
    Impostor,
    /// In no configuration, and not newer than the newest known: ids are never used twice.
    Removed,
    Newer,
}

/// An answer that is not the one hoped for.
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

    /// A connection from that member has ended.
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

    /// `remembered`: the number of the newest report of this member that the sender knows.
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

    /// A member that was put back from an older copy, or whose disk lost writes, could take back what it acknowledged. So
    /// it takes part only once it has asked the others, and none of them remembers more of it than it does itself.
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

    /// Tells the store how long this request was on its way: what it appends counts from when it was sent.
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
        // A leader is asked by the others all the time: who can only call, and not be called, must not become one.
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
        // A full disk is the sender's to wait for; it harms nothing that is stored.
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

/// Asks this member's core, as the leader, for a point up to which a read must have applied.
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

/// A refusal as plain text.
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

/// Nothing can be had of this member now; the sender should look elsewhere.
fn stopped(error: impl std::fmt::Display) -> Refused {
    Refused(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
