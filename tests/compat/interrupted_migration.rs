//! Tests that the migration of a data directory from storage format 1 survives a crash at any
//! point.
//!
//! The daemon migrates when it starts. The test uses `strace` to kill it at each system call that
//! changes a file, starts it again, and compares the result with that of an uninterrupted
//! migration.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Output};

use aegis_updates_testbed::support::daemon;
use rocksdb::{DB, IteratorMode, Options};

use crate::cluster::{CURRENT_BUILD, Cluster, address};
use crate::fixture::{self, FORMAT_1, Scene};

/// The node to migrate. Only the first host has the CA key, so it has the most files.
const NODE: &str = "db1";
const SYSTEM_CALLS: [&str; 8] = [
    "mkdir",
    "write",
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace and libfaketime: cargo xtask test --real"]
async fn migration_resumes_after_a_kill_at_every_write() {
    let (cluster, _) = fixture::unpack(FORMAT_1, Scene::InProgress).await;
    // The daemon binds this address right after the migration, so it exits there.
    let _occupied = TcpListener::bind(address(NODE, 7460)).unwrap();
    let (data, original) = (cluster.path(NODE).join("updater"), cluster.path("original"));
    fs::rename(&data, &original).unwrap();
    // Restores the format 1 data directory.
    let reset = || {
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&original)
            .arg(&data)
            .status();
        assert!(copied.unwrap().success());
    };
    // Runs the migration to its end, and returns and deletes the result. The `resident` directory
    // exists only until the migration has finished.
    let migrate = || {
        let output = serve(&cluster, Command::new(CURRENT_BUILD));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(&address(NODE, 7460)), "{stderr}");
        assert!(!data.join("resident").exists());
        let migrated = contents(&data);
        fs::remove_dir_all(&data).unwrap();
        migrated
    };
    reset();
    let expected = migrate();

    // Kill the daemon at the first call of each kind, then at the second, and so on, until the kill
    // no longer falls within the migration.
    let mut kills = 0;
    for call in SYSTEM_CALLS {
        for occurrence in 1.. {
            reset();
            let mut strace = Command::new("strace");
            strace.args(["-o", "/dev/null", "-e", &format!("trace={call}"), "-e"]);
            strace
                .arg(format!("inject={call}:signal=KILL:when={occurrence}"))
                .arg(CURRENT_BUILD);
            let was_killed = serve(&cluster, strace).status.signal() == Some(9);
            let was_interrupted = was_killed && data.join("resident").exists();
            assert!(
                migrate() == expected,
                "killed at {call} number {occurrence}"
            );
            if !was_interrupted {
                break;
            }
            kills += 1;
        }
    }
    println!("the migration was killed at {kills} points");
    assert!(kills >= 30, "only {kills} kills");
}

/// Appends the arguments of `serve` to `command`, and runs it until it exits.
fn serve(cluster: &Cluster, mut command: Command) -> Output {
    daemon::serve(&mut command, &cluster.path(NODE));
    command.output().expect("strace is installed")
}

/// Returns every row of the store, keyed by column and key, and every migrated file, keyed by name.
fn contents(data: &Path) -> BTreeMap<(&'static str, Vec<u8>), Vec<u8>> {
    let mut contents = BTreeMap::new();
    for file in FILES {
        contents.insert((file, Vec::new()), fs::read(data.join(file)).expect(file));
    }
    let columns = ["meta", "log", "state", "journal"];
    let db = DB::open_cf_for_read_only(&Options::default(), data.join("raft/db"), columns, false)
        .unwrap();
    for column in columns {
        for row in db.iterator_cf(db.cf_handle(column).unwrap(), IteratorMode::Start) {
            let (key, value) = row.unwrap();
            contents.insert((column, key.into_vec()), value.into_vec());
        }
    }
    contents
}
