//! Runs a downloaded and verified binary once with harmless arguments, to check that it can start
//! on this host. This catches problems such as a missing shared library before the node is taken
//! out of rotation.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{
    ExecutorLock, Owner, ResourceLimits, guarded, kill_group, run_blocking, set_new_session,
    spawn_session,
};
use tokio::process::Command;

use super::Error;

/// How many bytes from the end of the output to include in an error.
const OUTPUT_MAX: usize = 2048;
/// What a binary can need in order to load. The probe is not isolated, so any other variable could
/// point it at the live data.
const LOADER_VARIABLES: [&str; 3] = ["LD_LIBRARY_PATH", "LD_PRELOAD", "GLIBC_TUNABLES"];

/// The arguments and limits for a test run of a new binary.
#[derive(Debug, Clone)]
pub struct Probe {
    /// The arguments without the program name, such as `["--help"]`.
    pub arguments: Vec<String>,
    pub timeout: Duration,
    pub limits: ResourceLimits,
    /// The user to run as. `None` means the daemon's.
    pub owner: Option<Owner>,
    /// The database's environment. The probe gets only the `LOADER_VARIABLES` in it.
    pub environment: BTreeMap<String, String>,
}

impl Probe {
    /// Uses limits that are generous for a program that prints some text and exits.
    pub fn new(arguments: Vec<String>) -> Self {
        Self {
            arguments,
            owner: None,
            environment: BTreeMap::new(),
            timeout: Duration::from_secs(10),
            limits: ResourceLimits {
                cpu_s: Some(10),
                // Runtimes reserve address space that they never touch.
                address_space_bytes: Some(16 << 30),
                open_files: Some(256),
                file_size_bytes: Some(16 << 20),
                // This limit counts all of the user's threads, including the running database's.
                processes: Some(4096),
                core_bytes: Some(0),
            },
        }
    }

    /// Runs `binary` in a new session, and then kills anything left in
    /// its process group.
    ///
    /// `lock` is the file lock that lets only one daemon modify this host. The child inherits it,
    /// so a restarted daemon cannot begin an action while the child is alive.
    pub async fn run(&self, binary: &Path, lock: Option<&ExecutorLock>) -> Result<(), Error> {
        let probe_error = |outcome: String, output: &File| Error::ProbeFailed {
            path: binary.to_owned(),
            outcome,
            output: output_tail(output),
        };
        let staging_error =
            |operation| move |error| Error::Staging(io_context(operation, binary)(error));
        let output = run_blocking(tempfile::tempfile).await;
        let output = output.map_err(staging_error("create an output file for"))?;
        // Another user cannot enter the daemon's directories, but can run an open file.
        let opened = guarded::open(binary).map_err(staging_error("open"))?;
        let program = match self.owner {
            Some(_) => format!("/proc/self/fd/{}", opened.as_raw_fd()).into(),
            None => binary.to_owned(),
        };
        let mut command = self
            .command(&program, &output, lock)
            .map_err(staging_error("prepare"))?;
        command.arg0(binary);
        let mut child = match spawn_session(&mut command).await {
            Ok(child) => child,
            Err(error) => return Err(probe_error(format!("failed to start: {error}"), &output)),
        };
        // The child leads a new session, so its PID is also the ID of its process group.
        let group_id = child.id();
        record_process_group(lock, group_id).await?;
        let wait_result = tokio::time::timeout(self.timeout, child.wait()).await;
        if let Some(group_id) = group_id {
            kill_group(group_id).map_err(staging_error("stop the test run of"))?;
        }
        record_process_group(lock, None).await?;
        match wait_result {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(probe_error(describe_exit(status), &output)),
            Ok(Err(error)) => Err(staging_error("wait for")(error)),
            Err(_) => {
                child.wait().await.map_err(staging_error("wait for"))?;
                Err(probe_error(
                    format!("timed out after {:?}", self.timeout),
                    &output,
                ))
            }
        }
    }

    fn command(
        &self,
        binary: &Path,
        output: &File,
        lock: Option<&ExecutorLock>,
    ) -> io::Result<Command> {
        // Passing the lock file as standard input makes the child inherit the lock.
        let stdin = match lock {
            Some(lock) => lock.for_child()?,
            None => Stdio::null(),
        };
        let mut command = Command::new(binary);
        command
            .args(&self.arguments)
            .env_clear()
            .envs(
                self.environment
                    .iter()
                    .filter(|(name, _)| LOADER_VARIABLES.contains(&name.as_str())),
            )
            .current_dir("/")
            .stdin(stdin)
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?)
            .kill_on_drop(true);
        set_new_session(&mut command, self.limits, self.owner.as_ref());
        Ok(command)
    }
}

/// Records the child's process group next to the lock file, so that a restarted daemon can kill it.
/// `leader` is the group's ID, and `None` clears the record.
async fn record_process_group(
    lock: Option<&ExecutorLock>,
    leader: Option<u32>,
) -> Result<(), Error> {
    match lock {
        Some(lock) => lock.record_child(leader).await.map_err(Error::Staging),
        None => Ok(()),
    }
}

fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with status {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "exited".to_owned(),
    }
}

/// Returns an excerpt from the end of the captured output.
fn output_tail(output: &File) -> String {
    let length = output.metadata().map_or(0, |metadata| metadata.len());
    let mut bytes = vec![0; OUTPUT_MAX];
    let start = length.saturating_sub(OUTPUT_MAX as u64);
    let bytes_read = output.read_at(&mut bytes, start).unwrap_or_default();
    bytes.truncate(bytes_read);
    let text = String::from_utf8_lossy(&bytes);
    match text.trim_end().split_once('\n') {
        // The read may have started in mid-line.
        Some((_, rest)) if start > 0 => excerpt(rest),
        _ => excerpt(&text),
    }
}

/// Returns at most four lines. The cause comes first before a usage text, and last in a log.
fn excerpt(text: &str) -> String {
    let lines = text.lines().map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    match lines.as_slice() {
        [] => "no output".to_owned(),
        [first, second, _, .., penultimate, last] => {
            format!("{first}\n{second} […]\n{penultimate}\n{last}")
        }
        all => all.join("\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn probe(script: &str, timeout: Duration) -> Result<(), Error> {
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        let probe = Probe {
            timeout,
            ..Probe::new(arguments)
        };
        probe.run(Path::new("/bin/sh"), None).await
    }

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn probe_runs_with_an_empty_environment() {
        // The shell sets a few variables itself, such as `PWD`. Those of the test process must be
        // absent.
        probe("test -z \"$CARGO_MANIFEST_DIR$HOME$USER\"", TEST_TIMEOUT)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn failure_includes_exit_status_and_output() {
        let error = probe("echo libfoo.so is missing >&2; exit 3", TEST_TIMEOUT)
            .await
            .unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("status 3") && text.contains("libfoo.so is missing"),
            "{text}"
        );
    }

    #[tokio::test]
    async fn timeout_kills_the_process_and_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        let script = format!("sleep 600 & echo $! > {}; wait", file.display());
        let timeout = Duration::from_secs(300);
        let expire_once_started = async {
            while !std::fs::read_to_string(&file).is_ok_and(|pid| pid.ends_with('\n')) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            tokio::time::pause();
            tokio::time::advance(timeout).await;
            tokio::time::resume();
            Ok(())
        };
        let error = tokio::try_join!(probe(&script, timeout), expire_once_started).unwrap_err();
        assert!(error.to_string().contains("timed out after"), "{error}");
        let pid = std::fs::read_to_string(&file).unwrap();
        // Signal delivery takes a moment. An orphan that has not been reaped still appears as a
        // zombie.
        let is_running = || {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
            stat.is_ok_and(|stat| !stat.contains(") Z "))
        };
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        while is_running() {
            let timed_out = tokio::time::Instant::now() > deadline;
            assert!(!timed_out, "the sleeping child still runs");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn file_size_limit_stops_a_runaway_write() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("large");
        let script = format!("head -c 100M /dev/zero > {}", file.display());
        probe(&script, TEST_TIMEOUT).await.unwrap_err();
        assert!(std::fs::metadata(&file).unwrap().len() <= 16 << 20);
    }

    #[test]
    fn excerpt_has_at_most_four_lines() {
        assert_eq!(excerpt(" \n"), "no output");
        assert_eq!(excerpt("1\n\n2\n3\n4\n"), "1\n2\n3\n4");
        assert_eq!(excerpt("1\n2\n3\n4\n5\n"), "1\n2 […]\n4\n5");
    }
}
