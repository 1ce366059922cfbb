//! Tests that replacing a host's binary is atomic. A child process runs an update or a rollback,
//! and `strace` kills it or injects `EIO` at each system call in turn. The old or the new binary
//! must be installed afterwards, and a new process must complete the operation.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::support::strace::Strace;
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::variables::env_number;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::host_files::{Baseline, HostFiles, Operation};

/// The environment variable that passes the operation and the host's directory to the child
/// process.
const CHILD_ENV: &str = "SWEEP_CHILD";

/// The system calls that modify files or make changes durable. Each entry groups the variants of
/// one call. A `?` tells `strace` that the call may not exist on this architecture.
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
/// The highest call number to test. An update makes fewer calls of any one kind.
const CALL_NUMBER_MAX: usize = 400;
/// An operation normally takes a fraction of a second.
const CHILD_TIMEOUT: Duration = Duration::from_secs(30);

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
#[ignore = "needs strace: cargo xtask test --real"]
async fn update_is_atomic_at_every_system_call() {
    sweep("syscalls-update", Operation::Update).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: cargo xtask test --real"]
async fn rollback_is_atomic_at_every_system_call() {
    sweep("syscalls-rollback", Operation::RollBack).await;
}

async fn sweep(suite: &'static str, operation: Operation) {
    let mut tally = Tally::new(suite);
    let seed = env_number("SYSCALL_SEED").unwrap_or(0);
    let offset = (seed % stride() as u64) as usize;
    for (kind_index, calls) in CALLS.into_iter().enumerate() {
        for fault in [Fault::Kill, Fault::Eio] {
            // Each kind starts at a different offset, so that a normal run covers both first and
            // later calls. Any eight consecutive seeds cover every call.
            let mut call_number = 1 + (offset + kind_index) % stride();
            while call_number <= CALL_NUMBER_MAX {
                let name = format!("{fault:?}:{}", calls.split(',').next().unwrap());
                match run_case(operation, calls, fault, call_number).await {
                    Ok(None) => break,
                    Ok(Some(installed)) => tally.record(&name, Ok(installed.to_owned())),
                    Err(why) => tally.record(
                        &name,
                        Err(format!(
                            "at {calls} number {call_number} (SYSCALL_SEED={seed}): {why}"
                        )),
                    ),
                }
                call_number += stride();
            }
        }
    }
    tally.finish();
}

/// A file that is already in place must be synced again, because the process that renamed it may
/// have died before it synced the directory.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: cargo xtask test --real"]
async fn existing_files_are_synced_before_reuse() {
    let root = tempfile::tempdir().unwrap();
    HostFiles::create(root.path());
    // Update once, then trace the syncs of a second update, which finds every file in place.
    run_to_completion(root.path(), Operation::Update)
        .await
        .unwrap();
    let mut child = spawn_child(root.path(), Operation::Update).await;
    let log = root.path().join("strace");
    let arguments = ["-y", "-e", "trace=fsync"];
    let strace = Strace::attach(child.id().unwrap(), &arguments, &log).await;
    release_child(&mut child).await;
    assert!(child.wait().await.unwrap().success());
    let strace_log = strace.wait_for_exit().await;
    for name in ["artifacts", "backups", "host"] {
        let directory = format!("<{}>", root.path().join(name).display());
        assert!(
            strace_log.contains(&directory),
            "{name} was not synced:\n{strace_log}"
        );
    }
}

/// Injects `fault` at the call with this number. Returns which binary was installed afterwards, or
/// `None` if the process made fewer such calls.
async fn run_case(
    operation: Operation,
    calls: &str,
    fault: Fault,
    call_number: usize,
) -> Result<Option<&'static str>, String> {
    let root = tempfile::tempdir().unwrap();
    let host_files = HostFiles::create(root.path());
    let baseline = Baseline::capture(&host_files);
    if operation == Operation::RollBack {
        run_to_completion(root.path(), Operation::Update).await?;
    }
    let mut child = spawn_child(root.path(), operation).await;
    let (signal, error) = ("signal=KILL", "error=EIO");
    let action = match fault {
        Fault::Kill => signal,
        Fault::Eio => error,
    };
    let inject = format!("inject={calls}:{action}:when={call_number}");
    let trace = format!("trace={calls}");
    let log = root.path().join("strace");
    let strace = Strace::attach(child.id().unwrap(), &["-e", &trace, "-e", &inject], &log).await;
    release_child(&mut child).await;
    // The failed write may have been the runtime's own wakeup, which hangs the process. Kill it in
    // that case.
    if timeout(CHILD_TIMEOUT, child.wait()).await.is_err() {
        child.kill().await.unwrap();
    }
    let strace_log = strace.wait_for_exit().await;
    let injected = strace_log.contains("(INJECTED)") || strace_log.contains("killed by SIGKILL");
    // One complete binary must be installed now, and a new process must finish the operation.
    let installed = host_files.check_installed(&baseline)?;
    run_to_completion(root.path(), operation).await?;
    let after = host_files.check_installed(&baseline)?;
    let expected = match operation {
        Operation::Update => "new",
        Operation::RollBack => "old",
    };
    if after != expected {
        return Err(format!("the {after} binary is installed after recovery"));
    }
    host_files.check_no_leftovers()?;
    Ok(injected.then_some(installed))
}

/// Spawns this test binary as a child that waits for a line on stdin before it starts the
/// operation.
async fn spawn_child(root: &Path, operation: Operation) -> Child {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "syscalls::child_body",
            "--ignored",
            "--nocapture",
        ])
        .env(CHILD_ENV, format!("{operation:?}:{}", root.display()))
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

/// Lets the child start its operation.
async fn release_child(child: &mut Child) {
    // The write can fail if the injected fault has already killed the child.
    let _ = child.stdin.as_mut().unwrap().write_all(b"go\n").await;
}

/// Runs the whole operation in a new process, without faults.
async fn run_to_completion(root: &Path, operation: Operation) -> Result<(), String> {
    let mut child = spawn_child(root, operation).await;
    release_child(&mut child).await;
    let output = child.wait_with_output().await.unwrap();
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "a new process could not complete the operation: {}",
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}

#[test]
#[ignore = "the body of a process that other tests start"]
fn child_body() {
    let Ok(instructions) = std::env::var(CHILD_ENV) else {
        return;
    };
    let (operation, root) = instructions.split_once(':').unwrap();
    let operation = match operation {
        "Update" => Operation::Update,
        _ => Operation::RollBack,
    };
    println!("waiting");
    std::io::stdin().read_line(&mut String::new()).unwrap();
    let host_files = HostFiles::open(Path::new(root));
    let url = format!("file://{root}/origin/release");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let result = runtime.block_on(host_files.run(operation, &url));
    if let Err(why) = result {
        eprintln!("{why}");
        std::process::exit(1);
    }
}
