//! Runs privileged work for the data checks, which protect the database's data during a restart, in
//! a separate process: `aegis-updates data-helper`. This file has both the daemon's side (`Helper`)
//! and the helper's entry point (`execute`).
//!
//! The daemon's systemd unit forbids namespaces, firewall rules and writes to most directories.
//! Under systemd the helper is therefore a transient unit. It receives its job in a file and writes
//! the result next to it. Deleting the job file cancels a trial, which is a test run of binaries on
//! a copy of the data.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::process::Command;

use super::{copies, describe, listener, trial};
use crate::adapter::Adapter;
use crate::files::{io_context, run_blocking};
use crate::install::Install;
use crate::process::ProcessIdentity;
use crate::{files, json_file};

/// The search path for `ip`, `nft` and similar tools, which are not on every user's `PATH`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The work of one helper process.
#[derive(Clone, Serialize, Deserialize)]
pub enum Job {
    /// Checks that namespaces can be created.
    ProbeSandbox,
    /// Checks that the nftables rule for `Listen` can be installed.
    ProbeListener,
    /// Runs binaries on a copy of the data, in a sandbox.
    Trial(trial::Trial),
    /// Removes the scratch copy, which a trial runs on, from this data directory.
    RemoveScratch(PathBuf),
    /// Checks that a copy of this data directory would fit.
    #[serde(rename = "CheckRoom")]
    CheckDiskSpace(PathBuf),
    /// Saves a copy of the data, and restores files from an earlier one.
    Save(copies::Save),
    /// Stores the writes that peers replicate while the database is down, and replays them.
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
    pub(super) fn create_directory(&self) -> Result<(), String> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory);
        created
            .map_err(io_context("create", &self.directory))
            .map_err(describe)
    }

    /// Runs a job and waits for its result.
    pub(super) async fn run<T: DeserializeOwned>(&self, job: Job) -> Result<T, String> {
        let file = JobFile(self.write_job(job).await?);
        let unit = self.transient_unit.as_ref();
        let wrapper = unit.map(|unit| [&unit[..], &["--wait".into()]].concat());
        let output = self
            .build_command(wrapper.unwrap_or_default(), &file.0)
            .stderr(Stdio::piped())
            .output()
            .await;
        let output = output.map_err(|error| format!("cannot start the helper process: {error}"))?;
        let result =
            json_file::read::<JobDocument<Result<T, String>>>(&file.0.with_extension("result"));
        result.map_err(describe)?.map_or_else(
            || Err(describe_failure("the helper process", &output)),
            |result| result.content,
        )
    }

    /// Starts a job that outlives the daemon. It is not the daemon's child, because PM2 kills those.
    pub(super) async fn spawn(&self, job: Job) -> Result<(), String> {
        let file = self.write_job(job).await?;
        let detach = || vec!["setsid".into(), "--fork".into()];
        let wrapper = self.transient_unit.clone().unwrap_or_else(detach);
        match self.build_command(wrapper, &file).status().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("cannot start the helper process: {status}")),
            Err(error) => Err(format!("cannot start the helper process: {error}")),
        }
    }

    /// Removes the job files and scratch copies that an earlier daemon left behind.
    pub(super) async fn clean_up(&self) -> Result<(), String> {
        let own_prefix = owner_prefix();
        for path in files::entries(&self.directory).unwrap_or_default() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if !name.starts_with("job-") || name.starts_with(&own_prefix) {
                continue;
            }
            let job = read(&path);
            files::remove_durably(&path).map_err(describe)?;
            if let Ok(Job::Trial(trial)) = job {
                let helper = self.clone();
                // The removal waits for the old trial to end, so run it in the background.
                tokio::spawn(
                    async move { helper.run::<()>(Job::RemoveScratch(trial.data_dir)).await },
                );
            }
        }
        Ok(())
    }

    /// Writes a job to a new file, and returns its path.
    async fn write_job(&self, job: Job) -> Result<PathBuf, String> {
        let helper = self.clone();
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{}{number}", owner_prefix()));
        run_blocking(move || {
            helper.create_directory()?;
            json_file::write(&path, &JobDocument { content: job }).map_err(describe)?;
            Ok(path)
        })
        .await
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
        Job::CheckDiskSpace(data_dir) => to_json(copies::check_disk_space(&data_dir, &data_dir)),
        Job::ProbeSandbox => to_json(trial::probe().await),
        Job::ProbeListener => to_json(listener::probe().await),
        Job::Trial(trial) => {
            let _lock = lock_copies(directory)?;
            to_json(trial::run(&trial, path, adapter).await)
        }
        Job::RemoveScratch(data_dir) => {
            let _lock = lock_copies(directory)?;
            to_json(copies::remove_scratch(&data_dir))
        }
        Job::Save(save) => {
            let _lock = lock_copies(directory)?;
            to_json(save.run())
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
