//! A running Raft member, which combines the store, the Raft core (openraft's main task) and the
//! peer listener.
//!
//! `Member` is the crate's main handle. Its methods are split by topic into `start`, `propose`,
//! `read`, `membership` and `transfer`. A follower does not forward proposals to the leader; the
//! caller does that.
//!
//! Three background tasks run beside the listener. `monitor` watches the core and the disk, `election_driver`
//! decides when to hold elections, and `reports` detects a store that was restored from an old
//! copy.

mod election_driver;
mod error;
mod membership;
mod monitor;
mod propose;
mod read;
mod reports;
mod settings;
mod start;
mod transfer;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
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
pub use self::settings::{PeerSettings, RaftSettings, RaftSnapshotPolicy, Timing};
use crate::mutex::MutexExt as _;
use crate::network::{LeaderContact, Network, PeerClient, VersionMismatch};
use crate::pki::{self, Credentials};
use crate::platform::run_blocking;
use crate::store::{AppendTime, Disk, Raft};
use crate::view::{ConsensusView, HistoryView, Participation, Progress};

/// The time allowed for transferring leadership during a clean shutdown.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a shutdown waits for other tasks to release the database.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to a running member. Clones refer to the same member.
#[derive(Clone)]
pub struct Member(Arc<MemberInner>);

struct MemberInner {
    id: u64,
    raft: Raft,
    network: Network,
    timing: Timing,
    /// The current leader, term, role and applied index.
    progress: watch::Receiver<Progress>,
    /// The index of the last applied entry.
    applied: watch::Receiver<Option<u64>>,
    leader_contact: LeaderContact,
    /// Whether this member may vote and acknowledge entries. It may not if its store is outdated.
    participation: Arc<watch::Sender<Participation>>,
    /// Held during a membership change, so that this member makes only one at a time.
    membership_lock: tokio::sync::Mutex<()>,
    stop: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The open store, or `None` once `shutdown` has started.
    disk: Mutex<Option<Arc<Disk>>>,
}

impl Member {
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Returns a client for the application's routes on other members. It does not share
    /// connections with Raft traffic.
    pub fn peer_client(&self) -> PeerClient {
        self.0.network.peer_client()
    }

    /// Switches to a new certificate and set of trusted CAs. Connections that are still trusted
    /// stay open.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), pki::Error> {
        self.0.network.renew(credentials)
    }

    /// Closes idle outgoing connections that use old credentials, and returns whether none remain.
    /// Poll it until it returns true.
    pub fn is_renewed(&self) -> bool {
        self.0.network.is_renewed()
    }

    /// Returns the current Raft status.
    pub fn view(&self) -> ConsensusView {
        let metrics = self.0.raft.metrics();
        let applied = *self.0.applied.borrow();
        let mut view = ConsensusView::from_metrics(&metrics.borrow_watched(), applied);
        // After a panic in the core, its last metrics still report it as running.
        view.running &= self.0.progress.borrow().running;
        let mut members = view.nodes.keys();
        view.is_split = members.any(|member| self.version_mismatch(*member).is_some());
        view
    }

    /// Subscribes to whether this member may vote and acknowledge entries.
    pub fn participation(&self) -> watch::Receiver<Participation> {
        self.0.participation.subscribe()
    }

    /// Returns what this member knows about diverged and restored stores.
    pub fn history(&self) -> HistoryView {
        self.disk()
            .map(|disk| disk.history_view())
            .unwrap_or_default()
    }

    /// A sole voter needs no peer to commit or read, so both operations check this first.
    fn is_halted(&self) -> bool {
        *self.0.participation.borrow() == Participation::Diverged || self.has_missed_removal()
    }

    /// A cheaper alternative to `view` for callers that need only the leader, term, role or applied
    /// index.
    pub fn progress(&self) -> Progress {
        let metrics = self.0.raft.metrics();
        let applied = *self.0.applied.borrow();
        Progress::from_metrics(&metrics.borrow_watched(), applied)
    }

    /// Returns the time since the last message from a leader, or `None` before the first. The value
    /// is meaningless while this member is the leader.
    ///
    /// Use it to detect a partition. An isolated member keeps reporting its last leader in `view`,
    /// because pre-vote leaves its term unchanged.
    pub fn leader_contact_age(&self) -> Option<Duration> {
        self.0.leader_contact.age()
    }

    /// Returns the latest error for the peer in `members` with the longest outage. It can show,
    /// for example, that this member was removed or that the clocks differ.
    pub fn unreachable_reason(&self, members: &[u64]) -> Option<String> {
        self.0.network.unreachable_reason(members)
    }

    /// Returns how the cluster version of `member` differed in the latest request to it.
    pub fn version_mismatch(&self, member: u64) -> Option<VersionMismatch> {
        self.0.network.version_mismatch(member)
    }

    /// Returns whether a peer currently rejects this member as removed. That can also happen
    /// briefly to a member that is being added.
    pub fn is_rejected_as_removed(&self) -> bool {
        self.0.network.removals().is_rejected()
    }

    /// Returns whether a peer has proved a removal that this member's own log lacks. The member
    /// then rejects Raft requests, proposals and linearizable reads.
    pub fn has_missed_removal(&self) -> bool {
        self.0.network.removals().has_missed_removal(&self.0.raft)
    }

    /// Returns the address of a peer whose certificate shows that the cluster was recovered without
    /// this member.
    pub fn recovered_at(&self) -> Option<String> {
        self.0.network.recovered_at()
    }

    /// Returns the ID and address of each removed member that has recently called this one.
    pub fn removed_callers(&self) -> Vec<(u64, std::net::IpAddr)> {
        self.0.network.removals().recent_callers()
    }

    /// Wakes on every change of applied index, leader, term, role or running state.
    pub fn watch(&self) -> watch::Receiver<Progress> {
        self.0.progress.clone()
    }

    /// Returns the time of the last log append that shows that the cluster was making progress. The
    /// first application entry of a term (`Payload::opening`) counts only once it is applied. A
    /// leader's blank entry never counts.
    pub fn idle_since(&self) -> Option<AppendTime> {
        self.disk().and_then(|disk| disk.idle_since())
    }

    /// Returns when this member last appended an entry of any kind.
    pub fn last_append(&self) -> Option<AppendTime> {
        self.disk().and_then(|disk| disk.last_append())
    }

    /// Returns the times at which this member knows that a quorum existed: the append from
    /// `idle_since`, followed by up to two later elections. A new leader uses them to measure an
    /// outage.
    pub fn quorum_evidence(&self) -> Vec<AppendTime> {
        let disk = self.disk();
        disk.map(|disk| disk.quorum_evidence()).unwrap_or_default()
    }

    /// Returns up to `limit` rows of the journal with `from <= key < to`, in ascending key order
    /// or, if `backwards`, descending.
    pub fn journal(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        backwards: bool,
    ) -> io::Result<Vec<JournalRow>> {
        let disk = self.disk().ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotConnected, "the member is shut down")
        })?;
        disk.journal(from, to, limit, backwards)
    }

    /// Stops only the Raft core, as a panic in it would. Returns whether openraft accepted that.
    #[cfg(feature = "testing")]
    pub async fn stop_core(&self) -> bool {
        self.0.raft.shutdown().await.is_ok()
    }

    /// Transfers leadership if possible, stops the Raft core and the listener, joins the WAL thread
    /// and closes the database. Later calls do nothing.
    pub async fn shutdown(&self) {
        let Some(disk) = self.0.disk.locked().take() else {
            return;
        };
        self.transfer_before_shutdown().await;
        self.send_final_report(disk.clone()).await;
        // This fails only if all tasks have already exited.
        let _ = self.0.stop.send(true);
        if let Err(error) = self.0.raft.try_shutdown().await {
            tracing::error!(%error, "the Raft core did not stop cleanly");
        }
        let tasks = std::mem::take(&mut *self.0.tasks.locked());
        for task in tasks {
            // An error means that the task panicked, which has already been printed.
            let _ = task.await;
        }
        close(disk).await;
    }

    /// Sends the peers this member's final report number, a counter with which they detect a
    /// restored store (see `reports`). Without it, no peer could detect the loss of the entries
    /// appended since the previous report.
    async fn send_final_report(&self, disk: Arc<Disk>) {
        let reporter = Reporter {
            raft: self.0.raft.clone(),
            disk,
            network: self.0.network.clone(),
            participation: self.0.participation.clone(),
        };
        if *self.0.participation.borrow() == Participation::Full
            && let Err(error) = reporter.send_report(&mut BTreeMap::new()).await
        {
            tracing::warn!(%error, "failed to send the final progress report to peers before shutdown");
        }
    }

    fn disk(&self) -> Option<Arc<Disk>> {
        self.0.disk.locked().clone()
    }
}

/// A key and its value in the journal column.
pub type JournalRow = (Vec<u8>, Vec<u8>);

/// Stops the WAL thread and RocksDB's background threads, and drops the database once it has no
/// other users. A process that exits before then can abort in RocksDB's destructors.
async fn close(disk: Arc<Disk>) {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while Arc::strong_count(&disk) > 1 && Instant::now() < deadline {
        // The core's tasks drop their handles as they are cancelled. There is no event for that, so
        // poll.
        sleep(Duration::from_millis(5)).await;
    }
    if Arc::strong_count(&disk) > 1 {
        tracing::warn!("the Raft store is still in use at shutdown");
    }
    // Closing blocks while it joins the threads. An error means that it panicked.
    let _ = run_blocking(move || disk.close()).await;
}
