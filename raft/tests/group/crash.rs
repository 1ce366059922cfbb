//! Tests that no acknowledged write is lost when a member is killed with SIGKILL or its disk fails.
//! The member runs in a child process, which is another instance of this test binary.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::{Member, PeerSettings, RaftSettings, RaftSnapshotPolicy};
use aegis_updates_raft::pki::Authority;
use aegis_updates_raft::store::{Presence, Store};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::support;
use crate::support::{CLUSTER, KvApplication, LONG_TIMEOUT, TIMING, identity, node, payload};

const STORE_DIR_ENV: &str = "RAFT_CRASH_DIR";
/// If this is set, the child has only one writer.
const ONE_WRITER_ENV: &str = "RAFT_CRASH_ONE_WRITER";
const WRITERS: u64 = 8;
const ROUNDS: usize = 6;

/// The entry point of the child process. It runs a single-member cluster and writes to it until it
/// is killed or fails.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "the body of a process that other tests start"]
async fn child() {
    let Ok(dir) = std::env::var(STORE_DIR_ENV) else {
        return;
    };
    let fatal = Fatal::new(|reason| {
        println!("fatal {reason}");
        // The daemon uses the same exit code for a fatal error.
        std::process::exit(70);
    });
    let (member, app) = start(Path::new(&dir), fatal).await;
    // Number the keys from here, so that they differ from those of earlier rounds.
    let first_number = app.rows().len();
    let count = std::env::var_os(ONE_WRITER_ENV).map_or(WRITERS, |_| 1);
    let writers: Vec<_> = (0..count)
        .map(|writer| tokio::spawn(write(member.clone(), writer, first_number)))
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
}

/// Writes keys forever and prints each one once it is acknowledged. The values are long enough to
/// fill files within seconds.
async fn write(member: Member, writer: u64, first_number: usize) {
    for count in first_number..usize::MAX {
        let key = format!("w{writer}-{count}");
        if member
            .propose(payload(&key, &"v".repeat(500)), LONG_TIMEOUT)
            .await
            .is_ok()
        {
            println!("acknowledged {key}");
        }
    }
}

/// Starts a single-member cluster on the store in `dir`, and waits until the member is the leader.
async fn start(dir: &Path, fatal: Fatal) -> (Member, KvApplication) {
    let store = Store::open(dir, identity(1), Presence::MayBeNew, fatal).unwrap();
    let authority = Authority::create(CLUSTER, support::now()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let peers = PeerSettings {
        listener,
        credentials: support::credentials(&authority, CLUSTER, 1),
        handler: Arc::new(|_, _| unreachable!("a single member receives no peer requests")),
        join_filter: Arc::new(|_| false),
        anonymous_join: false,
        advertised: None,
        addresses: BTreeMap::new(),
        faults: None,
    };
    let snapshots = RaftSnapshotPolicy {
        entries: 200,
        log_bytes: u64::MAX,
        keep: 50,
    };
    let app = KvApplication::default();
    let member = Member::start(
        RaftSettings {
            timing: TIMING,
            snapshots,
        },
        store,
        app.clone(),
        peers,
    )
    .await
    .unwrap();
    // This fails from the second round on, because the cluster is already initialized.
    let _ = member.init(node(1, &address)).await;
    member
        .watch()
        .wait_for(|progress| progress.leader == Some(1))
        .await
        .unwrap();
    (member, app)
}

/// Runs the `child` test with its store in `dir`. `command` must execute this test binary.
fn spawn(mut command: Command, dir: &Path) -> Child {
    command
        .args([
            "crash::child",
            "--exact",
            "--ignored",
            "--nocapture",
            "--test-threads",
            "1",
        ])
        .env(STORE_DIR_ENV, dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Reads the child's output and kills the child after `kill_after` acknowledgements. Returns the
/// acknowledged keys and the child's fatal error, if any.
fn read_acknowledged(child: &mut Child, kill_after: usize) -> (Vec<String>, Option<String>) {
    let mut acknowledged = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if let Some(reason) = line.strip_prefix("fatal ") {
            return (acknowledged, Some(reason.to_owned()));
        }
        acknowledged.extend(
            line.split_once("acknowledged ")
                .map(|(_, key)| key.to_owned()),
        );
        if acknowledged.len() == kill_after {
            // Keep reading until the pipe closes. Every key that was printed counts.
            child.kill().unwrap();
        }
    }
    (acknowledged, None)
}

/// Reopens the store and asserts that it contains every acknowledged key.
async fn assert_keys_present(dir: &Path, acknowledged: &[String]) {
    let fatal = Fatal::new(|reason| panic!("{reason}"));
    let (member, app) = start(dir, fatal).await;
    member.read_index(LONG_TIMEOUT).await.unwrap();
    let rows = app.rows();
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|key| !rows.contains_key(key.as_bytes()))
        .collect();
    assert!(
        lost.is_empty(),
        "{} of {} acknowledged writes were lost: {lost:?}",
        lost.len(),
        acknowledged.len()
    );
    member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sigkill_loses_no_acknowledged_write() {
    let dir = TempDir::new().unwrap();
    let mut acknowledged = Vec::new();
    for round in 0..ROUNDS {
        // Kill at a different point in each round, across several snapshots and log purges.
        let kill_after = 37 + 311 * round;
        let mut child = spawn(Command::new(std::env::current_exe().unwrap()), dir.path());
        let (new_keys, fatal) = read_acknowledged(&mut child, kill_after);
        child.wait().unwrap();
        assert_eq!(fatal, None);
        assert!(new_keys.len() >= kill_after);
        acknowledged.extend(new_keys);
        assert_keys_present(dir.path(), &acknowledged).await;
    }
}

/// The entry that is being applied is committed, although its writer never learns that.
#[cfg(feature = "testing")]
#[tokio::test(flavor = "multi_thread")]
async fn crash_while_applying_loses_no_committed_entry() {
    for label in ["state.before", "state.written"] {
        let (store, control) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let trigger = control.path().join("trigger");
        std::fs::write(&trigger, format!("{label} 20")).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .env(aegis_updates_fail_point::FAIL_POINT_ENV, &trigger)
            .env(ONE_WRITER_ENV, "1");
        let mut child = spawn(command, store.path());
        let (mut committed, _) = read_acknowledged(&mut child, 100);
        child.wait().unwrap();
        assert!(trigger.with_extension("reached").exists(), "{label}");
        let last = committed.last().unwrap().strip_prefix("w0-").unwrap();
        committed.push(format!("w0-{}", last.parse::<u64>().unwrap() + 1));
        assert_keys_present(store.path(), &committed).await;
    }
}

/// A file-size limit stands in for a full disk: the write-ahead log cannot grow any more.
#[tokio::test(flavor = "multi_thread")]
async fn disk_failure_exits_and_loses_no_acknowledged_write() {
    let dir = TempDir::new().unwrap();
    let mut command = Command::new("bash");
    // Limit files to 1 MiB. Ignore SIGXFSZ, so that the write fails instead of killing the process.
    command.args(["-c", "trap '' XFSZ; ulimit -f 1024; exec \"$0\" \"$@\""]);
    command.arg(std::env::current_exe().unwrap());
    let mut child = spawn(command, dir.path());
    let (acknowledged, fatal) = read_acknowledged(&mut child, usize::MAX);
    let status = child.wait().unwrap();
    // 70 is the exit code of the child's fatal-error hook.
    assert_eq!(status.code(), Some(70), "{fatal:?}");
    assert!(fatal.is_some());
    assert!(
        acknowledged.len() > 100,
        "only {} writes were acknowledged before the size limit",
        acknowledged.len()
    );
    assert_keys_present(dir.path(), &acknowledged).await;
}
