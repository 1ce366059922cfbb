//! Starts the *root helper* (`crate::helper`): a process that does one job for which the daemon
//! lacks the privileges.
//!
//! The daemon's systemd unit forbids namespaces, firewall rules and writes to most directories.
//! Under systemd, the helper therefore runs as a transient unit of its own.
//!
//! The daemon writes the `Job` to a file and passes its path to the helper, which writes the result
//! to a file beside it. Typical jobs are to copy the data directory, or to run a *trial*: a test of
//! binaries on a *scratch copy* of the data. All copies are kept in a directory called the *store*.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{
    JobDocument, describe_failure, files, json_file, run_blocking, write_job_file,
};
use aegis_updates_model::data::copy::CopyInfo;
use aegis_updates_model::data::error::DataError;
use serde::de::DeserializeOwned;
use tokio::process::Command;

use crate::helper::file_jobs::{FileJob, Location};
use crate::helper::{Job, owner_prefix, read};

/// How many times a `Job::Files` is run if the helper dies without a result. Those jobs are safe to repeat.
/// No other job is retried.
const FILE_JOB_ATTEMPTS: usize = 3;

/// Starts helper processes.
#[derive(Debug, Clone)]
pub struct Helper {
    /// The daemon's directory for job files. Other modules also store files there: the replicated writes
    /// that await their replay, and the state of the data checks.
    pub directory: PathBuf,
    /// The helper's command line without its last argument, the path of the job file.
    pub command: Vec<OsString>,
    /// The `systemd-run` command line, if the daemon is a systemd service.
    pub transient_unit: Option<Vec<OsString>>,
}

/// The path of a job file. Dropping it deletes the job file and the result file, so they are also removed
/// if the future that awaits the job is cancelled.
struct JobFile(PathBuf);

impl JobFile {
    fn result_path(&self) -> PathBuf {
        self.0.with_extension("result")
    }
}

impl Drop for JobFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
        let _ = fs::remove_file(self.result_path());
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
    pub(crate) async fn run<T: DeserializeOwned>(&self, job: Job) -> Result<T, DataError> {
        let mut attempts_left = match job {
            Job::Files(..) => FILE_JOB_ATTEMPTS,
            _ => 1,
        };
        let file = JobFile(self.write_job(job).await?);
        let wrapper = match &self.transient_unit {
            Some(systemd_run) => [&systemd_run[..], &["--wait".into()]].concat(),
            None => Vec::new(),
        };
        loop {
            let mut command = self.build_command(&wrapper, &file.0);
            let output = command.stderr(Stdio::piped()).output().await;
            let output = output.map_err(cannot_start)?;
            if let Some(result) = json_file::read::<JobDocument<_>>(&file.result_path())? {
                return result.content;
            }
            attempts_left -= 1;
            if attempts_left == 0 {
                let why = describe_failure("the helper process", &output);
                return Err(DataError::failed(why));
            }
        }
    }

    /// Lists the copies of the data directory, without starting a helper if possible.
    ///
    /// The daemon first reads the store itself. It runs a helper if that fails, or if a restore from a copy
    /// was interrupted, because only the helper can finish the restore. It also runs one if the store looks
    /// empty, because the daemon's systemd sandbox may hide the copies. The caller sets `is_known_empty` if
    /// a helper has already confirmed that there are no copies.
    pub(super) async fn list_copies(
        &self,
        location: Location,
        is_known_empty: bool,
    ) -> Result<Vec<CopyInfo>, DataError> {
        let path = location.path.clone();
        let listed = run_blocking(move || {
            let store = CopyStore::open(&path).ok()?;
            if store.has_unfinished_restore() {
                return None;
            }
            let copies = store.list().ok()?;
            (is_known_empty || !copies.is_empty()).then_some(copies)
        });
        match listed.await {
            Some(copies) => Ok(copies),
            None => self.run(Job::Files(location, FileJob::List)).await,
        }
    }

    /// Starts a job that outlives the daemon, and does not wait for it. The helper is detached,
    /// because PM2 kills the children of a daemon that it stops.
    pub(super) async fn spawn(&self, job: Job) -> Result<(), DataError> {
        let file = self.write_job(job).await?;
        let detach = || vec!["setsid".into(), "--fork".into()];
        let wrapper = self.transient_unit.clone().unwrap_or_else(detach);
        match self.build_command(&wrapper, &file).status().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(cannot_start(status)),
            Err(error) => Err(cannot_start(error)),
        }
    }

    /// Removes the job files that an earlier daemon process left behind, and starts the removal of the
    /// scratch copies of its trials. A job file's name starts with the PID and start time of the daemon
    /// that wrote it, so this daemon's own jobs are left alone.
    pub(super) async fn clean_up(&self) -> Result<(), DataError> {
        let own_prefix = owner_prefix();
        for path in files::entries(&self.directory).unwrap_or_default() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if !name.starts_with("job-") || name.starts_with(&own_prefix) {
                continue;
            }
            let job = read(&path);
            files::remove_durably(&path)?;
            if let Ok(Job::Trial(trial)) = job {
                self.tidy_store(trial.location);
            }
        }
        Ok(())
    }

    /// Starts a background job that removes leftover scratch copies. Its result is not awaited, because the
    /// job must first wait for any running trial. If the store is inside the database's data directory, the
    /// job also moves it out.
    pub(super) fn tidy_store(&self, mut location: Location) {
        // `location.helper_dir` must name `self.directory`. If `location` comes from an earlier daemon's
        // job file, that field may be unset or outdated.
        location.helper_dir.clone_from(&self.directory);
        let helper = self.clone();
        let job = Job::Files(location, FileJob::RemoveScratch);
        tokio::spawn(async move { helper.run::<()>(job).await });
    }

    /// Writes a job to a new file, and returns its path.
    async fn write_job(&self, job: Job) -> Result<PathBuf, files::Error> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let helper = self.clone();
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{}{number}", owner_prefix()));
        run_blocking(move || {
            helper.create_directory()?;
            // Only a trial's job file is synced to disk. After a power loss, `clean_up` needs it to
            // find the scratch copy.
            match job {
                Job::Trial(_) => json_file::write(&path, &JobDocument { content: job })?,
                _ => write_job_file(&path, job)?,
            }
            Ok(path)
        })
        .await
    }

    /// Builds the command line: `wrapper` (such as `systemd-run`), the helper and the job file.
    fn build_command(&self, wrapper: &[OsString], job: &Path) -> Command {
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

fn cannot_start(why: impl std::fmt::Display) -> DataError {
    DataError::failed(format!("cannot start the helper process: {why}"))
}
