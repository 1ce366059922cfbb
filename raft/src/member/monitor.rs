//! The background task that watches the Raft core (openraft's main task) and the store.
//!
//! It publishes `Progress` (the leader, term, role and applied index), passes membership changes to
//! the network, and flushes the write-ahead log (WAL) after entries are applied. It also triggers
//! Raft snapshots, and raises a fatal error if the core dies or the disk stalls.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};

use super::settings::RaftSnapshotPolicy;
use crate::network::Network;
use crate::store::{Disk, Raft};
use crate::types::{LogId, MembershipRecord, Types};
use crate::view::Progress;

/// A write or sync that takes longer than this is a fatal error. A member that cannot write must
/// not remain the leader.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const FLUSH_INTERVAL: Duration = Duration::from_millis(5);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The log may grow to this multiple of the snapshot size (Ongaro's dissertation, §5.1.2).
const LOG_TO_SNAPSHOT_RATIO: u64 = 4;
/// At every `PERIODIC_SNAPSHOT_INTERVAL`, a snapshot is built if at least this many entries were
/// applied since the last one. Otherwise the log of a mostly idle cluster would grow for months.
/// The limits keep snapshots rare, because each contains the whole state.
const PERIODIC_SNAPSHOT_ENTRIES: u64 = 2_000;
const PERIODIC_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(5 * 60);

pub(super) struct Monitor {
    pub(super) raft: Raft,
    pub(super) disk: Arc<Disk>,
    pub(super) network: Network,
    pub(super) snapshots: RaftSnapshotPolicy,
}

/// Starts the task, and returns its handle and a receiver for the `Progress` that it publishes.
pub(super) fn spawn(
    monitor: Monitor,
    stopped: watch::Receiver<bool>,
) -> (JoinHandle<()>, watch::Receiver<Progress>) {
    let applied = *monitor.disk.applied().borrow();
    let initial = Progress::from_metrics(&monitor.raft.metrics().borrow_watched(), applied);
    let (sender, receiver) = watch::channel(initial);
    let flush_task = flush_applied(monitor.disk.clone());
    let task = async move {
        tokio::select! {
            () = monitor.run(sender, stopped) => {}
            () = flush_task => {}
        }
    };
    (tokio::spawn(task), receiver)
}

/// Flushes the WAL promptly after entries are applied, so that a killed member does not restart
/// with an older state.
///
/// Flushes are rate-limited. Under steady writes the log's syncs already include this data, and
/// waking the WAL thread for every entry would slow them down.
async fn flush_applied(disk: Arc<Disk>) {
    let mut applied = disk.applied();
    while applied.changed().await.is_ok() {
        disk.flush_soon();
        sleep(FLUSH_INTERVAL).await;
    }
}

impl Monitor {
    async fn run(self, progress: watch::Sender<Progress>, mut stopped: watch::Receiver<bool>) {
        let mut metrics = self.raft.metrics();
        let mut applied = self.disk.applied();
        let mut disk_check = interval(DISK_CHECK_INTERVAL);
        disk_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_membership = None;
        let mut periodic_snapshot = interval_at(
            Instant::now() + PERIODIC_SNAPSHOT_INTERVAL,
            PERIODIC_SNAPSHOT_INTERVAL,
        );
        loop {
            tokio::select! {
                biased;
                _ = stopped.changed() => break,
                _ = disk_check.tick() => self.check_disk().await,
                _ = periodic_snapshot.tick() => self.snapshot_if_due().await,
                // The core stopped without a shutdown request. After a panic the member would
                // otherwise look alive.
                changed = metrics.changed() => if changed.is_err() {
                    self.disk.fatal().trip("the Raft core stopped unexpectedly");
                    break;
                },
                changed = applied.changed() => if changed.is_err() { break },
            }
            // After every event, pass on a changed membership and publish the progress if it
            // changed.
            let latest = {
                let metrics = metrics.borrow_watched();
                let membership = &metrics.membership_config;
                if last_membership.as_ref() != Some(membership) {
                    self.network
                        .update_membership(&MembershipRecord::from(&**membership));
                    last_membership = Some(membership.clone());
                }
                self.check_core(&metrics);
                Progress::from_metrics(&metrics, *applied.borrow())
            };
            progress.send_if_modified(|published| std::mem::replace(published, latest) != latest);
        }
        progress.send_modify(|published| published.running = false);
    }

    /// Raises a fatal error if the disk has stalled, and triggers a snapshot if the log is large.
    async fn check_disk(&self) {
        let busy = self.disk.busy_for();
        if busy > STALL_TIMEOUT {
            self.disk.fatal().trip(format_args!(
                "a Raft store operation has been blocked for {busy:?}"
            ));
        }
        // A snapshot contains the whole audit journal, which keeps growing. With a fixed threshold,
        // each snapshot would cost more than the last and free the same amount of log.
        let threshold = self.snapshots.log_bytes.max(
            self.disk
                .snapshot_bytes()
                .saturating_mul(LOG_TO_SNAPSHOT_RATIO),
        );
        if self.disk.log_bytes() > threshold && self.raft.trigger().snapshot().await.is_ok() {
            self.disk.reset_log_bytes();
        }
    }

    async fn snapshot_if_due(&self) {
        let since_snapshot = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |log_id: &Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
            index(&metrics.last_applied).saturating_sub(index(&metrics.snapshot))
        };
        if since_snapshot >= PERIODIC_SNAPSHOT_ENTRIES {
            // This fails only if the core has stopped, which `run` handles.
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// Raises a fatal error if the core has failed. The process must exit, because the member would
    /// otherwise look alive.
    fn check_core(&self, metrics: &RaftMetrics<Types>) {
        match &metrics.running_state {
            Ok(()) | Err(openraft::errors::Fatal::Stopped) => {}
            Err(error) => self
                .disk
                .fatal()
                .trip(format_args!("the Raft core failed: {error}")),
        }
    }
}
