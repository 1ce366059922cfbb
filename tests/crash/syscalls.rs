//! Uses `strace` to kill the process or inject `EIO` at each system call of an update and a
//! rollback. The old or the new binary must be installed afterwards, and a new process must
//! complete the operation.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::support::strace::{Strace, is_here};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::job::{Act, Job, Laid};
use crate::tally::Tally;

/// The environment variable that passes the operation and the host's directory to the child
/// process.
const CHILD: &str = "SWEEP_CHILD";

/// The system calls that modify files or make changes durable. Each entry groups the variants of
/// one call.
const CALLS: [&str; 12] = [
    "rename,?renameat,renameat2",
    "fsync",
    "fdatasync",
    "openat",
    "unlink,?unlinkat",
    "write,?pwrite64",
    "copy_file_range,?sendfile",
    "ioctl",
    "fchmod,?chmod,?fchmodat",
    "fchown,?chown",
    "fsetxattr,?setxattr",
    "flock",
];
/// More calls of one kind than an update makes.
const NTH_MAX: usize = 400;
/// An operation normally takes a fraction of a second.
const HANGS_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Eio,
}

/// Returns the step between tested calls of one kind: 8 normally, and 1 with `SYSCALLS=all`.
fn stride() -> usize {
    match std::env::var("SYSCALLS").as_deref() {
        Ok("all") => 1,
        _ => 8,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_cut_at_any_system_call_leaves_old_or_new() {
    sweep("syscalls-update", Act::Update).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_cut_at_any_system_call_leaves_old_or_new() {
    sweep("syscalls-rollback", Act::RollBack).await;
}

async fn sweep(net: &'static str, act: Act) {
    if !is_here() {
        return;
    }
    let mut tally = Tally::new(net);
    for (number, calls) in CALLS.into_iter().enumerate() {
        for fault in [Fault::Kill, Fault::Eio] {
            // Each kind starts at a different offset, so that a normal run covers both first and
            // later calls.
            let mut nth = 1 + number % stride();
            while nth <= NTH_MAX {
                let name = format!("{fault:?}:{}", calls.split(',').next().unwrap());
                match play(act, calls, fault, nth).await {
                    Ok(None) => break,
                    Ok(Some(left)) => tally.ran(&name, Ok(left.to_owned())),
                    Err(why) => tally.ran(&name, Err(format!("at {calls} number {nth}: {why}"))),
                }
                nth += stride();
            }
        }
    }
    tally.end();
}

/// A file that is already in place must be synced again, because the process that renamed it may
/// have died before it synced the directory.
#[tokio::test(flavor = "multi_thread")]
async fn what_lies_there_already_is_synced_before_it_counts() {
    if !is_here() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    Job::lay(root.path());
    finish(root.path(), Act::Update).await.unwrap();
    let mut child = begin(root.path(), Act::Update).await;
    let log = root.path().join("strace");
    let arguments = ["-y", "-e", "trace=fsync"];
    let Some(strace) = Strace::attach(child.id().unwrap(), &arguments, &log).await else {
        return;
    };
    go(&mut child).await;
    assert!(child.wait().await.unwrap().success());
    let seen = strace.until_end().await;
    for name in ["artifacts", "backups", "host"] {
        let directory = format!("<{}>", root.path().join(name).display());
        assert!(seen.contains(&directory), "{name} was not synced:\n{seen}");
    }
}

/// Returns which binary was installed after the fault, or `None` if the process made fewer than
/// `nth` such calls.
async fn play(
    act: Act,
    calls: &str,
    fault: Fault,
    nth: usize,
) -> Result<Option<&'static str>, String> {
    let root = tempfile::tempdir().unwrap();
    let job = Job::lay(root.path());
    let laid = Laid::of(&job);
    if act == Act::RollBack {
        finish(root.path(), Act::Update).await?;
    }
    let mut child = begin(root.path(), act).await;
    let (signal, error) = ("signal=KILL", "error=EIO");
    let with = match fault {
        Fault::Kill => signal,
        Fault::Eio => error,
    };
    let inject = format!("inject={calls}:{with}:when={nth}");
    let trace = format!("trace={calls}");
    let log = root.path().join("strace");
    let strace = Strace::attach(child.id().unwrap(), &["-e", &trace, "-e", &inject], &log).await;
    let Some(strace) = strace else {
        return Ok(None);
    };
    go(&mut child).await;
    // The failed write may have been the runtime's own wakeup, which hangs the process. Kill it in
    // that case.
    if timeout(HANGS_AFTER, child.wait()).await.is_err() {
        child.kill().await.unwrap();
    }
    let seen = strace.until_end().await;
    let met = seen.contains("(INJECTED)") || seen.contains("killed by SIGKILL");
    let left = job.look(&laid)?;
    finish(root.path(), act).await?;
    let after = job.look(&laid)?;
    let wanted = match act {
        Act::Update => "new",
        Act::RollBack => "old",
    };
    if after != wanted {
        return Err(format!("recovery left {after}"));
    }
    job.is_tidy()?;
    Ok(met.then_some(left))
}

/// Spawns this test binary as a child that waits for a line on stdin before it starts the
/// operation.
async fn begin(root: &Path, act: Act) -> Child {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "syscalls::child_body",
            "--ignored",
            "--nocapture",
        ])
        .env(CHILD, format!("{act:?}:{}", root.display()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    while let Some(line) = lines.next_line().await.unwrap() {
        if line.contains("waiting") {
            break;
        }
    }
    child
}

async fn go(child: &mut Child) {
    // The write can fail if the injected fault has already killed the child.
    let _ = child.stdin.as_mut().unwrap().write_all(b"go\n").await;
}

/// Runs the whole operation in a new process, without faults.
async fn finish(root: &Path, act: Act) -> Result<(), String> {
    let mut child = begin(root, act).await;
    go(&mut child).await;
    let output = child.wait_with_output().await.unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "a fresh process could not go on: {}",
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}

#[test]
#[ignore = "the body of a process that other tests start"]
fn child_body() {
    let Ok(told) = std::env::var(CHILD) else {
        return;
    };
    let (act, root) = told.split_once(':').unwrap();
    let act = match act {
        "Update" => Act::Update,
        _ => Act::RollBack,
    };
    println!("waiting");
    std::io::stdin().read_line(&mut String::new()).unwrap();
    let job = Job::at(Path::new(root));
    let url = format!("file://{root}/origin/release");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let done = runtime.block_on(job.run(act, &url));
    if let Err(why) = done {
        eprintln!("{why}");
        std::process::exit(1);
    }
}
