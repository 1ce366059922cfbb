//! The root helper, `aegis-updates data-helper`: a process that does one job which the daemon's systemd
//! sandbox forbids, such as creating namespaces, changing firewall rules or copying the database's
//! files. A `Job` is its only input, and it imports nothing from the daemon's side (`protection`,
//! `executor`, `agent`).
//!
//! The daemon writes a job file, and the helper writes the result next to it. The helper never chooses a
//! job itself.
//!
//! | Job | Module | Effect on live data | Locks the copies |
//! |---|---|---|---|
//! | `Files` | `file_jobs`, `other_files` | A restore replaces and removes files. Other jobs read them | If `needs_lock` |
//! | `Trial` | `trial`, `trial_steps`, `trial_process`, `sandbox` | Reads it. The binaries see only a copy | Yes |
//! | `Convert` | `conversion` | Reads it, and exports into a new copy | Yes |
//! | `Listen` | `listener` | Delivers the peers' writes to the database | No |
//! | All others | | None. They inspect the host, or change a service or a binary | No |
//!
//! A *restore* puts files from a copy back into the live data. If a restore was interrupted, the next job
//! that changes the copies finishes it first. Such a job can therefore change live files too.
//!
//! A helper can outlive its daemon, and the next daemon may start the database. Two rules keep such a
//! leftover helper from changing files that are in use again:
//!
//! - The jobs that lock the copies run one at a time (`lock_copies`).
//! - A job is cancelled once its job file is deleted or its daemon has exited (`is_wanted`). A `Files` job
//!   then does not start, a trial stops, and an unfinished copy is discarded. A restore that has started
//!   runs to its end under the lock.

mod audit_log;
mod conversion;
pub(crate) mod file_jobs;
pub(crate) mod listener;
pub(crate) mod new_directory;
pub(crate) mod other_files;
pub(crate) mod sandbox;
pub(crate) mod timing;
pub(crate) mod trial;
mod trial_process;
mod trial_steps;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::trial::Conversion;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_managers::pm2::App;
use aegis_updates_host_managers::systemd::{Sight, Systemd};
use aegis_updates_host_managers::{ServiceChange, pm2};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{
    Install, JobDocument, Launch, ProcessIdentity, files, json_file, write_job_file,
};

use self::file_jobs::{FileJob, Location};
use self::trial::TrialJob;
use crate::shared_binary::replace::{Part, Replacement};

/// The work of one helper process.
///
/// The helper runs from the installed aegis-updates binary. After an upgrade of that binary, the old daemon
/// keeps writing job files until it restarts. A new field therefore needs a default, so that the new helper
/// can read those files.
#[derive(Clone, Serialize, Deserialize)]
pub enum Job {
    /// Checks that namespaces can be created.
    ProbeSandbox,
    /// Checks that the nftables rules for `Listen` can be installed.
    ProbeListener,
    /// Runs binaries on a copy of the data, in a sandbox.
    Trial(Box<TrialJob>),
    /// Lists, copies, compares or restores files.
    Files(Location, FileJob),
    /// Exports one kind of data from the live database into a copy that an older binary can read.
    Convert {
        location: Location,
        conversion: Conversion,
        /// The export runs at a low CPU and I/O priority.
        is_background: bool,
    },
    /// Runs the listener, which shuts clients out during a restart, stores the writes that peers replicate
    /// meanwhile, and replays them.
    Listen(listener::ListenerSettings),
    /// Resets the TCP connections whose sockets have these inodes.
    ResetSockets(Vec<u64>),
    /// Checks that `ChangeService` is possible.
    CheckService(ServiceChange),
    /// Edits the process manager's configuration of the database.
    ChangeService(ServiceChange),
    /// Replaces a binary that several nodes share.
    ReplaceShared(Replacement),
    /// Writes the temporary file that `ReplaceShared` later renames into place, or discards that file.
    PrepareShared(Replacement),
    /// Runs a PM2 ecosystem file, a script, to get the settings that it declares for an app. The script
    /// runs twice: without and with these environment variables, which PM2 has stored for the app.
    EvaluateEcosystem(App, PathBuf, BTreeMap<String, String>),
    /// Reads the arguments and environment of a systemd unit's next start. The daemon needs this job if its
    /// sandbox hides the unit's environment file. The fields are the unit's name, and the arguments and
    /// environment with which the database was last started.
    ReadUnit(String, Box<Launch>),
    /// Checks that a directory which is to become the database's data directory is empty and writable.
    InspectNewDirectory(Location),
}

impl From<Replacement> for Job {
    fn from(replacement: Replacement) -> Self {
        match replacement.part {
            Part::Commit(_) => Self::ReplaceShared(replacement),
            Part::Prepare | Part::Discard => Self::PrepareShared(replacement),
        }
    }
}

/// Whether the daemon that wrote this job file is still waiting for the result. If that cannot be
/// established, the job counts as cancelled, so no restore or deletion starts.
fn is_wanted(job_file: &Path) -> bool {
    job_file.exists() && owner_of(job_file).is_some_and(ProcessIdentity::is_running)
}

/// Returns the daemon that wrote a job file. The file's name starts with `job-PID-START_TICKS-`, where the
/// process's start time tells it from a later process with the same PID.
fn owner_of(job_file: &Path) -> Option<ProcessIdentity> {
    let name = job_file.file_name()?.to_string_lossy();
    let mut numbers = name.split('-').skip(1);
    let pid = numbers.next()?.parse().ok()?;
    let start_ticks = numbers.next()?.parse().ok()?;
    Some(ProcessIdentity { pid, start_ticks })
}

/// Returns the prefix of this daemon process's job file names.
pub(crate) fn owner_prefix() -> String {
    let pid = std::process::id();
    let start_ticks = ProcessIdentity::from_pid(pid).map_or(0, |identity| identity.start_ticks);
    format!("job-{pid}-{start_ticks}-")
}

/// Reads a job file. A missing file means that the job was cancelled.
pub fn read(path: &Path) -> Result<Job> {
    let document = json_file::read::<JobDocument<Job>>(path)?;
    Ok(document.context("the job was cancelled")?.content)
}

/// Runs `job`, and writes its `Result<_, DataError>` next to the job file at `path`. A job's failure is
/// part of that result, so an error here means that there is no result.
///
/// For a trial, the helper creates the sandbox's namespaces and starts a second helper process inside them.
/// `isolated` is true in that second process.
pub async fn execute(
    job: Job,
    path: &Path,
    adapter: &Adapter,
    install: &Install,
    isolated: bool,
) -> Result<()> {
    let directory = files::parent(path);
    let probe = adapter.probe_arguments();
    let still_wanted = || is_wanted(path);
    let result = match job {
        // The next two jobs write no result file. A trial's second process reports through stdout, and the
        // listener through its own state files, which the daemon polls.
        Job::Trial(trial) if isolated => {
            return trial_steps::run_isolated(&trial, adapter, install).await;
        }
        Job::Listen(settings) => {
            // The listener outlives its daemon, so its job file does not cancel it.
            files::remove_durably(path)?;
            return listener::run(settings, directory).await;
        }
        Job::CheckService(change) => encode_as_failed(change.check(install, probe).await),
        Job::ChangeService(change) => encode_as_failed(change.apply(install, probe).await),
        Job::ReplaceShared(replacement) | Job::PrepareShared(replacement) => {
            encode_as_failed(replacement.apply())
        }
        Job::EvaluateEcosystem(app, file, stored) => {
            encode(Ok(pm2::evaluate_ecosystem_file(&app, &file, &stored).await))
        }
        Job::ReadUnit(unit, running) => {
            let systemd = Systemd::new(&unit);
            let next = systemd.next_start(install, &running, Sight::Full).await;
            encode_as_failed(next.map(|it| it.launch.ok()))
        }
        Job::InspectNewDirectory(location) => encode(Ok(new_directory::inspect(&location))),
        Job::ResetSockets(inodes) => {
            encode_as_failed(aegis_updates_host_os::tcp::reset_all(&inodes))
        }
        Job::ProbeSandbox => encode(sandbox::probe().await),
        Job::ProbeListener => encode(listener::probe().await),
        Job::Trial(trial) => {
            let _lock = lock_copies(directory)?;
            encode(trial::run(&trial, adapter, still_wanted).await)
        }
        Job::Convert {
            location,
            conversion: job,
            is_background,
        } => {
            if is_background {
                aegis_updates_host_os::background::lower_priority();
            }
            let _lock = lock_copies(directory)?;
            encode(conversion::run(&location, &job, adapter, still_wanted).await)
        }
        Job::Files(location, job) => {
            let _lock = if job.needs_lock(&location.path) {
                Some(lock_copies(directory)?)
            } else {
                None
            };
            // A later daemon may have started the database while this job waited for the lock.
            if !still_wanted() {
                return Ok(());
            }
            if matches!(job, FileJob::CopyLive(..)) {
                tokio::spawn(exit_once_cancelled(path.to_owned()));
            }
            encode(job.run(&location, adapter, still_wanted))
        }
    };
    // If the job file is gone, the daemon is no longer waiting for the result.
    if path.exists() {
        write_job_file(&path.with_extension("result"), result)?;
    }
    Ok(())
}

/// Ends a backup's copy at once, because a rollback may be waiting for the lock. The daemon deletes what
/// has been copied.
async fn exit_once_cancelled(job_file: PathBuf) {
    while is_wanted(&job_file) {
        tokio::time::sleep(trial::CANCEL_POLL_INTERVAL).await;
    }
    std::process::exit(0);
}

/// Encodes a job's result as JSON. If the encoding fails, returns `null`, which the daemon rejects as
/// invalid.
fn encode(result: Result<impl Serialize, DataError>) -> Value {
    serde_json::to_value(result).unwrap_or_default()
}

/// Like `encode`, for a result whose error is not a `DataError`. The error's message is wrapped in
/// `DataError::failed`.
fn encode_as_failed(result: Result<impl Serialize, impl std::fmt::Display>) -> Value {
    encode(result.map_err(|error| DataError::failed(format!("{error:#}"))))
}

/// Takes the lock on the data copies, and waits if another helper holds it, such as one of an earlier
/// daemon. Dropping the returned file releases the lock.
pub(crate) fn lock_copies(directory: &Path) -> Result<File, files::Error> {
    let path = directory.join("copies.lock");
    let file = File::create(&path).map_err(io_context("create", &path))?;
    file.lock().map_err(io_context("lock", &path))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_wanted_only_while_its_file_and_its_daemon_exist() {
        let directory = tempfile::tempdir().unwrap();
        let earlier_daemon = format!("job-{}-1-", std::process::id());
        for (case, prefix, exists, expected) in [
            ("waiting", owner_prefix(), true, true),
            ("cancelled", owner_prefix(), false, false),
            ("reused PID", earlier_daemon, true, false),
            ("no owner", "job-".to_owned(), true, false),
        ] {
            let path = directory.path().join(prefix + case);
            if exists {
                write_job_file(&path, Job::ProbeSandbox).unwrap();
            }
            assert_eq!(is_wanted(&path), expected, "{case}");
        }
    }
}
