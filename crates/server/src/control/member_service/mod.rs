//! What this member does for its clients, for other members and for its own host: each request is
//! answered here or by the leader. How it arrives is not known here.

mod authority;
mod join;
mod look;
mod membership;
mod permit;
pub mod preview;
mod serving;
mod submit;

use std::future::ready;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_api::member::Identity;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::releases::repository::Repository;
use aegis_updates_core::snapshots::Signed;
use aegis_updates_core::state_machine::commands::MoveNode;
use aegis_updates_host::binary::fetch::shared::Piece;
use aegis_updates_host::binary::fetch::upload::Upload;
use aegis_updates_host::trust;
use aegis_updates_host::trust::Read;
use aegis_updates_raft::pki;
use aegis_updates_raft::view::Role;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use self::authority::Held;
pub use self::authority::Keys;
pub use self::membership::keep;
use super::peers::client::{self, Unanswered};
use super::peers::wire::{Answer, HostCheck, HostCheckRequest};
use super::replica::Replica;
use super::service::{Unavailable, WriteError};

/// A question to the leader is asked again this soon after leadership moved.
const AGAIN: Duration = Duration::from_millis(50);

/// What this member needs of the host that it stands on.
pub trait LocalHost: Send + Sync + 'static {
    /// Whether the artifact answers from this host, and its free disk.
    /// `origins`: where the cluster lets artifacts come from.
    fn look(&self, ask: HostCheckRequest, origins: Vec<String>) -> BoxFuture<'_, HostCheck>;

    /// Describes the limits of the data checks on this host.
    fn data_cautions(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(ready(Vec::new()))
    }

    /// The digest of the file at `url` by the `SHA256SUMS` beside it, else why there is none.
    fn published_digest(
        &self,
        _url: String,
        _origins: Vec<String>,
    ) -> BoxFuture<'_, Result<Digest, String>> {
        Box::pin(ready(
            Err("this host does not support downloads".to_owned()),
        ))
    }

    /// See `Service::program_in`.
    fn program_in(
        &self,
        _url: String,
        _archive: Digest,
        _origins: Vec<String>,
    ) -> BoxFuture<'_, Result<Option<Digest>, String>> {
        Box::pin(ready(
            Err("this host does not support downloads".to_owned()),
        ))
    }

    /// Keeps what a person sends, if it has this digest, and says that of the program.
    fn keep_artifact(
        &self,
        _sha256: Digest,
        _upload: Upload,
    ) -> BoxFuture<'_, Result<Digest, String>> {
        Box::pin(ready(Err("this host does not support uploads".to_owned())))
    }

    /// What a release repository has, by this host's own judgement; from the log where `origins` are none.
    fn read_repository(
        &self,
        _repository: Repository,
        _origins: Option<Vec<String>>,
        _wall_ms: u64,
    ) -> BoxFuture<'_, Result<Read, trust::Error>> {
        Box::pin(ready(Err(trust::Error::Unread(
            "this host does not support downloads".to_owned(),
        ))))
    }

    /// What this host has of a binary, from `offset` on.
    fn piece(&self, _sha256: Digest, _offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(ready(None))
    }

    /// The last lines of its database's log.
    fn database_log(&self, _lines: usize) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(ready(Err("this host has no database log".to_owned())))
    }

    /// The database of this host may be sent requests.
    fn database_ready(&self) -> bool;

    /// Where this host is reached now. `None`: where the log says.
    fn addresses(&self) -> Option<MoveNode> {
        None
    }

    /// Writes them down, for this program's user alone, durable when it returns. Blocking.
    fn keep(&self, _keys: &Keys) -> Result<(), pki::Error> {
        Ok(())
    }
}

pub struct MemberService {
    replica: Replica,
    identity: Identity,
    held: Held,
    local_host: Arc<dyn LocalHost>,
    /// What this host said of itself last, and when.
    said: Mutex<Option<(Instant, Sample)>>,
    /// One membership change from here at a time.
    changing: tokio::sync::Mutex<()>,
    /// One change of this host's keys at a time.
    renewing: tokio::sync::Mutex<()>,
}

impl MemberService {
    pub fn new(
        replica: Replica,
        identity: Identity,
        keys: Keys,
        local_host: Arc<dyn LocalHost>,
    ) -> Self {
        Self {
            replica,
            identity,
            held: Held::new(keys),
            local_host,
            said: Mutex::new(None),
            changing: tokio::sync::Mutex::new(()),
            renewing: tokio::sync::Mutex::new(()),
        }
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub async fn piece(&self, sha256: Digest, offset: u64) -> Option<Piece> {
        self.local_host.piece(sha256, offset).await
    }

    /// With this member's key.
    pub fn sign(&self, statement: &str) -> Option<Signed> {
        let signed = self.held.keys().credentials.sign(statement.as_bytes());
        let signed = signed
            .inspect_err(|error| tracing::error!(%error, "failed to sign with the member key"));
        signed.ok().map(|(key, signature)| Signed {
            key: key.into(),
            signature: signature.into(),
        })
    }

    fn leads(&self) -> bool {
        self.replica.opened_term().is_some()
    }

    /// Ends when this member has known of no quorum for a whole write timeout: whatever waits for one is
    /// answered then, however long it may take with one (SPEC §2).
    async fn patience(&self) {
        let limit = self.replica.timeouts().write;
        let mut left = limit;
        while !left.is_zero() {
            sleep(left).await;
            left = limit.saturating_sub(self.quorum_age());
        }
    }

    /// How long ago consensus last showed this member a quorum: acknowledgements if it leads, else a
    /// leader's voice.
    fn quorum_age(&self) -> Duration {
        let view = self.replica.consensus();
        let age = match view.role {
            Role::Leader => view.quorum_ack_age,
            _ => self.replica.member().leader_contact_age(),
        };
        age.unwrap_or(Duration::MAX)
    }

    /// Puts a question to whoever leads: `here` answers it on the leader itself. Asked again while it is
    /// certain that nobody took it, and given up when there is no quorum.
    async fn ask_leader<'a, A, T, F>(
        &'a self,
        path: &'static str,
        ask: &'a A,
        here: F,
        within: Duration,
    ) -> Result<T, WriteError>
    where
        A: Serialize + Sync,
        T: DeserializeOwned + Send,
        F: Fn() -> BoxFuture<'a, Answer<T>> + Send,
    {
        let deadline = Instant::now() + within;
        let mut patience = pin!(self.patience());
        loop {
            let view = self.replica.consensus();
            if !view.running {
                return Err(Unavailable::ShuttingDown.into());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let asked = async {
                match view.leader {
                    Some(leader) if leader == view.id => Ok(here().await),
                    Some(leader) => {
                        let peers = self.replica.member().peer_client();
                        client::ask(&peers, MemberId(leader), path, ask, left).await
                    }
                    None => Ok(Answer::NotLeader),
                }
            };
            let answered = tokio::select! {
                answered = asked => answered,
                () = &mut patience => return Err(WriteError::OutcomeUnknown),
            };
            match answered {
                Ok(Answer::Known(known)) => return Ok(known),
                Err(Unanswered::Lost(_)) => return Err(WriteError::OutcomeUnknown),
                Ok(Answer::NotLeader) | Err(Unanswered::NotTaken(_)) => {}
            }
            if Instant::now() + AGAIN >= deadline {
                return Err(Unavailable::NoLeader.into());
            }
            tokio::select! {
                () = sleep(AGAIN) => {}
                () = &mut patience => return Err(Unavailable::NoLeader.into()),
            }
        }
    }
}
