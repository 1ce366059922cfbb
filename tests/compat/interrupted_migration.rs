//! Interrupts the conversion of a data directory, starts the daemon again, and compares the result
//! with that of an uninterrupted conversion. `stored_fields` proves that this result is complete.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use aegis_updates_host_os::ExecutorLock;
use aegis_updates_testbed::support::programs::{Mount, assert_prints};

use crate::cluster::{CURRENT_BUILD, Cluster, NODES};
use crate::conversion::Conversion;
use crate::fixture::Scene;
use crate::store::Store;
use crate::table::{self, FORMAT_1, PREVIOUS_RELEASE};

const SYSTEM_CALLS: [&str; 9] = [
    "mkdir",
    "write",
    "pwrite64",
    "fsync",
    "fdatasync",
    "ftruncate",
    "rename",
    "unlink",
    "unlinkat",
];
/// The files in the data directory that are compared.
const FILES: [&str; 6] = [
    "member.json",
    "raft/format",
    "ledger/ledger.json",
    "supervisor/database.json",
    "supervisor/allowed.json",
    "tls/ca.key",
];
/// One page, which is the allocation unit of tmpfs.
const PAGE_SIZE: usize = 4096;
const LARGE_DISK: usize = 256 << 20;

/// A follower whose log ends with an entry that it has not applied.
struct Member {
    node: &'static str,
    conversion: Conversion,
    /// The result of an uninterrupted conversion.
    expected: Contents,
    cluster: Cluster,
}

#[derive(PartialEq)]
struct Contents {
    store: Store,
    files: [Vec<u8>; FILES.len()],
}

impl Contents {
    fn read(cluster: &Cluster, node: &str) -> Self {
        let data_dir = cluster.path(node).join("updater");
        Self {
            store: Store::read(cluster, node),
            files: FILES.map(|file| fs::read(data_dir.join(file)).expect(file)),
        }
    }
}

impl Member {
    /// Returns the member after an uninterrupted conversion.
    async fn unpack(fixture: &str) -> Self {
        let (cluster, manifest) = table::find(fixture).unpack(Scene::Paused).await;
        let leader = &manifest.responses["/cluster"]["leader"];
        let node = NODES.into_iter().find(|node| leader != node).unwrap();
        let conversion = Conversion::prepare(&cluster, node);
        conversion.finish();
        let expected = Contents::read(&cluster, node);
        assert!(
            !expected.store.log.is_empty(),
            "{node} has applied every entry"
        );
        Self {
            node,
            conversion,
            expected,
            cluster,
        }
    }

    fn assert_next_start_converts(&self, interruption: &str) {
        self.conversion.finish();
        let contents = Contents::read(&self.cluster, self.node);
        assert!(
            contents == self.expected,
            "the result differs after {interruption}"
        );
    }

    /// Kills the daemon at the first call of each kind, then at the second, and so on, until the kill
    /// no longer falls within the conversion.
    fn kill_at_every_write(&self) {
        let mut kills = 0;
        for call in SYSTEM_CALLS {
            for occurrence in 1.. {
                self.conversion.reset();
                let mut strace = Command::new("strace");
                strace.args(["-o", "/dev/null", "-e", &format!("trace={call}"), "-e"]);
                strace.arg(format!("inject={call}:signal=KILL:when={occurrence}"));
                let output = self.conversion.attempt(strace.arg(CURRENT_BUILD));
                let was_finished = self.conversion.is_finished();
                assert!(
                    was_finished || output.status.signal() == Some(9),
                    "{output:?}"
                );
                self.assert_next_start_converts(&format!("a kill at {call} number {occurrence}"));
                if was_finished {
                    break;
                }
                kills += 1;
            }
        }
        println!("the conversion was killed at {kills} points");
        assert!(kills >= 30, "only {kills} kills");
    }

    /// Leaves one more page free in each attempt, until the conversion fits.
    fn fill_disk_at_every_size(&self) {
        let data_dir = &self.conversion.data_dir;
        let disk = Mount::tmpfs(data_dir, &format!("size={LARGE_DISK}"));
        for free_pages in 0.. {
            self.conversion.reset();
            let stats = rustix::fs::statvfs(data_dir).unwrap();
            let used_pages = usize::try_from(stats.f_blocks - stats.f_bfree).unwrap();
            disk.resize((used_pages + free_pages) * PAGE_SIZE);
            let output = self.conversion.attempt(&mut Command::new(CURRENT_BUILD));
            let was_finished = self.conversion.is_finished();
            disk.resize(LARGE_DISK);
            self.assert_next_start_converts(&format!("a disk with {free_pages} free pages"));
            if was_finished {
                println!("the conversion needs {free_pages} free pages");
                assert_ne!(free_pages, 0, "the disk was never full");
                break;
            }
            assert_prints(&output.stderr, &["No space left on device"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs root, strace and libfaketime: cargo xtask test --real"]
async fn conversion_of_format_1_resumes_after_a_kill_at_every_write() {
    Member::unpack(FORMAT_1).await.kill_at_every_write();
}

#[tokio::test]
#[ignore = "needs root, strace and libfaketime: cargo xtask test --real"]
async fn conversion_of_previous_release_resumes_after_a_kill_at_every_write() {
    Member::unpack(PREVIOUS_RELEASE).await.kill_at_every_write();
}

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn conversion_resumes_after_a_full_disk() {
    for fixture in [FORMAT_1, PREVIOUS_RELEASE] {
        Member::unpack(fixture).await.fill_disk_at_every_size();
    }
}

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn repeated_conversion_changes_nothing() {
    for fixture in [FORMAT_1, PREVIOUS_RELEASE] {
        Member::unpack(fixture)
            .await
            .assert_next_start_converts("a finished conversion");
    }
}

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn format_1_is_not_converted_while_a_daemon_holds_the_lock() {
    let (cluster, _) = table::find(FORMAT_1).unpack(Scene::Paused).await;
    let before = Store::read(&cluster, "db1");
    let lock_file = cluster.path("db1/updater/ledger/executor.lock");
    let _lock = ExecutorLock::try_acquire(&lock_file).unwrap();
    let conversion = Conversion::prepare(&cluster, "db1");
    let output = conversion.attempt(&mut Command::new(CURRENT_BUILD));
    assert_prints(&output.stderr, &["stop that daemon first"]);
    assert!(conversion.data_dir.join("resident").exists());
    assert!(Store::read(&cluster, "db1") == before);
}
