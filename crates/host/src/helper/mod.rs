//! The root helper, `aegis-updates data-helper`: the part of the data checks that runs outside the
//! daemon's sandbox. A `Job` is its only input, and it imports nothing from the daemon's side
//! (`protection`, `executor`, `agent`).
//!
//! It receives its job in a file and writes the result next to it. Deleting the job file cancels a
//! trial, and discards a copy that is being made.
//!
//! | Module | Work |
//! |---|---|
//! | `trial`, `sandbox` | Runs binaries on a copy of the data, in private namespaces |
//! | `file_jobs` | Copies, restores and compares files |
//! | `other_files` | Measures the files that no model explains |
//! | `conversion` | Exports documents for the previous binary |
//! | `listener` | Refuses clients and stores replicated writes |

mod conversion;
pub(crate) mod file_jobs;
pub(crate) mod listener;
pub(crate) mod new_directory;
pub(crate) mod other_files;
pub(crate) mod sandbox;
pub(crate) mod tools;
pub(crate) mod trial;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use aegis_updates_core::base::format::Versioned;
use aegis_updates_core::data::facts::Conversion;
use aegis_updates_core::data::unknown::Unknown;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::file_jobs::{FileJob, Location};
use self::trial::TrialJob;
use crate::adapter::Adapter;
use crate::installation::install::Install;
use crate::process::pm2::{App, ecosystem};
use crate::process::{ProcessIdentity, ServiceChange};
use crate::shared_binary::replace::Replacement;
use crate::storage::files::{describe, io_context};
use crate::storage::{files, json_file};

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
    CheckService(ServiceChange),
    ChangeService(ServiceChange),
    ReplaceShared(Replacement),
    EvaluateEcosystem(App, PathBuf),
    InspectNewDirectory(Location),
}

/// Wraps a job or a result, because `json_file` stores only JSON objects.
#[derive(Serialize, Deserialize)]
pub(crate) struct JobDocument<T> {
    pub content: T,
}

/// Writes a job or a result atomically. It is not synced, because no job survives a reboot.
pub(crate) fn write(path: &Path, content: impl Serialize) -> Result<(), files::Error> {
    let write = || {
        let temporary = path.with_extension("writing");
        let bytes = serde_json::to_vec(&Versioned::new(&JobDocument { content }))?;
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&temporary)?.write_all(&bytes)?;
        fs::rename(temporary, path)
    };
    write().map_err(io_context("write", path))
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
pub(crate) fn owner_prefix() -> String {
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
    fn outcome(result: Result<(), impl ToString>) -> Value {
        to_json(result.map_err(|error| Unknown::failed(error.to_string())))
    }
    let (directory, probe) = (files::parent(path), adapter.probe_arguments());
    let result = match job {
        Job::Trial(trial) if isolated => {
            return trial::run_isolated(&trial, adapter, install).await;
        }
        Job::Listen(settings) => {
            files::remove_durably(path).map_err(describe)?;
            return listener::run(settings, directory).await;
        }
        Job::CheckService(change) => outcome(change.check(install, probe).await),
        Job::ChangeService(change) => outcome(change.apply(install, probe).await),
        Job::ReplaceShared(replacement) => outcome(replacement.apply()),
        Job::EvaluateEcosystem(app, file) => {
            to_json(Ok::<_, Unknown>(ecosystem::evaluate(&app, &file).await))
        }
        Job::InspectNewDirectory(location) => {
            to_json(Ok::<_, Unknown>(new_directory::inspect(&location)))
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
        write(&path.with_extension("result"), result).map_err(describe)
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
