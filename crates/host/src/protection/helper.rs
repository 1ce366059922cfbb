//! Runs privileged work for the data checks, which protect the database's data during a restart, in
//! a separate process: `aegis-updates data-helper`. This file has both the daemon's side (`Helper`)
//! and the helper's entry point (`execute`).
//!
//! The daemon's systemd unit forbids namespaces, firewall rules and writes to most directories.
//! Under systemd the helper is therefore a transient unit. It receives its job in a file and writes
//! the result next to it. Deleting the job file cancels a trial, which is a test run of binaries on
//! a copy of the data, and discards a copy that is being made.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_core::data::facts::Conversion;
use aegis_updates_core::data::unknown::Unknown;
use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::process::Command;

use super::file_jobs::{FileJob, Location};
use super::trial::TrialJob;
use super::{conversion, describe, io_failure, listener, sandbox, trial};
use crate::adapter::Adapter;
use crate::installation::install::Install;
use crate::process::ProcessIdentity;
use crate::storage::files::{io_context, run_blocking};
use crate::storage::{files, json_file};

/// The search path for `ip`, `nft` and similar tools, which are not on every user's `PATH`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How often a job on files is run if its process dies. Each is safe to repeat.
const FILE_JOB_ATTEMPTS: usize = 3;

/// The work of one helper process.
#[derive(Clone, Serialize, Deserialize)]
pub enum Job {
    /// Checks that namespaces can be created.
    ProbeSandbox,
    /// Checks that the nftables rule for `Listen` can be installed.
    ProbeListener,
    /// Runs binaries on a copy of the data, in a sandbox.
    Trial(Box<TrialJob>),
    Files(Location, FileJob),
    /// Exports a model from the live database into a copy.
    Convert {
        location: Location,
        conversion: Conversion,
        is_background: bool,
    },
    /// Refuses clients, stores the writes that peers replicate meanwhile, and replays them.
    Listen(listener::Settings),
}

/// Wraps a job or a result, because `json_file` stores only JSON objects.
#[derive(Serialize, Deserialize)]
struct JobDocument<T> {
    content: T,
}

/// Starts helper processes.
#[derive(Debug, Clone)]
pub struct Helper {
    /// Holds the job files, the stored writes and the state of the data checks.
    pub directory: PathBuf,
    /// The helper's command line, up to the job file.
    pub command: Vec<OsString>,
    /// The `systemd-run` command line, if the daemon is a systemd service.
    pub transient_unit: Option<Vec<OsString>>,
}

/// Deletes a job's files when the caller stops waiting.
struct JobFile(PathBuf);

impl Drop for JobFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
        let _ = fs::remove_file(self.0.with_extension("result"));
    }
}

impl Helper {
    pub(super) fn create_directory(&self) -> Result<(), files::Error> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory);
        created.map_err(io_context("create", &self.directory))
    }

    /// Runs a job and waits for its result.
    pub(super) async fn run<T: DeserializeOwned>(&self, job: Job) -> Result<T, Unknown> {
        let mut attempts_left = match job {
            Job::Files(..) => FILE_JOB_ATTEMPTS,
            _ => 1,
        };
        let file = JobFile(self.write_job(job).await?);
        let unit = self.transient_unit.as_ref();
        let wrapper = unit.map(|unit| [&unit[..], &["--wait".into()]].concat());
        loop {
            let mut command = self.build_command(wrapper.clone().unwrap_or_default(), &file.0);
            let output = command.stderr(Stdio::piped()).output().await;
            let output = output.map_err(cannot_start)?;
            let result = json_file::read::<JobDocument<_>>(&file.0.with_extension("result"));
            attempts_left -= 1;
            match result.map_err(io_failure)? {
                Some(result) => return result.content,
                None if attempts_left > 0 => {}
                None => {
                    return Err(Unknown::failed(describe_failure(
                        "the helper process",
                        &output,
                    )));
                }
            }
        }
    }

    /// Starts a job that outlives the daemon. It is not the daemon's child, because PM2 kills those.
    pub(super) async fn spawn(&self, job: Job) -> Result<(), Unknown> {
        let file = self.write_job(job).await?;
        let detach = || vec!["setsid".into(), "--fork".into()];
        let wrapper = self.transient_unit.clone().unwrap_or_else(detach);
        match self.build_command(wrapper, &file).status().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(cannot_start(status)),
            Err(error) => Err(cannot_start(error)),
        }
    }

    /// Removes the job files and scratch copies that an earlier daemon left behind.
    pub(super) async fn clean_up(&self) -> Result<(), Unknown> {
        let own_prefix = owner_prefix();
        for path in files::entries(&self.directory).unwrap_or_default() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if !name.starts_with("job-") || name.starts_with(&own_prefix) {
                continue;
            }
            let job = read(&path);
            files::remove_durably(&path).map_err(io_failure)?;
            if let Ok(Job::Trial(trial)) = job {
                let (helper, job) = (
                    self.clone(),
                    Job::Files(trial.location, FileJob::RemoveScratch),
                );
                // The removal waits for the old trial to end, so run it in the background.
                tokio::spawn(async move { helper.run::<()>(job).await });
            }
        }
        Ok(())
    }

    /// Writes a job to a new file, and returns its path.
    async fn write_job(&self, job: Job) -> Result<PathBuf, Unknown> {
        let helper = self.clone();
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{}{number}", owner_prefix()));
        run_blocking(move || {
            helper.create_directory()?;
            json_file::write(&path, &JobDocument { content: job })?;
            Ok(path)
        })
        .await
        .map_err(io_failure)
    }

    /// Builds the command line: `wrapper` (such as `systemd-run`), the helper and the job file.
    fn build_command(&self, wrapper: Vec<OsString>, job: &Path) -> Command {
        let mut words = wrapper.iter().chain(&self.command);
        let mut command = Command::new(words.next().cloned().unwrap_or_default());
        command
            .args(words)
            .arg(job)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }
}

fn cannot_start(why: impl std::fmt::Display) -> Unknown {
    Unknown::failed(format!("cannot start the helper process: {why}"))
}

/// Whether the daemon that wrote this job file is still waiting for the result.
fn is_wanted(job: &Path) -> bool {
    let name = job.file_name().unwrap_or_default().to_string_lossy();
    let mut numbers = name.split('-').skip(1);
    let mut daemon = || {
        let pid = numbers.next()?.parse().ok()?;
        let start_ticks = numbers.next()?.parse().ok()?;
        Some(ProcessIdentity { pid, start_ticks })
    };
    job.exists() && daemon().is_some_and(ProcessIdentity::is_running)
}

/// Returns the prefix of this daemon process's job file names.
fn owner_prefix() -> String {
    let pid = std::process::id();
    format!(
        "job-{pid}-{}-",
        ProcessIdentity::from_pid(pid).map_or(0, |identity| identity.start_ticks)
    )
}

/// Reads a job file. A missing file means that the job was cancelled.
pub fn read(path: &Path) -> Result<Job, String> {
    let document = json_file::read::<JobDocument<Job>>(path).map_err(describe)?;
    document
        .map(|job| job.content)
        .ok_or_else(|| "the job was cancelled".to_owned())
}

/// Runs `job` in the helper process. `path` is its job file. `isolated` is set for the part of a
/// trial that runs inside the namespaces.
pub async fn execute(
    job: Job,
    path: &Path,
    adapter: &Adapter,
    install: &Install,
    isolated: bool,
) -> Result<(), String> {
    fn to_json(result: impl Serialize) -> Value {
        serde_json::to_value(result).unwrap_or_default()
    }
    let directory = files::parent(path);
    let result = match job {
        Job::Trial(trial) if isolated => {
            return trial::run_isolated(&trial, adapter, install).await;
        }
        Job::Listen(settings) => {
            files::remove_durably(path).map_err(describe)?;
            return listener::run(settings, directory).await;
        }
        Job::ProbeSandbox => to_json(sandbox::probe().await),
        Job::ProbeListener => to_json(listener::probe().await.map_err(Unknown::unavailable)),
        Job::Trial(trial) => {
            let _lock = lock_copies(directory)?;
            to_json(trial::run(&trial, adapter, || is_wanted(path)).await)
        }
        Job::Convert {
            location,
            conversion: job,
            is_background,
        } => {
            if is_background {
                crate::system::background::lower_priority();
            }
            let _lock = lock_copies(directory)?;
            to_json(conversion::run(&location, &job, adapter, || is_wanted(path)).await)
        }
        Job::Files(location, job) => {
            let _lock = job
                .needs_lock()
                .then(|| lock_copies(directory))
                .transpose()?;
            // A later daemon may have started the database while this job waited for the lock.
            if !is_wanted(path) {
                return Ok(());
            }
            to_json(job.run(&location, adapter, || is_wanted(path)))
        }
    };
    // If the job file is gone, the daemon is no longer waiting for the result.
    if path.exists() {
        json_file::write(
            &path.with_extension("result"),
            &JobDocument { content: result },
        )
        .map_err(describe)
    } else {
        Ok(())
    }
}

/// Takes the lock on the data copies. A helper can outlive its daemon, so a later helper must wait
/// for it.
fn lock_copies(directory: &Path) -> Result<File, String> {
    let path = directory.join("copies.lock");
    let file = File::create(&path)
        .map_err(io_context("create", &path))
        .map_err(describe)?;
    flock(&file, FlockOperation::LockExclusive)
        .map_err(files::errno_context("lock", &path))
        .map_err(describe)?;
    Ok(file)
}

/// Returns a command for a system tool such as `ip` or `nft`.
pub(super) fn tool_command(name: &str) -> Command {
    let mut command = Command::new(name);
    command
        .env("PATH", PATH)
        .env("LC_ALL", "C")
        .stdin(Stdio::null());
    command
}

/// Runs a tool, and returns its error output if it fails.
pub(super) async fn run_tool(command: &mut Command) -> Result<(), String> {
    let name = command
        .as_std()
        .get_program()
        .to_string_lossy()
        .into_owned();
    match command.output().await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(describe_failure(&name, &output)),
        Err(error) => Err(format!("cannot run {name}: {error}")),
    }
}

pub(super) fn describe_failure(name: &str, output: &std::process::Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    match stderr.lines().next() {
        Some(first) => format!("{name} failed: {first}"),
        None => format!("{name} failed ({})", output.status),
    }
}
