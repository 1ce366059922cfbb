//! Checks with `strace` that a real daemon makes a binary swap durable before it stops the
//! database.
//!
//! The required order is: write the new file, sync it, append the restart permit to the Raft log,
//! rename the file, sync the directory, stop the database.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::strace::Strace;
use aegis_updates_testbed::tally::Tally;

use crate::helpers;
use crate::helpers::host;

const CALLS: &str = "trace=write,pwrite64,writev,sendto,sendmsg,copy_file_range,sendfile,ioctl,fsync,fdatasync,rename,renameat,renameat2";
/// The timeout for the roll. It is long because a traced daemon is slow.
const ROLL_TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: cargo xtask test --real"]
async fn swap_is_durable_before_database_stops() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let leader = cluster.wait_for_leader().await;
    let node = cluster.others(&leader).remove(0);
    let log = cluster.directory().join("strace");
    let pid = host(&cluster, &node).daemon_pid().unwrap();
    // `-s` prints enough data to see the permit in a log entry, and `-y` prints the paths of file
    // descriptors.
    let strace = Strace::attach(pid, &["-y", "-s", "2048", "-e", CALLS], &log).await;
    roll(&mut cluster, &node).await;
    let trace = strace.detach().await;
    stage::wait_all_healthy(&cluster, &observer).await;
    let install_path = host(&cluster, &node).install_path();
    let directory = install_path.parent().unwrap().to_str().unwrap();
    let order = SwapOrder::parse(&trace, directory);
    let mut tally = Tally::new("swap-order");
    tally.record("traced-roll", order.check());
    tally.finish();
}

/// Updates `node` to a new release, and waits until the plan completes.
async fn roll(cluster: &mut Cluster, node: &str) {
    let (release, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
    let mut journal = Journal::read(&cluster.api).await.unwrap();
    let first_record = journal.records.len();
    let plan = helpers::start_plan(cluster, &release, &url, node).await;
    let is_completed = |fact: &Fact| matches!(fact, Fact::PlanStatus { plan: plan_id, to, .. } if *plan_id == plan && to == "Completed");
    let timeout = ROLL_TIMEOUT.max(WAIT_TIMEOUT);
    stage::wait_for_fact(&mut journal, first_record, timeout, is_completed)
        .await
        .unwrap_or_else(|last| panic!("the plan did not complete; last records: {last}"));
}

/// The line of the trace, counted from 1, at which each step of the swap happened.
#[derive(Debug, Default)]
struct SwapOrder {
    written: Option<usize>,
    synced: Option<usize>,
    permit_logged: Option<usize>,
    renamed: Option<usize>,
    directory_synced: Option<usize>,
    stopped: Option<usize>,
}

impl SwapOrder {
    /// Finds the steps in `strace` output. `directory` contains the database's binary.
    fn parse(trace: &str, directory: &str) -> Self {
        let mut order = Self::default();
        let temporary_file = format!("<{directory}/.database.aegis-updates-part>");
        let install = format!("\"{directory}/database\"");
        let synced_directory = format!("<{directory}>");
        let calls = calls(trace);
        // Locate the rename first, because the permit and the directory sync are identified
        // relative to it.
        let renamed = calls.iter().find(|call| {
            call.text.contains("rename")
                && call.text.contains(&install)
                && call.text.contains("= 0")
        });
        let Some(renamed) = renamed else {
            return order;
        };
        order.renamed = Some(renamed.start_line);
        // Record the last write and sync of the temporary file, and the first of each other step.
        for call in &calls {
            let is_sync = call.text.contains("sync(");
            let is_write = call.text.contains("write(") || call.text.contains("copy_file_range(");
            if is_write && call.text.contains(&temporary_file) {
                order.written = Some(call.end_line);
            } else if is_sync && call.text.contains(&temporary_file) {
                order.synced = Some(call.end_line);
            } else if call.text.contains("/raft/db/")
                && call.text.contains("Restart")
                && call.start_line < renamed.start_line
            {
                order.permit_logged = order.permit_logged.or(Some(call.end_line));
            } else if is_sync
                && call.text.contains(&synced_directory)
                && call.start_line > renamed.start_line
            {
                order.directory_synced = order.directory_synced.or(Some(call.end_line));
            } else if call.text.contains(r#"\"verb\":\"stop\""#) {
                // The daemon's stop request to the database's supervisor.
                order.stopped = order.stopped.or(Some(call.start_line));
            }
        }
        order
    }

    /// Returns the outcome for the tally, or an error that names the missing or early step.
    fn check(&self) -> Result<String, String> {
        let steps = [
            ("the file is written", self.written),
            ("the file is synced", self.synced),
            ("the restart permit is in the log", self.permit_logged),
            ("the rename", self.renamed),
            ("the directory is synced", self.directory_synced),
            ("the stop", self.stopped),
        ];
        let mut previous = ("the start of the trace", 0);
        for (step, line) in steps {
            let line = line.ok_or_else(|| format!("{step} was not seen: {self:?}"))?;
            if line <= previous.1 {
                return Err(format!("{step} came before {}: {self:?}", previous.0));
            }
            previous = (step, line);
        }
        Ok("in-order".to_owned())
    }
}

/// A system call, with the trace lines on which it started and finished.
struct Call {
    text: String,
    start_line: usize,
    end_line: usize,
}

/// Parses a trace, rejoining the calls that `strace` splits across lines when threads overlap.
fn calls(trace: &str) -> Vec<Call> {
    let mut finished = Vec::new();
    let mut unfinished: Vec<(String, Call)> = Vec::new();
    for (number, line) in trace.lines().enumerate() {
        let Some((pid, text)) = line.split_once(' ') else {
            continue;
        };
        let number = number + 1;
        if text.contains("<unfinished ...>") {
            let call = Call {
                text: text.to_owned(),
                start_line: number,
                end_line: number,
            };
            unfinished.push((pid.to_owned(), call));
        } else if text.contains(" resumed>") {
            if let Some(index) = unfinished.iter().position(|(call_pid, _)| call_pid == pid) {
                let (_, mut call) = unfinished.swap_remove(index);
                call.text.push_str(text);
                call.end_line = number;
                finished.push(call);
            }
        } else {
            finished.push(Call {
                text: text.to_owned(),
                start_line: number,
                end_line: number,
            });
        }
    }
    finished
}

#[test]
fn trace_parser_exposes_wrong_order() {
    let good = [
        r#"7 write(5</d/.database.aegis-updates-part>, "x", 1) = 1"#,
        "7 fsync(5</d/.database.aegis-updates-part> <unfinished ...>",
        "8 write(3</d/updater/raft/db/000004.log>, \"..\", 2) = 2",
        "7 <... fsync resumed>) = 0",
        r#"8 write(3</d/updater/raft/db/000004.log>, "Permit kind Restart", 18) = 18"#,
        r#"7 rename("/d/.database.aegis-updates-new", "/d/database") = 0"#,
        "7 fsync(6</d>) = 0",
        r#"7 write(9<UNIX-STREAM:[1->2]>, "{\"verb\":\"stop\",\"timeout_ms\":1}\n", 30) = 30"#,
    ];
    let read = |lines: &[&str]| SwapOrder::parse(&lines.join("\n"), "/d");
    let order = read(&good);
    assert_eq!(
        (order.written, order.synced, order.permit_logged),
        (Some(1), Some(4), Some(5))
    );
    assert_eq!(
        (order.renamed, order.directory_synced, order.stopped),
        (Some(6), Some(7), Some(8))
    );
    // The database stops before the directory is synced.
    let mut late_sync = good;
    late_sync.swap(6, 7);
    let order = read(&late_sync);
    assert!(order.stopped < order.directory_synced);
    // The directory is never synced.
    let without_sync: Vec<_> = good
        .iter()
        .filter(|line| !line.contains("fsync(6"))
        .copied()
        .collect();
    assert_eq!(read(&without_sync).directory_synced, None);
}
