//! Runs a trial: starts binaries one after the other on a copy of the data, in a `sandbox`, and
//! counts the records that each one finds. It runs in the privileged helper process.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use aegis_updates_host_database::aegis::{Context, KnownItems, Server, Survey};
use aegis_updates_host_database::{Adapter, DataDir, open_nonblocking, reserve_scratch};
use aegis_updates_host_os::{
    Install, Launch, Owner, describe_failure, guarded, run_tool, set_new_session, spawn_session,
    tool_command, unix_ms,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_model::data::reading::{Reading, TrialRun};
use aegis_updates_model::data::timing::RestartTimes;
use aegis_updates_model::data::trial::{Conversion, Files, TrialOutcome};
use anyhow::{Context as _, anyhow, bail, ensure};
use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::conversion;
use super::file_jobs::{Location, model_of};
use super::other_files::{Scope, Watch, list_after_stop};
use super::sandbox::{self, Confinement, PRIVATE_TMPFS};
use super::timing::{Timing, time_copy, time_secrets};
use crate::supervisor::log;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOG_LINES: usize = 7;

/// The input of a trial: which data to copy, and which binaries to run on it.
#[derive(Clone, Serialize, Deserialize)]
pub struct TrialJob {
    pub location: Location,
    pub files: Files,
    pub steps: Vec<Step>,
    /// The models whose content the first two steps also hash.
    pub digests: BTreeSet<String>,
    /// The last binary is stopped cleanly, like the others.
    #[serde(default)]
    pub stops_last: bool,
    /// What the only step exports.
    #[serde(default)]
    pub conversion: Option<Conversion>,
    #[serde(default)]
    pub timing: Option<Timing>,
    /// The node is serving, so the trial runs at a low priority.
    #[serde(default)]
    pub is_background: bool,
    #[serde(default, rename = "known")]
    pub known_items: KnownItems,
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

impl Step {
    fn open_release(&self) -> io::Result<File> {
        let file = open_nonblocking(guarded::pin(&self.release, Access::READ_OK)?)?;
        let kind = file.metadata()?.file_type();
        let file = (kind.is_file() || kind.is_dir()).then_some(file);
        file.ok_or_else(|| io::Error::other("it is not a regular file"))
    }
}

/// Copies the data, runs this program again inside the namespaces, and removes the copy. The trial
/// is cancelled once `is_wanted` returns false.
pub(crate) async fn run(
    trial: &TrialJob,
    adapter: &Adapter,
    is_wanted: impl Fn() -> bool,
) -> Result<TrialOutcome, DataError> {
    if trial.is_background {
        aegis_updates_host_os::background::lower_priority();
    }
    if trial.location.path == Path::new(sandbox::EMPTY_DATA_DIR) {
        return enter_namespaces().await;
    }
    let data = trial.location.open()?;
    let store = trial.location.store(&data)?;
    let _room = reserve_scratch(&data, &store, trial.is_background, &is_wanted)?;
    // Refuse to run if a second database would not fit in memory.
    let needed_bytes = match trial.memory_bytes {
        Some(bytes) => bytes,
        None => data.disk_usage()?,
    };
    if let Some(free_bytes) = sandbox::available_memory().filter(|free| *free < needed_bytes) {
        return Err(DataError::NoMemory {
            needed_bytes,
            free_bytes,
        });
    }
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
    let cancelled = async {
        while is_wanted() {
            sleep(POLL_INTERVAL * 5).await;
        }
    };
    let outcome = tokio::select! {
        outcome = enter_namespaces() => outcome,
        () = cancelled => Err(DataError::failed("it was cancelled")),
    };
    let outcome = match (outcome, &trial.conversion) {
        (Ok(outcome), Some(job)) if outcome.steps.iter().all(Result::is_ok) => {
            conversion::keep(job, &data, &store).map(|()| outcome)
        }
        (outcome, _) => outcome,
    };
    // A killed binary can still be writing for a moment.
    if store.remove_scratch().is_err() {
        sleep(Duration::from_secs(1)).await;
        store.remove_scratch()?;
    }
    // On a busy host, a writer can pause for long between truncating a file and filling it.
    let was_rewritten = |path: &&PathBuf| {
        let now = data.inspect(path).ok().flatten();
        now.is_some_and(|now| now.len() > 0 || now.modified().is_ok_and(|at| at > copied_at))
    };
    let model_files = adapter.model_files();
    let truncated = copied.empty.iter().filter(was_rewritten);
    let torn = truncated.chain(&copied.torn);
    let torn = torn.map(|path| model_of(&model_files, path));
    let torn = torn.filter(|model| *model != OTHER_FILES);
    let mut outcome = outcome?;
    outcome.torn = torn.map(str::to_owned).collect();
    if let Some(times) = &mut outcome.times {
        times.copy = match (store.root(), data.disk_usage()) {
            (Ok(root), Ok(bytes)) => time_copy(&root, bytes, copy_time),
            _ => copy_time,
        };
    }
    Ok(outcome)
}

/// Runs this program again in the namespaces, where it calls `run_isolated`, and parses its output.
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
    // Keep standard input open. The isolated process exits when it closes.
    let _lifeline = child.stdin.take();
    let output = child.wait_with_output().await.map_err(failed)?;
    if let Ok(outcome) = serde_json::from_slice(&output.stdout) {
        return outcome;
    }
    // Either this host allows no sandbox at all, or this one was killed.
    sandbox::probe().await?;
    Err(DataError::failed(describe_failure("the sandbox", &output)))
}

/// The first process inside the namespaces. Prints the result of the steps as JSON.
pub(crate) async fn run_isolated(
    trial: &TrialJob,
    adapter: &Adapter,
    install: &Install,
) -> anyhow::Result<()> {
    // Outside a new PID namespace, the mounts would hide the live data from the host.
    if std::process::id() != 1 {
        bail!("--isolated is only valid inside the rehearsal's namespaces");
    }
    std::thread::spawn(|| {
        // Standard input closes when the outer helper dies.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let results = run_steps(trial, adapter, install).await;
    serde_json::to_writer(io::stdout(), &results)?;
    Ok(io::stdout().flush()?)
}

async fn run_steps(
    trial: &TrialJob,
    adapter: &Adapter,
    install: &Install,
) -> Result<TrialOutcome, DataError> {
    let root = Owner {
        user: 0,
        group: 0,
        groups: Vec::new(),
    };
    let owner = switchable(trial.location.owner.as_ref());
    // The scratch copy will hide a release that is in the data directory.
    let own_files = trial.location.own_files();
    let releases = Vec::from_iter(trial.steps.iter().map(Step::open_release));
    sandbox::isolate(&trial.location.path, owner, &trial.confinement).await?;
    let data = DataDir::open(&trial.location.path, Some(owner.cloned().unwrap_or(root)));
    let data = data?.without(own_files);
    let (mut outcome, mut known_items) = (TrialOutcome::default(), trial.known_items.clone());
    let began_unix_ms = unix_ms();
    let mut last_stop = None;
    for (index, (step, release)) in trial.steps.iter().zip(releases).enumerate() {
        let directory = Path::new(PRIVATE_TMPFS).join(index.to_string());
        let mut launch = step.launch.clone();
        adapter.add_trial_login(&data, &mut launch.environment)?;
        // The last binary usually needs no clean stop, because no later step reads its data.
        let stops = trial.stops_last || index + 1 < trial.steps.len();
        let scope = Scope::of(adapter).filter(|_| stops);
        let watch = scope
            .as_ref()
            .and_then(|it| Watch::start(&data, &it.list(&data, true).ok()?));
        let started_unix_ms = unix_ms();
        let mut child = start(&step.release, release, &launch, &directory, install).await?;
        let started = Instant::now();
        let mut times = RestartTimes::default();
        let mut inspect = async || {
            times.start = started.elapsed();
            let (mut reading, survey) =
                count(adapter, &data, &known_items, started_unix_ms).await?;
            times.count = started.elapsed() - times.start;
            for model in trial.digests.iter().filter(|_| index < 2) {
                if let Some((aegis, items)) = adapter.as_aegis().ok().zip(reading.items(model)) {
                    let content = aegis
                        .content(model, items, (&data, &survey), began_unix_ms)
                        .await?;
                    reading.contents.insert(model.clone(), content);
                }
            }
            times.digests = started.elapsed() - times.start - times.count;
            if let Some(job) = &trial.conversion {
                let exported = conversion::export(job, adapter, &data, &data).await?;
                reading.contents = exported.contents;
            }
            Ok(reading)
        };
        let healthy = wait_until_healthy(&mut child, trial.start_timeout, adapter).await;
        let restart_ms =
            (last_stop.unwrap_or(Duration::ZERO) + started.elapsed()).as_millis() as u64;
        let mut result = match healthy {
            Ok(version) => match inspect().await {
                Ok(reading) => {
                    // A profile may get the version from the installed file or from the database's
                    // cluster, and neither describes the binary in the sandbox.
                    let version = version.filter(|_| adapter.as_aegis().is_ok());
                    let run = Some(Box::new(TrialRun {
                        version,
                        restart_ms,
                        refuses_login: adapter.as_aegis().is_ok_and(|it| it.refuses_live_login()),
                    }));
                    Ok(Reading { run, ..reading })
                }
                Err(why) => match child.try_wait() {
                    Ok(Some(status)) => Err(anyhow!("exited ({status})")),
                    _ if matches!(why, DataError::BadResponse { .. }) => {
                        Err(anyhow!("reports healthy but serves no data ({why})"))
                    }
                    _ => return Err(why),
                },
            },
            Err(why) => Err(why),
        };
        result.iter().for_each(|reading| known_items.add(reading));
        let timing = trial.timing.as_ref();
        let timing = timing.filter(|it| it.step == index && result.is_ok());
        if let Some(vault) = timing.and_then(|it| it.vault.as_ref()) {
            // The next binary finds a vault that this one has written, as it would after an import.
            times.secrets = time_secrets(adapter.as_aegis()?, vault).await;
        }
        let previous_stop = last_stop;
        let stop_began = Instant::now();
        if result.is_ok() && stops {
            result = stop(&mut child, trial.stop_timeout).await.and(result);
            last_stop = Some(stop_began.elapsed());
            if let Ok(reading) = &mut result {
                adapter.survey_stopped(&data, reading);
            }
        } else if timing.is_some() && previous_stop.is_none() {
            // This stop is only timed, so it cannot fail the trial.
            let _ = stop(&mut child, CLIENT_WAIT.min(trial.stop_timeout)).await;
            last_stop = Some(stop_began.elapsed());
        }
        if timing.is_some() {
            times.stop = previous_stop.or(last_stop).unwrap_or_default();
            outcome.times = Some(times);
        }
        if let Some(scope) = scope.filter(|_| result.is_ok()) {
            let files = list_after_stop(&scope, &data, watch)?;
            outcome.stops.push(files);
        }
        outcome.steps.push(result.map_err(|why| format!("{why:#}")));
        if outcome.steps[index].is_err() {
            outcome.log = log::tail(&directory.join("log"), LOG_LINES).unwrap_or_default();
            break;
        }
    }
    Ok(outcome)
}

/// Places the step's release in `directory` and starts it, with its output in `directory/log`.
async fn start(
    name: &Path,
    opened: io::Result<File>,
    launch: &Launch,
    directory: &Path,
    install: &Install,
) -> Result<Child, DataError> {
    let start_error = |error: io::Error| {
        DataError::unavailable(format!("cannot start {}: {error}", name.display()))
    };
    let opened = opened.map_err(start_error)?;
    let release_source = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let executable_mode = || Permissions::from_mode(0o755);
    let release = directory.join(install.swap_path().file_name().unwrap_or_default());
    fs::create_dir(directory)
        .and_then(|()| fs::set_permissions(directory, executable_mode()))
        .map_err(start_error)?;
    // A multi-file release is mounted read-only. A single binary is copied.
    if release_source.is_dir() {
        fs::create_dir(&release).map_err(start_error)?;
        let mut mount = tool_command("mount");
        mount.args(["--no-canonicalize", "--bind", "-o", "ro", "."]);
        run_tool(mount.current_dir(release_source).arg(&release)).await?;
    } else {
        fs::copy(release_source, &release)
            .and_then(|_| fs::set_permissions(&release, executable_mode()))
            .map_err(start_error)?;
    }
    let log = File::create(directory.join("log")).map_err(start_error)?;
    let mut command = Command::new(install.program_of(&release));
    command
        .args(&launch.arguments)
        .env_clear()
        .envs(&launch.environment)
        .current_dir(&launch.working_dir)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(start_error)?)
        .stderr(log);
    let owner = switchable(launch.owner.as_ref());
    set_new_session(&mut command, launch.limits, owner);
    spawn_session(&mut command).await.map_err(start_error)
}

/// Returns `owner` unless this is a user namespace. Such a namespace denies `setgroups` and maps a
/// single user, which is already the database's.
fn switchable(owner: Option<&Owner>) -> Option<&Owner> {
    let mode = fs::read_to_string("/proc/self/setgroups");
    owner.filter(|_| mode.is_ok_and(|mode| mode.trim() == "allow"))
}

/// Returns the version that the healthy database reports.
async fn wait_until_healthy(
    child: &mut Child,
    limit: Millis,
    adapter: &Adapter,
) -> anyhow::Result<Option<String>> {
    let mut last_probe = String::new();
    let until_healthy = async {
        loop {
            let health = adapter.health().await;
            if health.healthy {
                break health.version;
            }
            last_probe = health.detail;
            sleep(POLL_INTERVAL).await;
        }
    };
    let wait_result = tokio::select! {
        status = child.wait() => bail!("exited ({})", status.context("was lost")?),
        wait_result = timeout(limit.as_duration(), until_healthy) => wait_result,
    };
    wait_result.map_err(|_| {
        anyhow!("was not healthy after {limit}, the plan's --verify-deadline, without network access to its peers ({last_probe})")
    })
}

/// Counts the started database's records.
async fn count(
    adapter: &Adapter,
    data: &DataDir,
    known_items: &KnownItems,
    started_unix_ms: u64,
) -> Result<(Reading, Survey), DataError> {
    let context = Context {
        server: Server::Trial,
        known: known_items.clone(),
        graph: None,
        not_before: None,
        unix_ms: unix_ms(),
    };
    // The survey blocks, so it must not run while a request's timeout does.
    let survey = Survey::after_start(started_unix_ms, || adapter.survey(data))
        .await
        .map_err(DataError::from);
    let (reading, survey) = adapter.count(&context, async { survey }).await?;
    if reading.refused().count() == reading.models.len() {
        let why = reading.refused().next().map(|(_, why)| why.clone());
        return Err(why.unwrap_or(DataError::NotCountable));
    }
    Ok((reading, survey))
}

/// Stops the database with SIGTERM and waits for it to save its data, which the next step reads.
async fn stop(child: &mut Child, limit: Millis) -> anyhow::Result<()> {
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
        kill_process(pid, Signal::TERM).context("cannot be stopped")?;
    }
    let exited = timeout(limit.as_duration(), child.wait()).await;
    ensure!(exited.is_ok(), "did not exit within {limit} of SIGTERM");
    Ok(())
}
