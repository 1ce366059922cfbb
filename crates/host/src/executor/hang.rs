//! Kills a *hung* Aegis server: one that had stopped responding before the host asked it to stop, and
//! that does not exit. Waiting for the whole stop timeout would prolong the outage. `hang` in the
//! `node` crate decides whether and when to kill.
//!
//! A `HangWatch` runs concurrently with the ordinary stop, which treats the kill like any other exit.
//! Aegis saves its data as it stops, so a kill can lose writes or truncate a file. The watch therefore
//! postpones the kill while files are changing, and the data checks look for truncated files
//! afterwards.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_os::{
    BootClock, Launch, ProcessIdentity, files, json_file, run_blocking, since_boot_ms, unix_ms,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_node::hang::{KillTerms, LastWrite};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Executor;
use super::probes::to_identity;

const RECORD_FILE: &str = "hung-stop.json";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Name prefixes of the directory entries that the server never writes, such as the copies of its data.
const FOREIGN_PREFIXES: [&str; 2] = [".aegis-updates", "lost+found"];

/// Records that the host has asked a hung process to stop. It is stored, so that a restarted daemon
/// continues the countdown to the kill instead of beginning it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct HungStop {
    process: ProcessIdentity,
    /// Identifies the host's boot. `process` and `began_ms` mean nothing after a reboot.
    boot: Digest,
    /// When the stop began, on the boot-time clock.
    began_ms: u64,
}

/// The file that stores the latest `HungStop`. A failure to write it is only logged, because a full disk
/// must not keep a node down. Without the file, a restarted daemon merely waits for the ordinary stop
/// timeout.
struct StopFile(PathBuf);

impl StopFile {
    /// Returns the stored stop, if its process still runs.
    async fn read(&self, boot: Digest) -> Option<HungStop> {
        let path = self.0.clone();
        let stored: HungStop = run_blocking(move || json_file::read(&path)).await.ok()??;
        (stored.boot == boot && stored.process.is_running()).then_some(stored)
    }

    async fn write(&self, stop: HungStop) {
        let path = self.0.clone();
        if let Err(error) = run_blocking(move || json_file::write(&path, &stop)).await {
            tracing::warn!(%error, "failed to record the stop of the hung database");
        }
    }

    async fn remove(&self) {
        let path = self.0.clone();
        let remove = move || path.exists().then(|| files::remove_durably(&path));
        if let Some(Err(error)) = run_blocking(remove).await {
            tracing::warn!(%error, "failed to remove the record of a hung database");
        }
    }
}

/// Watches a hung process during its stop.
pub(super) struct HangWatch {
    stop: HungStop,
    record: StopFile,
    terms: KillTerms,
    data_dir: Option<PathBuf>,
    health_timeout: Millis,
}

/// The kill of a hung process. Its text is the finding for the operator.
#[derive(Debug, thiserror::Error)]
#[error(
    "the database did not respond and ignored its stop, so it was killed after {}; its unsaved writes are lost",
    format_duration(.since_stop.0)
)]
pub(super) struct Killed {
    since_stop: Millis,
}

impl Executor {
    /// Returns a watch if the database is hung, or else `None`. Call this just before requesting the stop.
    /// For a new stop, it also stores the `HungStop`, or removes an outdated one.
    pub(super) async fn watch_if_hung(&self, stop_timeout: Millis) -> Option<HangWatch> {
        // The protector tracks the unanswered health probes, so a host without one detects no hang.
        let protector = self.protector.as_ref()?;
        let intent = self.latest.borrow().work().map(|it| it.intent.clone());
        let deadlines = intent.as_ref().map(|it| it.deadlines.clone());
        let deadlines = deadlines.unwrap_or_default();
        let now = BootClock::read().ok()?.now();
        let record = StopFile(self.ledger.sibling(RECORD_FILE));
        // A healthy server also stops responding once it is asked to stop. Only the *silence* (a series
        // of probes without a response) before the first stop request therefore shows a hang. If a stop
        // is already in progress, the stored record tells whether the server was hung before it.
        let stop = if self.process.is_stopping().await {
            record.read(now.boot).await?
        } else {
            record.remove().await;
            let has_failed = intent.is_some_and(|it| is_rollback_for_health(&it.goal));
            let silence = protector.silence.silence();
            let silence = silence.filter(|it| it.is_hang(deadlines.health_grace, has_failed))?;
            let stop = HungStop {
                process: to_identity(silence.process),
                boot: now.boot,
                began_ms: now.ms,
            };
            record.write(stop).await;
            stop
        };
        // The process's arguments locate its data directory. If they cannot be read, a save in progress
        // could not be detected, so the process is not watched.
        let launch = run_blocking(move || Launch::from_pid(stop.process.pid)).await?;
        let location = protector.site.location_of(Some(&launch));
        let manager_timeout = self.process.own_stop_timeout().await;
        let terms = KillTerms {
            manager_timeout: manager_timeout.ok().map(to_millis),
            longest_save: protector.forecasts().longest_save(),
            stop_timeout,
        };
        tracing::warn!(
            pid = stop.process.pid,
            wait = %terms.wait(),
            "the database does not respond, and will be killed unless it exits, responds or writes to its files"
        );
        Some(HangWatch {
            stop,
            record,
            terms,
            data_dir: location.map(|it| it.path),
            health_timeout: deadlines.health_timeout,
        })
    }
}

impl HangWatch {
    /// Returns how long the stop may take. `kill_when_due` probes the database before it kills, and a probe
    /// of a hung server lasts until `health_timeout`. The limit therefore includes time for two probes.
    pub(super) fn stop_limit(&self) -> Duration {
        let probe_delay = self.health_timeout.as_duration().saturating_mul(2);
        self.terms
            .stop_limit()
            .as_duration()
            .saturating_add(probe_delay)
    }

    /// Probes the process repeatedly, and kills it when that is due. Returns `None` if the process exits
    /// first, if it responds (which also removes the stored `HungStop`), or if the kill fails.
    pub(super) async fn kill_when_due(&self, adapter: &Adapter) -> Option<Killed> {
        let process = self.stop.process;
        while process.is_running() {
            let probe = Box::pin(adapter.probe(&[], self.health_timeout)).await;
            if probe.has_response {
                tracing::info!("the database responds again, so it will not be killed");
                self.record.remove().await;
                return None;
            }
            let since_stop = Millis(since_boot_ms().saturating_sub(self.stop.began_ms));
            if self.is_kill_due(since_stop).await && process.is_running() {
                return kill(process, since_stop);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn is_kill_due(&self, since_stop: Millis) -> bool {
        // A write can only postpone the kill. The directory is therefore not read until the kill would
        // be due without any write.
        if !self.terms.is_kill_due(since_stop, LastWrite::Never) {
            return false;
        }
        let last_write = match self.data_dir.clone() {
            Some(directory) => run_blocking(move || last_write(&directory)).await,
            None => LastWrite::Never,
        };
        self.terms.is_kill_due(since_stop, last_write)
    }

    /// Removes the stored `HungStop` if the process has exited. Otherwise the next attempt to stop it needs
    /// that record.
    pub(super) async fn finish(self) {
        if !self.stop.process.is_running() {
            self.record.remove().await;
        }
    }
}

/// Sends `SIGKILL` to only this process. A wrapper script and the process manager then react as they do
/// to a crash.
fn kill(process: ProcessIdentity, since_stop: Millis) -> Option<Killed> {
    if let Err(error) = process.signal(Signal::KILL) {
        tracing::error!(pid = process.pid, %error, "failed to kill the hung database");
        return None;
    }
    let killed = Killed { since_stop };
    tracing::warn!(pid = process.pid, "{killed}");
    Some(killed)
}

/// Whether the node is being rolled back because it is unhealthy. The database has then already failed, so
/// even a single probe without a response counts as a hang.
const fn is_rollback_for_health(goal: &Goal) -> bool {
    matches!(
        goal,
        Goal::Rollback {
            is_unhealthy: true,
            ..
        }
    )
}

fn to_millis(duration: Duration) -> Millis {
    Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Returns how long ago the server last changed a file in `data_dir`. Blocking.
fn last_write(data_dir: &Path) -> LastWrite {
    match newest_change_unix_ms(data_dir) {
        Ok(Some(changed_ms)) => LastWrite::Ago(Millis(unix_ms().saturating_sub(changed_ms))),
        // An empty directory does not prove that nothing is being saved, because the daemon's sandbox can
        // show one in place of the real directory.
        Ok(None) | Err(_) => LastWrite::Unknown,
    }
}

/// Returns when an entry below `data_dir` was last modified, or `None` if it has none. Fails if it finds a
/// symbolic link. Blocking.
fn newest_change_unix_ms(data_dir: &Path) -> io::Result<Option<u64>> {
    let mut newest = None;
    let mut directories = vec![data_dir.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir()? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if FOREIGN_PREFIXES.iter().any(|it| name.starts_with(it)) {
                continue;
            }
            let metadata = entry.metadata()?;
            // The server may be saving to the link's target, but the daemon runs as root and must not
            // follow a link that the database's user controls. The time of the last write is therefore
            // unknown.
            if metadata.is_symlink() {
                return Err(ErrorKind::InvalidInput.into());
            }
            if metadata.is_dir() {
                directories.push(entry.path());
            }
            let modified = metadata.modified()?.duration_since(std::time::UNIX_EPOCH);
            newest = newest.max(Some(to_millis(modified.unwrap_or_default()).0));
        }
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Stdio;
    use std::time::UNIX_EPOCH;

    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;
    use tokio::process::{Child, Command};
    use tokio::time::timeout;

    use super::*;

    /// A real process that has ignored SIGTERM, 31 s after its stop was recorded by another daemon.
    struct Hung {
        root: tempfile::TempDir,
        child: Child,
        /// Accepts no connection.
        listener: TcpListener,
        adapter: Adapter,
        watch: HangWatch,
    }

    impl Hung {
        async fn start() -> Self {
            let root = tempfile::tempdir().unwrap();
            let data_dir = root.path().join("data");
            fs::create_dir(&data_dir).unwrap();
            let keys = File::create(data_dir.join("keys.json")).unwrap();
            keys.set_modified(UNIX_EPOCH).unwrap();
            let mut child = Command::new("sh")
                .args(["-c", "trap '' TERM; echo; exec sleep 600"])
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()
                .unwrap();
            child.stdout.as_mut().unwrap().read_u8().await.unwrap();
            let process = ProcessIdentity::from_pid(child.id().unwrap()).unwrap();
            process.signal(Signal::TERM).unwrap();

            let now = BootClock::read().unwrap().now();
            let record = StopFile(root.path().join(RECORD_FILE));
            let stop = HungStop {
                process,
                boot: now.boot,
                began_ms: now.ms.saturating_sub(31_000),
            };
            record.write(stop).await;
            let watch = HangWatch {
                stop: record.read(now.boot).await.unwrap(),
                record,
                terms: KillTerms {
                    manager_timeout: Some(Millis(1_600)),
                    longest_save: Millis(0),
                    stop_timeout: Millis::seconds(300),
                },
                data_dir: Some(data_dir),
                health_timeout: Millis(50),
            };
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let settings = AegisSettings {
                address: listener.local_addr().unwrap().to_string(),
                node_id: "n1".to_owned(),
                advertised: None,
                timeout: Duration::from_secs(60),
                ca_file: None,
                tls_name: None,
                rejoin_evidence: RejoinEvidence::LocalHealth,
            };
            Self {
                root,
                child,
                listener,
                adapter: Adapter::Aegis(Aegis::new(settings, None).unwrap()),
                watch,
            }
        }
    }

    #[tokio::test]
    async fn recorded_stop_is_resumed_and_ends_with_the_kill() {
        let mut hung = Hung::start().await;
        // A copy of the data is no write of the server.
        fs::create_dir(hung.root.path().join("data/.aegis-updates-copies")).unwrap();
        let killed = timeout(
            Duration::from_secs(25),
            hung.watch.kill_when_due(&hung.adapter),
        );
        assert!(killed.await.unwrap().is_some());
        let status = hung.child.wait().await.unwrap();
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()));
        hung.watch.finish().await;
        assert!(!hung.root.path().join(RECORD_FILE).exists());
    }

    #[tokio::test]
    async fn recent_write_or_unreadable_directory_postpones_the_kill() {
        let hung = Hung::start().await;
        let since_stop = Millis::seconds(31);
        let data_dir = hung.root.path().join("data");
        let documents = data_dir.join("documents");
        fs::create_dir(&documents).unwrap();
        let carts = File::create(documents.join("carts.json")).unwrap();
        let directory = File::open(&documents).unwrap();
        directory.set_modified(UNIX_EPOCH).unwrap();
        assert!(!hung.watch.is_kill_due(since_stop).await);

        carts.set_modified(UNIX_EPOCH).unwrap();
        assert!(hung.watch.is_kill_due(since_stop).await);

        fs::remove_dir_all(&data_dir).unwrap();
        assert!(!hung.watch.is_kill_due(since_stop).await);
    }

    #[tokio::test]
    async fn process_that_responds_is_not_killed() {
        let mut hung = Hung::start().await;
        hung.watch.health_timeout = Millis::seconds(60);
        tokio::spawn(axum::serve(hung.listener, axum::Router::new()).into_future());
        assert!(hung.watch.kill_when_due(&hung.adapter).await.is_none());
        assert!(hung.watch.stop.process.is_running());
        assert!(!hung.root.path().join(RECORD_FILE).exists());
    }

    #[tokio::test]
    async fn record_of_another_boot_or_process_is_ignored() {
        let mut hung = Hung::start().await;
        let record = &hung.watch.record;
        assert_eq!(record.read(Digest::of(b"another boot")).await, None);
        hung.child.kill().await.unwrap();
        assert_eq!(record.read(hung.watch.stop.boot).await, None);
    }
}
