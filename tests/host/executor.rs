//! Tests the executor, which performs the agent's actions: what it reads, what it backs up, and its
//! timeouts.
//!
//! A named pipe simulates a slow disk. Opening or reading it blocks until the test responds, and no
//! signal or timeout interrupts that.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::host_machine::{Effect, Failure, FailureKind, Gave, Ledger, Source};
use aegis_updates_host::adapter::{Adapter, Aegis, RejoinEvidence, aegis};
use aegis_updates_host::binary::{Digests, Reach};
use aegis_updates_host::boot;
use aegis_updates_host::effects::HostEffects;
use aegis_updates_host::executor::{Executor, Places};
use aegis_updates_host::ledger_file::LedgerFile;
use aegis_updates_host::lock::ExecutorLock;
use aegis_updates_host::process::Own;
use aegis_updates_host::readiness::{State, Switch};
use aegis_updates_host::supervisor::Settings;
use aegis_updates_host::trust::Keyring;
use aegis_updates_testbed::support::node::PATIENCE;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use crate::log::Log;

const OLD: &[u8] = b"the old release";
const NEW: &[u8] = b"the new release";
const LONG: Millis = Millis::seconds(20);
const SHORT: Millis = Millis(100);

struct Host {
    _root: tempfile::TempDir,
    places: Places,
    executor: Executor,
}

impl Host {
    /// Creates a host with the old release installed and no database running.
    fn new() -> Self {
        Self::of("127.0.0.1:1")
    }

    /// Creates a host whose database is probed at `address`, but has no process that the agent can
    /// find.
    fn of(address: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let place = |name: &str| {
            let path = root.path().join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let places = Places {
            install: place("host").join("database").into(),
            artifacts: place("artifacts"),
            backups: place("backups"),
            data: None,
            port: 1,
            reach: Reach::default(),
            keyring: Keyring::new(place("trust"), &Reach::default()),
        };
        fs::write(places.install.program(), OLD).unwrap();
        let settings = aegis::Settings {
            address: address.to_owned(),
            node_id: "n1".to_owned(),
            timeout: Duration::from_secs(1),
            authority: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Itself,
            advertised: Default::default(),
        };
        let supervisor = Settings::new(
            place("supervisor"),
            places.install.program().to_owned(),
            vec![],
        );
        let executor = Executor::new(
            LedgerFile::new(root.path(), root.path()),
            Arc::new(Adapter::Aegis(Aegis::new(settings, None).unwrap())),
            Arc::new(Own::new(supervisor, 1, Vec::new())),
            Arc::new(Log::new()),
            places.clone(),
            ExecutorLock::take(&root.path().join("lock")).unwrap(),
        );
        Self {
            _root: root,
            places,
            executor,
        }
    }

    fn installed(&self) -> Vec<u8> {
        fs::read(self.places.install.program()).unwrap()
    }

    fn stage(&self, bytes: &[u8]) -> Digest {
        let digest = Digest::of(bytes);
        fs::write(self.staged(&digest), bytes).unwrap();
        digest
    }

    fn staged(&self, digest: &Digest) -> PathBuf {
        self.places.artifacts.join(digest.to_string())
    }

    async fn prepare(&self, digest: Digest, timeout: Millis) -> Result<Gave, Failure> {
        let from = Source::Staged;
        let effect = Effect::Prepare {
            digest,
            from,
            timeout,
        };
        self.run(effect).await
    }

    async fn back_up(&self, digest: Digest, timeout: Millis) -> Result<Gave, Failure> {
        self.run(Effect::BackUp { digest, timeout }).await
    }

    async fn swap(&self, digest: Digest, not_after_ms: u64) -> Result<Gave, Failure> {
        let not_after_ms = Some(not_after_ms);
        self.run(Effect::Swap {
            digest,
            not_after_ms,
            locked: false,
        })
        .await
    }

    async fn run(&self, effect: Effect) -> Result<Gave, Failure> {
        let wanted = Default::default();
        let ended = timeout(PATIENCE, self.executor.run(&effect, &wanted)).await;
        ended.unwrap_or_else(|_| panic!("{} ignored its timeout", effect.name()))
    }
}

fn pipe(path: &PathBuf) {
    mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o700), 0).unwrap();
}

/// Returns the number of bytes that this process has read.
fn read() -> u64 {
    let text = fs::read_to_string("/proc/self/io").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

/// The swap must not read the binary, because at 50 MB/s a 4 GB file takes longer than any permit's
/// lease. Set `BYTES` to test another size. The file is sparse, but is still read in full when it
/// is prepared.
#[tokio::test]
async fn the_rename_reads_nothing() {
    let bytes = std::env::var("BYTES").map_or(16 << 20, |text| text.parse().unwrap());
    let host = Host::new();
    let file = host.places.artifacts.join("large");
    File::create(&file).unwrap().set_len(bytes).unwrap();
    let digest = Digests::default().of_path(&file).unwrap();
    fs::rename(file, host.staged(&digest)).unwrap();
    let prepare = Effect::Prepare {
        digest,
        from: Source::Staged,
        timeout: Millis::seconds(3_600),
    };
    host.executor
        .run(&prepare, &Default::default())
        .await
        .unwrap();
    let (before, begun) = (read(), Instant::now());
    host.swap(digest, boot::now_ms() + 4_000).await.unwrap();
    let look = host.executor.probe(false, SHORT).await;
    let read = read() - before;
    println!("renamed and recognised after {:?}", begun.elapsed());
    assert!(read < 1 << 20, "{read} bytes were read within the lease");
    assert_eq!(look.database.installed, Some(digest));
}

#[tokio::test]
async fn a_lease_that_has_ended_renames_nothing_and_the_next_one_does() {
    let host = Host::new();
    let digest = host.stage(NEW);
    host.prepare(digest, LONG).await.unwrap();
    let late = host.swap(digest, boot::now_ms() - 1).await.unwrap_err();
    assert_eq!(late.kind, FailureKind::Lapsed);
    assert_eq!(host.installed(), OLD);
    host.swap(digest, boot::now_ms() + 10_000).await.unwrap();
    assert_eq!(host.installed(), NEW);
}

#[tokio::test]
async fn a_slow_disk_ends_the_wait_at_its_time_and_is_not_asked_twice() {
    let host = Host::new();
    let digest = Digest::of(NEW);
    let slow = host.staged(&digest);
    pipe(&slow);
    for _ in 0..3 {
        let late = host.prepare(digest, SHORT).await.unwrap_err();
        assert_eq!(late.kind, FailureKind::TimedOut, "{}", late.detail);
    }
    // Feed the pipe once. A second reader would take part of the data or block forever.
    let fed = tokio::task::spawn_blocking(move || {
        let mut disk = File::options().write(true).open(slow).unwrap();
        disk.write_all(NEW).unwrap();
    });
    timeout(PATIENCE, fed).await.unwrap().unwrap();
    host.prepare(digest, LONG).await.unwrap();
    host.swap(digest, boot::now_ms() + 10_000).await.unwrap();
    assert_eq!(host.installed(), NEW);
}

#[tokio::test]
async fn a_backup_from_a_slow_disk_ends_at_its_time_too() {
    let host = Host::new();
    let install_path = host.places.install.program().to_owned();
    fs::remove_file(&install_path).unwrap();
    pipe(&install_path);
    let late = host.back_up(Digest::of(OLD), SHORT).await.unwrap_err();
    assert_eq!(late.kind, FailureKind::TimedOut, "{}", late.detail);
    // Unblock the pending read, which fails, and then restore the real file.
    drop(File::options().write(true).open(&install_path).unwrap());
    fs::remove_file(&install_path).unwrap();
    fs::write(&install_path, OLD).unwrap();
    host.back_up(Digest::of(OLD), LONG).await.unwrap();
}

/// The rollback target is fixed at preflight, and a different binary may be running by the time of
/// the backup.
#[tokio::test]
async fn only_the_rollback_target_counts_as_kept() {
    let host = Host::new();
    let target = Digest::of(b"the release that ran at preflight");
    let refused = host.back_up(target, LONG).await.unwrap_err();
    assert_eq!(refused.kind, FailureKind::Lasting, "{}", refused.detail);
    let check = Effect::CheckBackup {
        digest: target,
        restore: None,
    };
    assert!(host.run(check.clone()).await.is_err());
    // An existing backup of the target is enough, whichever binary is running.
    let kept = host.places.backups.join(target.to_string());
    fs::write(kept, b"the release that ran at preflight").unwrap();
    host.back_up(target, LONG).await.unwrap();
    host.run(check).await.unwrap();
}

/// This happens if the host hides processes or the process manager cannot be queried.
#[tokio::test]
async fn a_database_whose_process_is_not_seen_serves_and_is_left_alone() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let body = r#"{"status":"healthy","version":"1.0.0"}"#;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4_096]).await;
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    let host = Host::of(&address);
    let probe = host.executor.probe(false, LONG).await;
    assert!(probe.answers && !probe.database.healthy && probe.process.is_none());
    let why = probe.unseen.clone().unwrap();
    assert!(why.contains("no process running"), "{why}");
    let ledger = Ledger::new("n1".parse().unwrap());
    let switch = Switch::new(State::Ready, "as before");
    let sample = host.executor.sample(&ledger, &probe, &switch).await;
    assert!(
        sample.healthy,
        "clients are served, and the leader counts it"
    );
    assert_eq!(sample.remarks.trouble, Some(why));
}
