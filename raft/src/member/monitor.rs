//! The background task that watches the Raft core and the store. It publishes `Progress`, raises a
//! fatal error if the core dies or the disk stalls, and triggers a Raft snapshot when the log grows
//! large.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep};

use super::settings::ImagePolicy;
use crate::network::Network;
use crate::store::Disk;
use crate::types::{Configured, LogId, Raft, Types};
use crate::view::Progress;

/// A write or sync that takes longer than this is a fatal error. A member that cannot write must
/// not remain the leader.
const STALL_MAX: Duration = Duration::from_secs(10);
const WRITE_PACE: Duration = Duration::from_millis(5);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The log may grow to this multiple of the snapshot size (Ongaro's dissertation, §5.1.2).
const LOG_PER_IMAGE: u64 = 4;
/// At every `PERIODIC_SNAPSHOT_INTERVAL`, a snapshot is built if at least this many entries were
/// applied since the last one. Otherwise the log of a mostly idle cluster would grow for months.
/// The limits keep snapshots rare, because each contains the whole state.
const QUIET_ENTRIES: u64 = 2_000;
const QUIET_EVERY: Duration = Duration::from_secs(5 * 60);

pub(super) struct Monitor {
    pub(super) raft: Raft,
    pub(super) disk: Arc<Disk>,
    pub(super) network: Network,
    pub(super) images: ImagePolicy,
}

pub(super) fn spawn(
    monitor: Monitor,
    stopped: watch::Receiver<bool>,
) -> (JoinHandle<()>, watch::Receiver<Progress>) {
    let applied = *monitor.disk.applied().borrow();
    let now = Progress::of(&monitor.raft.metrics().borrow_watched(), applied);
    let (sender, receiver) = watch::channel(now);
    let writing = write_applied(monitor.disk.clone());
    let running = async move {
        tokio::select! {
            () = monitor.run(sender, stopped) => {}
            () = writing => {}
        }
    };
    (tokio::spawn(running), receiver)
}

/// Flushes the WAL promptly after entries are applied, so that a killed member does not restart
/// with an older state.
///
/// Flushes are rate-limited. Under steady writes the log's syncs already include this data, and
/// waking the WAL thread for every entry would slow them down.
async fn write_applied(disk: Arc<Disk>) {
    let mut applied = disk.applied();
    while applied.changed().await.is_ok() {
        disk.write_soon();
        sleep(WRITE_PACE).await;
    }
}

impl Monitor {
    async fn run(self, progress: watch::Sender<Progress>, mut stopped: watch::Receiver<bool>) {
        let mut metrics = self.raft.metrics();
        let mut applied = self.disk.applied();
        let mut look = interval(LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut learned = None;
        let mut quiet = interval_at(Instant::now() + QUIET_EVERY, QUIET_EVERY);
        loop {
            tokio::select! {
                biased;
                _ = stopped.changed() => break,
                _ = look.tick() => self.look_at_disk().await,
                _ = quiet.tick() => self.shorten_log().await,
                // The core stopped without a shutdown request. After a panic the member would
                // otherwise look alive.
                changed = metrics.changed() => if changed.is_err() {
                    self.disk.fatal().trip("the Raft core stopped unexpectedly");
                    break;
                },
                changed = applied.changed() => if changed.is_err() { break },
            }
            let now = {
                let metrics = metrics.borrow_watched();
                let configured = &metrics.membership_config;
                if learned.as_ref() != Some(configured) {
                    self.network.learn(&Configured::from(&**configured));
                    learned = Some(configured.clone());
                }
                self.check(&metrics);
                Progress::of(&metrics, *applied.borrow())
            };
            progress.send_if_modified(|known| std::mem::replace(known, now) != now);
        }
        progress.send_modify(|known| known.running = false);
    }

    /// Raises a fatal error if the disk has stalled, and triggers a snapshot if the log is large.
    async fn look_at_disk(&self) {
        let busy = self.disk.busy_for();
        if busy > STALL_MAX {
            self.disk.fatal().trip(format_args!(
                "a Raft store operation has been blocked for {busy:?}"
            ));
        }
        // A snapshot contains the whole journal. With a fixed threshold, each one would cost more
        // than the last and free the same amount of log.
        let worth = self
            .images
            .log_bytes
            .max(self.disk.image_bytes().saturating_mul(LOG_PER_IMAGE));
        if self.disk.log_bytes() > worth && self.raft.trigger().snapshot().await.is_ok() {
            self.disk.forget_log_bytes();
        }
    }

    async fn shorten_log(&self) {
        let since_image = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |log_id: &Option<LogId>| log_id.map_or(0, |log_id| log_id.index);
            index(&metrics.last_applied).saturating_sub(index(&metrics.snapshot))
        };
        if since_image >= QUIET_ENTRIES {
            // This fails only if the core has stopped, which `run` handles.
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// Raises a fatal error if the core has failed. The process must exit, because the member would
    /// otherwise look alive.
    fn check(&self, metrics: &RaftMetrics<Types>) {
        match &metrics.running_state {
            Ok(()) | Err(openraft::errors::Fatal::Stopped) => {}
            Err(error) => self
                .disk
                .fatal()
                .trip(format_args!("the Raft core failed: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::SystemTime;

    use tempfile::TempDir;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc::unbounded_channel;

    use crate::application::{Application, Applied, EntryContext, RestoreError, StoredRow};
    use crate::fatal::Fatal;
    use crate::member::{ImagePolicy, Member, Peers, Settings, Timing};
    use crate::pki::{Authority, Credentials, Request};
    use crate::store::{Identity, Presence, Store};

    struct Nothing;

    impl Application for Nothing {
        fn apply(&mut self, _: &EntryContext, _: &[u8]) -> Applied {
            Applied::default()
        }

        fn restore(&mut self, _: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
            Ok(())
        }
    }

    fn peers(listener: TcpListener) -> Peers {
        let now = SystemTime::UNIX_EPOCH;
        let authority = Authority::create("paper", now).unwrap();
        let request = Request::create().unwrap();
        let hosts = ["127.0.0.1".to_owned()];
        let issued = authority.issue(&request.csr_pem, "paper", 1, &hosts, now);
        Peers {
            listener,
            credentials: Credentials {
                authority_pem: authority.certificate_pem.clone(),
                certificate_pem: issued.unwrap(),
                key_pem: request.key_pem,
            },
            handler: Arc::new(|_, _| unreachable!("a single member receives no peer requests")),
            joining: Arc::new(|_| false),
            anonymous_join: false,
            advertised: None,
            addresses: BTreeMap::new(),
            faults: None,
        }
    }

    /// Stopping the core stands in for a panic, after which the last metrics still look healthy.
    #[tokio::test]
    async fn consensus_that_ends_by_itself_ends_the_process() {
        let dir = TempDir::new().unwrap();
        let identity = Identity {
            cluster: "paper".to_owned(),
            member: 1,
            incarnation: 1,
        };
        let (tell, mut told) = unbounded_channel();
        let fatal = Fatal::new(move |reason| drop(tell.send(reason.to_owned())));
        let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal).unwrap();
        let settings = Settings {
            timing: Timing::LAN,
            images: ImagePolicy::default(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = Member::start(settings, store, Nothing, peers(listener));
        let member = member.await.unwrap();
        member.0.raft.shutdown().await.unwrap();
        assert_eq!(
            told.recv().await.unwrap(),
            "the Raft core stopped unexpectedly"
        );
        assert!(!member.view().running);
        member.shutdown().await;
    }
}
