//! One member of the group: the store, the core and the listener put together.
//! Forwarding a proposal to the leader is the caller's work.

mod error;
mod membership;
mod monitor;
mod propose;
mod pulse;
mod read;
mod reports;
mod settings;
mod start;
mod transfer;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub use self::error::{
    InitError, MembershipError, StartError, TransferError, Unavailable, WriteError,
};
pub use self::propose::Reply;
use self::reports::Reporter;
pub use self::settings::{ImagePolicy, Peers, Settings, Timing};
use crate::network::{Heard, Network, PeerClient};
use crate::pki::{self, Credentials};
use crate::platform::off_runtime;
use crate::store::{Appended, Disk};
use crate::types::Raft;
use crate::view::{ConsensusView, Participation, Progress};

/// How long a clean shutdown tries to hand leadership over, and how long it waits for the last user of
/// the database.
const FAREWELL_MAX: Duration = Duration::from_secs(2);
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// A running member. Clones share it.
#[derive(Clone)]
pub struct Member(Arc<Running>);

struct Running {
    id: u64,
    raft: Raft,
    network: Network,
    timing: Timing,
    progress: watch::Receiver<Progress>,
    applied: watch::Receiver<Option<u64>>,
    heard: Heard,
    participation: Arc<watch::Sender<Participation>>,
    /// One membership change at a time, from this member's side.
    changing: tokio::sync::Mutex<()>,
    stop: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    disk: Mutex<Option<Arc<Disk>>>,
}

impl Member {
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Calls the product's routes of other members, on connections apart from Raft's.
    pub fn peer_client(&self) -> PeerClient {
        self.0.network.peer_client()
    }

    /// Shows this certificate and trusts these CAs from now on, without closing what works.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), pki::Error> {
        self.0.network.renew(credentials)
    }

    /// True once no connection to another member is left that was made with former credentials. Closes those that are
    /// idle: ask again while it is false.
    pub fn is_renewed(&self) -> bool {
        self.0.network.is_renewed()
    }

    /// What consensus says now.
    pub fn view(&self) -> ConsensusView {
        let metrics = self.0.raft.metrics();
        let applied = *self.0.applied.borrow();
        let mut view = ConsensusView::of(&metrics.borrow_watched(), applied);
        // A core that panicked has left its last metrics behind.
        view.running &= self.0.progress.borrow().running;
        view
    }

    /// Whether it votes and acknowledges; tells of every change.
    pub fn participation(&self) -> watch::Receiver<Participation> {
        self.0.participation.subscribe()
    }

    /// As [`Member::view`], the little that most questions need: whom to ask, and whether this member leads.
    pub fn progress(&self) -> Progress {
        let metrics = self.0.raft.metrics();
        let applied = *self.0.applied.borrow();
        Progress::of(&metrics.borrow_watched(), applied)
    }

    /// Time since a leader was last heard here; `None` before the first. A member that is cut off goes on
    /// naming its last leader in the view, because pre-vote leaves its term alone; this tells. It means
    /// nothing while this member leads.
    pub fn leader_contact_age(&self) -> Option<Duration> {
        self.0.heard.age()
    }

    /// Why another member that this one has lost gave no answer: it may have removed this one, or their clocks differ.
    pub fn lost(&self) -> Option<String> {
        self.0.network.lost()
    }

    /// Wakes on every change of applied index, leader, term, role or running state.
    pub fn watch(&self) -> watch::Receiver<Progress> {
        self.0.progress.clone()
    }

    /// The append since which the group did not get on, as far as this member knows. An opening counts once it is
    /// applied, a leader's empty entry never.
    pub fn idle_since(&self) -> Option<Appended> {
        self.disk().and_then(|disk| disk.idle_since())
    }

    /// The append of [`Self::idle_since`], and the newest elections after it: when this member knows of a majority.
    pub fn signs_of_life(&self) -> Vec<Appended> {
        let disk = self.disk();
        disk.map(|disk| disk.signs_of_life()).unwrap_or_default()
    }

    /// Journal rows with `from <= key < to`, at most `limit`, in key order or from the end backwards.
    pub fn journal(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        backwards: bool,
    ) -> io::Result<Vec<JournalRow>> {
        let disk = self
            .disk()
            .ok_or_else(|| io::Error::other("the member is shut down"))?;
        disk.journal(from, to, limit, backwards)
    }

    /// Hands leadership over when this member leads and somebody can take it, stops the core and the
    /// listener, joins the write-ahead thread and closes the database. Later calls do nothing.
    pub async fn shutdown(&self) {
        let Some(disk) = self
            .0
            .disk
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
        else {
            return;
        };
        self.hand_over_before_leaving().await;
        self.report_before_leaving(disk.clone()).await;
        // Nobody listens any more when the tasks have ended already.
        let _ = self.0.stop.send(true);
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::error!(%error, "the Raft core did not stop cleanly");
        }
        let tasks =
            std::mem::take(&mut *self.0.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        for task in tasks {
            // A task that panicked has said so; the others end by themselves.
            let _ = task.await;
        }
        close(disk).await;
    }

    /// What came since the last report would else be remembered by nobody.
    async fn report_before_leaving(&self, disk: Arc<Disk>) {
        let reporter = Reporter {
            raft: self.0.raft.clone(),
            disk,
            network: self.0.network.clone(),
            participation: self.0.participation.clone(),
        };
        if *self.0.participation.borrow() == Participation::Full
            && let Err(error) = reporter.tell(&mut BTreeMap::new()).await
        {
            tracing::warn!(%error, "failed to send the final progress report to peers before shutdown");
        }
    }

    fn disk(&self) -> Option<Arc<Disk>> {
        self.0
            .disk
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// A key and its value in the journal column.
pub type JournalRow = (Vec<u8>, Vec<u8>);

/// Ends the write-ahead thread and RocksDB's own, then drops the database once nobody uses it: a process
/// that exits before that may abort in RocksDB's destructors.
async fn close(disk: Arc<Disk>) {
    let deadline = Instant::now() + CLOSE_MAX;
    while Arc::strong_count(&disk) > 1 && Instant::now() < deadline {
        // Tasks of the stopped core drop their handles as they are cancelled; nothing announces it.
        sleep(Duration::from_millis(5)).await;
    }
    if Arc::strong_count(&disk) > 1 {
        tracing::warn!("the Raft store is still in use at shutdown");
    }
    // It joins a thread and waits for background work; an error means that it panicked.
    let _ = off_runtime(move || disk.close()).await;
}
