//! Runs the programs named in the host's configuration file: hooks, checks and notification
//! commands. Each runs in its own session with a timeout, and the caller decides what a failure
//! means.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;

use crate::process::excerpts;
use crate::process::lock::ExecutorLock;
use crate::system::session::{ResourceLimits, kill_group, set_new_session, spawn};

/// How many bytes from the end of the output are searched for an excerpt.
const TAIL_BYTES: u64 = 4 << 10;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The program produced no exit status, because it could not be started or timed out.
    #[error("{program} {why}")]
    NoResult { program: String, why: String },
    /// The program exited unsuccessfully. Its output is in `excerpts`.
    #[error("{program} failed {outcome}")]
    Failed { program: String, outcome: String },
}

/// Runs a command with `input` on its standard input and `node` in the variable `NODE`. Succeeds if
/// it exits with 0, or if `argv` is empty.
pub async fn run(
    argv: &[String],
    node: &str,
    input: &str,
    time_limit: Duration,
) -> Result<(), Error> {
    run_with(argv, &[("NODE", node)], input, None, time_limit).await
}

/// Returns why the program of `argv` cannot be started, if it has one. Blocking.
pub fn program_error(argv: &[String]) -> Option<String> {
    program_error_in(argv, &std::env::var_os("PATH").unwrap_or_default())
}

/// Like `program_error`, for a command that has its own `PATH`.
pub fn program_error_in(argv: &[String], search_path: &std::ffi::OsStr) -> Option<String> {
    let program = argv.first()?;
    let is_executable = |path: &std::path::Path| {
        path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok()
    };
    let is_found = if program.contains('/') {
        is_executable(program.as_ref())
    } else {
        std::env::split_paths(search_path).any(|directory| is_executable(&directory.join(program)))
    };
    let hint = if program.contains(' ') {
        "; give each argument as a separate string"
    } else {
        ""
    };
    (!is_found).then(|| format!("`{program}` is not an executable file{hint}"))
}

/// Runs a command that shares the executor lock, the file lock held by whatever is acting on the
/// database, so that two instances never overlap. The command's PID is recorded with the lock. If
/// this daemon dies, the next one kills the command before it acts.
pub async fn run_locked(
    lock: &ExecutorLock,
    argv: &[String],
    variables: &[(&str, &str)],
    time_limit: Duration,
) -> Result<(), Error> {
    let result = run_with(argv, variables, "", Some(lock), time_limit).await;
    // Clear the recorded PID. If that fails, a stale record of a process that has exited is
    // harmless.
    let _ = lock.record_child(None).await;
    result
}

async fn run_with(
    argv: &[String],
    variables: &[(&str, &str)],
    input: &str,
    lock: Option<&ExecutorLock>,
    time_limit: Duration,
) -> Result<(), Error> {
    let Some((program, arguments)) = argv.split_first() else {
        return Ok(());
    };
    let no_result = |why: String| Error::NoResult {
        program: program.clone(),
        why,
    };
    // Output goes to a file, because a background process that the program leaves behind would hold
    // a pipe open. If no file can be created, as on a full disk, the output is discarded.
    let dev_null = |_| File::options().read(true).write(true).open("/dev/null");
    let output = tempfile::tempfile().or_else(dev_null);
    let output = output.and_then(|output| Ok((output.try_clone()?, output.try_clone()?, output)));
    let (stdout, stderr, mut output) = output.map_err(|error| no_result(error.to_string()))?;
    // A locked command inherits the lock as its standard input.
    let stdin = lock.map_or_else(|| Ok(Stdio::piped()), ExecutorLock::for_child);
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(variables.iter().copied())
        .stdin(stdin.map_err(|error| no_result(error.to_string()))?)
        .stdout(stdout)
        .stderr(stderr)
        .kill_on_drop(true);
    set_new_session(&mut command, ResourceLimits::default(), None);
    let mut child = spawn(&mut command)
        .await
        .map_err(|error| no_result(format!("failed to start: {error}")))?;
    let group_leader = child.id();
    if let Some(lock) = lock
        && let Err(error) = lock.record_child(group_leader).await
    {
        let _ = group_leader.map(kill_group);
        return Err(no_result(error.to_string()));
    }
    let wait = async {
        if let Some(mut pipe) = child.stdin.take() {
            // A program may succeed without reading its input.
            let _ = pipe.write_all(input.as_bytes()).await;
        }
        child.wait().await
    };
    let status = match timeout(time_limit, wait).await {
        Ok(status) => status.map_err(|error| no_result(error.to_string()))?,
        Err(_) => {
            // Kill its descendants as well.
            let _ = group_leader.map(kill_group);
            return Err(no_result(format!("timed out after {time_limit:?}")));
        }
    };
    if status.success() {
        Ok(())
    } else {
        let output = read_tail(&mut output).unwrap_or_default();
        Err(Error::Failed {
            program: program.clone(),
            outcome: excerpts::refer(format!("({status})"), program, &output),
        })
    }
}

fn read_tail(output: &mut File) -> Option<String> {
    let length = output.metadata().ok()?.len();
    output
        .seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))
        .ok()?;
    let mut tail = Vec::new();
    output.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
    Some(String::from_utf8_lossy(&tail).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run_script(script: &str, time_limit: Duration) -> Result<(), Error> {
        let argv = ["/bin/sh", "-c", script].map(str::to_owned);
        run(&argv, "n1", "a message", time_limit).await
    }

    #[tokio::test]
    async fn reports_exit_status_and_keeps_the_output() {
        let time_limit = Duration::from_secs(50);
        let checks_input = "read line; test \"$line $NODE\" = 'a message n1'";
        assert_eq!(run_script(checks_input, time_limit).await, Ok(()));
        let failure = run_script("echo no; echo 'too slow' >&2; exit 3", time_limit).await;
        let failure = failure.unwrap_err().to_string();
        assert_eq!(failure, "/bin/sh failed (exit status: 3); see `node logs`");
        let kept = excerpts::list();
        assert!(kept.iter().any(|it| it.lines == ["no", "too slow"]));
        assert_eq!(
            run_script("sleep 60 &", time_limit).await,
            Ok(()),
            "a background process must not delay the result"
        );
        let timed_out = run_script("sleep 60 | cat", Duration::from_millis(200)).await;
        assert!(
            matches!(timed_out, Err(Error::NoResult { .. })),
            "{timed_out:?}"
        );
        let not_found = run(&["/no/such".to_owned()], "", "", time_limit).await;
        assert!(
            matches!(not_found, Err(Error::NoResult { .. })),
            "{not_found:?}"
        );
    }
}
