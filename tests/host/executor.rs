//! Tests the executor, which performs an update's actions on a host, with real files: what it
//! reads, what it backs up, its timeouts, and its health samples.
//!
//! An update first prepares the new binary next to the installed one, and then swaps it in with a
//! rename. The swap must happen within a short lease that the cluster leader grants for the
//! restart.
//!
//! A named pipe simulates a slow disk. Opening or reading it blocks until the test opens its other
//! end, and no signal or timeout interrupts that.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host::testing::HostEffects;
use aegis_updates_host::{
    BuiltinManager, Executor, HostPaths, LedgerFile, ReadinessState, ReadinessSwitch,
    SupervisorSettings,
};
use aegis_updates_host_os::{DigestCache, ExecutorLock, since_boot_ms};
use aegis_updates_host_release::{FetchConfig, Keyring};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_node::host_machine::{
    BinarySource, Effect, EffectOutput, Failure, FailureKind, Ledger,
};
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::own_process::passed_in_own_process;
use aegis_updates_testbed::support::programs::assert_contains;
use aegis_updates_testbed::variables::env_number;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use crate::fake_cluster::FakeCluster;
use crate::test_host::aegis_adapter;

const OLD: &[u8] = b"the old release";
const NEW: &[u8] = b"the new release";
const LONG_TIMEOUT: Millis = Millis::seconds(20);
/// The length of a lease that must not expire.
const LEASE_MS: u64 = 600_000;
const SHORT_TIMEOUT: Millis = Millis(100);

struct ExecutorFixture {
    _root: tempfile::TempDir,
    paths: HostPaths,
    executor: Executor,
}

impl ExecutorFixture {
    /// Creates a host with the old release installed and no database running.
    fn new() -> Self {
        Self::with_database_at("127.0.0.1:1")
    }

    /// Creates a host whose database is probed at `address`, but has no process that the agent can
    /// find.
    fn with_database_at(address: &str) -> Self {
        Self::in_cluster(address, FakeCluster::new())
    }

    fn in_cluster(address: &str, cluster: FakeCluster) -> Self {
        let root = tempfile::tempdir().unwrap();
        let create_dir = |name: &str| {
            let path = root.path().join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let paths = HostPaths {
            install: create_dir("host").join("database").into(),
            artifacts: create_dir("artifacts"),
            backups: create_dir("backups"),
            port: 1,
            fetch_config: FetchConfig::default(),
            keyring: Keyring::new(create_dir("trust"), &FetchConfig::default()),
        };
        fs::write(paths.install.program(), OLD).unwrap();
        let supervisor = SupervisorSettings::new(
            create_dir("supervisor"),
            paths.install.program().to_owned(),
            vec![],
        );
        let executor = Executor::new(
            LedgerFile::new(root.path(), root.path()),
            aegis_adapter(address, Duration::from_secs(60)),
            Arc::new(BuiltinManager::new(supervisor, 1, Vec::new())),
            Arc::new(cluster),
            paths.clone(),
            ExecutorLock::try_acquire(&root.path().join("lock")).unwrap(),
        );
        Self {
            _root: root,
            paths,
            executor,
        }
    }

    fn installed(&self) -> Vec<u8> {
        fs::read(self.paths.install.program()).unwrap()
    }

    /// Stores these bytes as a downloaded binary and returns their digest.
    fn stage(&self, bytes: &[u8]) -> Digest {
        let digest = Digest::of(bytes);
        fs::write(self.staged_path(&digest), bytes).unwrap();
        digest
    }

    fn staged_path(&self, digest: &Digest) -> PathBuf {
        self.paths.artifacts.join(digest.to_string())
    }

    async fn prepare(&self, digest: Digest, timeout: Millis) -> Result<EffectOutput, Failure> {
        let from = BinarySource::Staged;
        let effect = Effect::Prepare {
            digest,
            from,
            timeout,
        };
        self.run(effect).await
    }

    async fn back_up(&self, digest: Digest, timeout: Millis) -> Result<EffectOutput, Failure> {
        self.run(Effect::BackUp { digest, timeout }).await
    }

    /// Swaps in the prepared binary, under a lease that expires at `not_after_ms` (milliseconds
    /// since boot).
    async fn swap(&self, digest: Digest, not_after_ms: u64) -> Result<EffectOutput, Failure> {
        let not_after_ms = Some(not_after_ms);
        self.run(Effect::Swap {
            digest,
            not_after_ms,
            locked: false,
        })
        .await
    }

    async fn run(&self, effect: Effect) -> Result<EffectOutput, Failure> {
        let cancel = Default::default();
        let outcome = timeout(NODE_TIMEOUT, self.executor.run(&effect, &cancel)).await;
        outcome.unwrap_or_else(|_| panic!("{} ignored its timeout", effect.name()))
    }
}

fn create_fifo(path: &PathBuf) {
    mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o700), 0).unwrap();
}

/// Returns the number of bytes that this process has read.
fn bytes_read() -> u64 {
    let text = fs::read_to_string("/proc/self/io").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

/// The swap must not read the binary, because at 50 MB/s a 4 GB file takes longer than any lease.
/// Set `BYTES` to test another size. The file is sparse, but is still read in full when it is
/// prepared.
#[tokio::test]
async fn swap_does_not_read_the_binary() {
    if passed_in_own_process() {
        return;
    }
    let bytes = env_number("BYTES").unwrap_or(16 << 20);
    let host = ExecutorFixture::new();
    let file = host.paths.artifacts.join("large");
    File::create(&file).unwrap().set_len(bytes).unwrap();
    let digest = DigestCache::default().hash_path(&file).unwrap();
    fs::rename(file, host.staged_path(&digest)).unwrap();
    let prepare = Effect::Prepare {
        digest,
        from: BinarySource::Staged,
        timeout: Millis::seconds(3_600),
    };
    host.executor
        .run(&prepare, &Default::default())
        .await
        .unwrap();
    // Measure the swap and the next health probe. `false` means that the node is not drained.
    let (before, started) = (bytes_read(), Instant::now());
    host.swap(digest, since_boot_ms() + LEASE_MS).await.unwrap();
    let health = host.executor.probe(false, SHORT_TIMEOUT).await;
    let bytes_read = bytes_read() - before;
    println!("the swap and the probe took {:?}", started.elapsed());
    assert!(
        bytes_read < 1 << 20,
        "{bytes_read} bytes were read within the lease"
    );
    assert_eq!(health.database.installed, Some(digest));
}

#[tokio::test]
async fn unresponsive_peer_does_not_fail_the_drain() {
    let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut cluster = FakeCluster::new();
    cluster.stored_binaries = vec![("n2".parse().unwrap(), Vec::new())];
    cluster.peer_address = peer.local_addr().unwrap().to_string();
    let fixture = ExecutorFixture::in_cluster("127.0.0.1:1", cluster);
    let drain = Effect::Drain {
        hooks: Vec::new(),
        timeout: SHORT_TIMEOUT,
    };
    assert_eq!(fixture.run(drain).await, Ok(EffectOutput::Nothing));
}

#[tokio::test]
async fn swap_requires_unexpired_lease() {
    let host = ExecutorFixture::new();
    let digest = host.stage(NEW);
    host.prepare(digest, LONG_TIMEOUT).await.unwrap();
    let failure = host.swap(digest, since_boot_ms() - 1).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::LeaseExpired);
    assert_eq!(host.installed(), OLD);
    host.swap(digest, since_boot_ms() + LEASE_MS).await.unwrap();
    assert_eq!(host.installed(), NEW);
}

#[tokio::test]
async fn prepare_times_out_on_slow_disk_and_reads_once() {
    let host = ExecutorFixture::new();
    let digest = Digest::of(NEW);
    let fifo_path = host.staged_path(&digest);
    create_fifo(&fifo_path);
    for _ in 0..3 {
        let failure = host.prepare(digest, SHORT_TIMEOUT).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::TimedOut, "{}", failure.detail);
    }
    // Feed the pipe once. A second reader would take part of the data or block forever.
    let writer_task = tokio::task::spawn_blocking(move || {
        let mut disk = File::options().write(true).open(fifo_path).unwrap();
        disk.write_all(NEW).unwrap();
    });
    timeout(NODE_TIMEOUT, writer_task).await.unwrap().unwrap();
    host.prepare(digest, LONG_TIMEOUT).await.unwrap();
    host.swap(digest, since_boot_ms() + LEASE_MS).await.unwrap();
    assert_eq!(host.installed(), NEW);
}

#[tokio::test]
async fn backup_times_out_on_slow_disk() {
    let host = ExecutorFixture::new();
    let install_path = host.paths.install.program().to_owned();
    fs::remove_file(&install_path).unwrap();
    create_fifo(&install_path);
    let failure = host
        .back_up(Digest::of(OLD), SHORT_TIMEOUT)
        .await
        .unwrap_err();
    assert_eq!(failure.kind, FailureKind::TimedOut, "{}", failure.detail);
    // Unblock the pending read, which fails, and then restore the real file.
    drop(File::options().write(true).open(&install_path).unwrap());
    fs::remove_file(&install_path).unwrap();
    fs::write(&install_path, OLD).unwrap();
    host.back_up(Digest::of(OLD), LONG_TIMEOUT).await.unwrap();
}

/// The rollback target, the binary that a rollback restores, is chosen before the update starts. A
/// different binary may be running by the time of the backup.
#[tokio::test]
async fn backup_must_match_rollback_target() {
    let host = ExecutorFixture::new();
    let target = Digest::of(b"the release that ran at preflight");
    let failure = host.back_up(target, LONG_TIMEOUT).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Permanent, "{}", failure.detail);
    let check = Effect::CheckBackup {
        digest: target,
        restore: None,
    };
    assert!(host.run(check.clone()).await.is_err());
    // An existing backup of the target is enough, whichever binary is running.
    let backup = host.paths.backups.join(target.to_string());
    fs::write(backup, b"the release that ran at preflight").unwrap();
    host.back_up(target, LONG_TIMEOUT).await.unwrap();
    host.run(check).await.unwrap();
}

/// The daemon cannot find the process if the host hides processes or the process manager cannot be
/// queried.
#[tokio::test]
async fn database_without_visible_process_is_sampled_as_healthy() {
    // A stub database that always reports healthy.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let body = r#"{"status":"healthy","version":"1.0.0"}"#;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4_096]).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    let host = ExecutorFixture::with_database_at(&address);
    // The probe is unhealthy without a process, but the sample for the leader uses the database's
    // own report.
    let probe = host.executor.probe(false, LONG_TIMEOUT).await;
    assert!(probe.reports_healthy && !probe.database.healthy && probe.process.is_none());
    let process_problem = probe.process_error.clone().unwrap();
    assert_contains(&process_problem, &["no process running"]);
    let ledger = Ledger::new("n1".parse().unwrap());
    let switch = ReadinessSwitch::new(ReadinessState::Ready, "as before");
    let sample = host.executor.sample(&ledger, &probe, &switch).await;
    assert!(
        sample.healthy,
        "a database that serves clients must count as healthy"
    );
    assert_eq!(sample.remarks.problem, Some(process_problem));
}
