//! Runs a trial, which shows what database binaries would do to the data, without touching it. Each *step*
//! starts one binary on the same scratch copy, and counts the records that the binary finds.
//!
//! This file is the outer half, in the root helper. It makes the scratch copy beside the saved copies, runs
//! this program again in private namespaces, and removes that copy. `trial_steps` is the half that runs inside.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use aegis_updates_host_database::aegis::KnownItems;
use aegis_updates_host_database::{Adapter, CopyStore, DataDir, reserve_scratch};
use aegis_updates_host_os::{Launch, describe_failure, unix_ms};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::trial::{Conversion, Files, TrialOutcome};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::file_jobs::{Location, model_of};
use super::sandbox::{self, Confinement};
use super::timing::{Timing, time_copy};
use super::{audit_log, conversion};

/// How often a running trial checks whether it has been cancelled.
pub(super) const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The input of a trial: which data to copy, and which binaries to run on it.
#[derive(Clone, Serialize, Deserialize)]
pub struct TrialJob {
    pub location: Location,
    /// Whether the scratch copy is made from the live files or from a stored copy.
    pub files: Files,
    pub steps: Vec<Step>,
    /// The data models (kinds of data, such as `sql`) whose content the first two steps also hash, so
    /// that the caller can compare what two binaries read.
    pub digests: BTreeSet<String>,
    /// Whether to stop the last binary cleanly too, so that the trial shows what it saves. Otherwise it
    /// is killed, because no later step reads its files.
    #[serde(default)]
    pub stops_last: bool,
    /// Set if a rollback needs one model converted to an older binary's format. The trial then has one
    /// step, which *exports* the model: it writes the model's records to new files in that format.
    #[serde(default)]
    pub conversion: Option<Conversion>,
    /// The step whose restart is timed, for a forecast of the real restart's duration.
    #[serde(default)]
    pub timing: Option<Timing>,
    /// The node is serving, so the trial runs at a low priority.
    #[serde(default)]
    pub is_background: bool,
    /// The tables and metrics that earlier counts have found. Aegis cannot list them, so the trial has to
    /// ask for them by name.
    #[serde(default, rename = "known")]
    pub known_items: KnownItems,
    /// The process manager's restrictions on the live database, which the sandbox repeats.
    pub confinement: Confinement,
    /// The database's address. It is resolved in advance, because DNS is unreachable in the
    /// sandbox.
    pub address: SocketAddr,
    /// The live database's resident memory, as an estimate of what the trial needs.
    pub memory_bytes: Option<u64>,
    pub start_timeout: Millis,
    pub stop_timeout: Millis,
}

/// One binary to run in a trial.
#[derive(Clone, Serialize, Deserialize)]
pub struct Step {
    /// A binary, or the directory of a multi-file release.
    pub release: PathBuf,
    pub launch: Launch,
}

/// Makes the scratch copy, runs the steps inside the namespaces, and removes the copy. Fails if the host
/// lacks the disk space or the memory for that, or once `is_wanted` returns false.
///
/// If `trial.conversion` is set, this moves the export into the store. It also adds two facts to the
/// outcome: which models were copied incompletely, and how long a real restart would spend copying the
/// data.
pub(crate) async fn run(
    trial: &TrialJob,
    adapter: &Adapter,
    is_wanted: impl Fn() -> bool,
) -> Result<TrialOutcome, DataError> {
    if trial.is_background {
        aegis_updates_host_os::background::lower_priority();
    }
    // A caller that only tests whether a binary starts names `EMPTY_DATA_DIR`, which exists only in the
    // sandbox. There is nothing to copy then.
    if trial.location.path == Path::new(sandbox::EMPTY_DATA_DIR) {
        return enter_namespaces().await;
    }
    let data = trial.location.open(adapter)?;
    let store = trial.location.store(&data)?;
    let loads_log = trial.timing.as_ref().is_some_and(|it| it.loads_audit_log);
    let log = audit_log::entry(adapter).filter(|_| loads_log);
    let log_bytes = log.map_or(Ok(0), |log| data.usage_of(log))?;
    // Check that the scratch copy fits on the disk. `_room` is a lock that is held until the copy is
    // removed.
    let _room = reserve_scratch(&data, &store, log_bytes, trial.is_background, &is_wanted)?;
    check_memory(trial, &data, log_bytes)?;
    let copy = match &trial.files {
        Files::Live => None,
        Files::Copy(id) if store.files_of(id).is_err_and(|it| it.is_not_found()) => {
            return Err(DataError::missing_copy(id));
        }
        Files::Copy(id) => Some(id),
    };
    let copied_at = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms());
    let copy_began = Instant::now();
    let copied = store.fill_scratch(&data, copy)?;
    let copy_time = copy_began.elapsed();

    let outcome = run_on_scratch(trial, &data, &store, log, &is_wanted).await;
    remove_scratch(&store).await?;
    let mut outcome = outcome?;

    let model_files = adapter.model_files();
    // A binary that cannot read a torn file is not at fault.
    outcome.torn = copied
        .suspects(&data, copied_at)
        .iter()
        .map(|path| model_of(&model_files, path))
        .filter(|model| *model != OTHER_FILES)
        .map(str::to_owned)
        .collect();
    // A real restart also copies the data directory, which the steps have not timed. Estimate that time.
    if let Some(times) = &mut outcome.times {
        times.copy = match (store.root(), data.disk_usage()) {
            (Ok(root), Ok(bytes)) => time_copy(&root, bytes, copy_time),
            _ => copy_time,
        };
    }
    Ok(outcome)
}

/// Fails if a second database would not fit in memory.
fn check_memory(trial: &TrialJob, data: &DataDir, log_bytes: u64) -> Result<(), DataError> {
    let needed_bytes = audit_log::trial_memory(trial.memory_bytes, data.disk_usage()?, log_bytes);
    match sandbox::available_memory() {
        Some(free_bytes) if free_bytes < needed_bytes => Err(DataError::NoMemory {
            needed_bytes,
            free_bytes,
        }),
        _ => Ok(()),
    }
}

/// Adds the audit `log` to the scratch copy, runs the steps unless the trial is cancelled, and moves a
/// successful export out of that copy.
async fn run_on_scratch(
    trial: &TrialJob,
    data: &DataDir,
    store: &CopyStore,
    log: Option<&Path>,
    is_wanted: impl Fn() -> bool,
) -> Result<TrialOutcome, DataError> {
    if let Some(log) = log {
        store.add_to_scratch(data, log)?;
    }
    let cancelled = async {
        while is_wanted() {
            sleep(CANCEL_POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        outcome = enter_namespaces() => outcome?,
        () = cancelled => return Err(DataError::failed("it was cancelled")),
    };
    if let Some(job) = &trial.conversion
        && outcome.steps.iter().all(Result::is_ok)
    {
        conversion::keep(job, data, store)?;
    }
    Ok(outcome)
}

/// Removes the scratch copy. A killed binary can still be writing for a moment, so this tries twice.
async fn remove_scratch(store: &CopyStore) -> Result<(), DataError> {
    if store.remove_scratch().is_err() {
        sleep(Duration::from_secs(1)).await;
        store.remove_scratch()?;
    }
    Ok(())
}

/// Runs this program again in the namespaces, where it calls `trial_steps::run_isolated`, and
/// parses its output.
async fn enter_namespaces() -> Result<TrialOutcome, DataError> {
    let failed = |error: io::Error| DataError::failed(error.to_string());
    let mut command = sandbox::unshare();
    command
        .arg(std::env::current_exe().map_err(failed)?)
        .args(std::env::args_os().skip(1))
        .arg("--isolated")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command
        .spawn()
        .map_err(|error| DataError::unavailable(format!("cannot run unshare: {error}")))?;
    // The child exits when its standard input closes, so that it cannot outlive this process. Keep the pipe
    // open until the child has finished.
    let _lifeline = child.stdin.take();
    let output = child.wait_with_output().await.map_err(failed)?;
    if let Ok(outcome) = serde_json::from_slice(&output.stdout) {
        return outcome;
    }
    // The process printed no result. Either this host allows no sandbox, which `probe` reports as its
    // error, or the process was killed.
    sandbox::probe().await?;
    Err(DataError::failed(describe_failure("the sandbox", &output)))
}
