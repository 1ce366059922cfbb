//! The part of a trial that runs inside the sandbox.
//!
//! A *trial* shows what binaries would do to the data, without touching it. A `TrialJob` (the *job*) lists
//! the binaries and the options. The parent process makes a scratch copy, and the sandbox mounts that over
//! the data directory. Each *step* then starts one binary on the copy, counts the records that it finds,
//! and stops it, so that the next binary reads what this one has saved. The trial ends at the first binary
//! that fails.
//!
//! There are two kinds of failure. A binary that exits, hangs or serves no data is a result, and is
//! recorded in the `TrialOutcome`. A `DataError` means that the trial itself could not be carried out.
//!
//! A *model* is a kind of data, such as `sql`. A `Reading` holds one binary's record counts for each
//! model.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::aegis::{Context, KnownItems, Server, Survey};
use aegis_updates_host_database::{Adapter, DataDir, open_nonblocking};
use aegis_updates_host_os::{
    Install, Launch, Owner, guarded, run_tool, set_new_session, spawn_session, tool_command,
    unix_ms,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_model::data::reading::{Reading, TrialRun};
use aegis_updates_model::data::timing::RestartTimes;
use aegis_updates_model::data::trial::TrialOutcome;
use anyhow::{Context as _, anyhow, bail, ensure};
use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::conversion;
use super::other_files::{Scope, Watch, list_after_stop};
use super::sandbox::{self, PRIVATE_TMPFS};
use super::timing::time_secrets;
use super::trial::{Step, TrialJob};
use crate::supervisor::log;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many lines of a failed binary's output are reported.
const LOG_LINES: usize = 7;

/// What the steps of one trial share.
struct Runner<'a> {
    trial: &'a TrialJob,
    adapter: &'a Adapter,
    install: &'a Install,
    /// The scratch copy.
    data: DataDir,
    /// The tables and metrics that the daemon or an earlier step has found. Aegis cannot list them, so a
    /// count asks for them by name.
    known_items: KnownItems,
    began_unix_ms: u64,
    /// How long the last stop took.
    last_stop: Option<Duration>,
    outcome: TrialOutcome,
}

/// The binary of the current step.
struct Running {
    /// The step's index.
    index: usize,
    child: Child,
    started: Instant,
    started_unix_ms: u64,
    times: RestartTimes,
}

/// Runs as the first process inside the namespaces, and prints the result of the steps as JSON.
pub(crate) async fn run_isolated(
    trial: &TrialJob,
    adapter: &Adapter,
    install: &Install,
) -> anyhow::Result<()> {
    // Any other PID means that this process is not in the new namespaces. Its mounts would then hide the
    // live data from the whole host.
    if std::process::id() != 1 {
        bail!("--isolated is only valid inside the rehearsal's namespaces");
    }
    std::thread::spawn(|| {
        // Exit with the parent process, whose death closes standard input.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    let results = run_steps(trial, adapter, install).await;
    serde_json::to_writer(io::stdout(), &results)?;
    Ok(io::stdout().flush()?)
}

/// Sets up the sandbox, and runs the steps until one fails.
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
    // Locate aegis-updates' own files, which `data` must leave out, and open the releases. Do both before
    // `isolate`, because they may be in the data directory, which the scratch copy will hide.
    let own_files = trial.location.own_files();
    let releases = Vec::from_iter(trial.steps.iter().map(open_release));
    sandbox::isolate(&trial.location.path, owner, &trial.confinement).await?;
    let data = DataDir::open(&trial.location.path, Some(owner.cloned().unwrap_or(root)))?;
    let mut runner = Runner {
        trial,
        adapter,
        install,
        data: data.without(own_files),
        known_items: trial.known_items.clone(),
        began_unix_ms: unix_ms(),
        last_stop: None,
        outcome: TrialOutcome::default(),
    };
    for (index, release) in releases.into_iter().enumerate() {
        let directory = Path::new(PRIVATE_TMPFS).join(index.to_string());
        runner.run_step(index, release, &directory).await?;
        if runner.outcome.steps[index].is_err() {
            runner.outcome.log = log::tail(&directory.join("log"), LOG_LINES).unwrap_or_default();
            break;
        }
    }
    Ok(runner.outcome)
}

impl Runner<'_> {
    /// Starts one binary, counts its records, stops it if needed, and adds the result to the outcome. The
    /// job can name one step whose restart is timed, to forecast the real restart. For that step, this
    /// also records how long each part of the restart takes.
    async fn run_step(
        &mut self,
        index: usize,
        release: io::Result<File>,
        directory: &Path,
    ) -> Result<(), DataError> {
        let (trial, adapter) = (self.trial, self.adapter);
        let step = &trial.steps[index];
        let mut launch = step.launch.clone();
        // The count needs a login, so make Aegis create an administrator in the scratch copy.
        adapter.add_trial_login(&self.data, &mut launch.environment)?;
        // The last binary usually needs no clean stop, because no later step reads its data.
        let needs_stop = trial.stops_last || index + 1 < trial.steps.len();
        // Some files belong to no model, so a record count does not show whether a binary ignores them.
        // `scope` selects those files, and `watch` notes which of them the binary opens. They are added to
        // the outcome only after a clean stop.
        let scope = Scope::of(adapter).filter(|_| needs_stop);
        let watch = scope
            .as_ref()
            .and_then(|it| Watch::start(&self.data, &it.list(&self.data, true).ok()?));

        let started_unix_ms = unix_ms();
        let child = start(&step.release, release, &launch, directory, self.install).await?;
        let mut running = Running {
            index,
            child,
            started: Instant::now(),
            started_unix_ms,
            times: RestartTimes::default(),
        };
        let mut result = self.read_when_healthy(&mut running).await?;
        if let Ok(reading) = &result {
            self.known_items.add(reading);
        }

        let timing = trial.timing.as_ref();
        let timing = timing.filter(|it| it.step == index && result.is_ok());
        if let Some(vault) = timing.and_then(|it| it.vault.as_ref()) {
            // Aegis forgets its secrets at a restart, so a real restart includes importing them again. Time
            // that import with placeholder secrets. They stay in the copy, where the next binary finds them
            // as it would after a real import.
            running.times.secrets = time_secrets(adapter.as_aegis()?, vault).await;
        }
        let previous_stop = self.last_stop;
        let stop_began = Instant::now();
        if result.is_ok() && needs_stop {
            result = stop(&mut running.child, trial.stop_timeout)
                .await
                .and(result);
            self.last_stop = Some(stop_began.elapsed());
            if let Ok(reading) = &mut result {
                adapter.survey_stopped(&self.data, reading);
            }
        } else if timing.is_some() && previous_stop.is_none() {
            // The timing needs the duration of a stop, and no earlier step has provided one. This stop is
            // only measured, so it cannot fail the trial.
            let _ = stop(&mut running.child, CLIENT_WAIT.min(trial.stop_timeout)).await;
            self.last_stop = Some(stop_began.elapsed());
        }
        if timing.is_some() {
            // A real restart begins with the stop of the previous binary. If this is the first step, use
            // this binary's own stop time instead.
            running.times.stop = previous_stop.or(self.last_stop).unwrap_or_default();
            self.outcome.times = Some(running.times);
        }

        if let Some(scope) = scope.filter(|_| result.is_ok()) {
            let files = list_after_stop(&scope, &self.data, watch)?;
            self.outcome.stops.push(files);
        }
        self.outcome
            .steps
            .push(result.map_err(|why| format!("{why:#}")));
        Ok(())
    }

    /// Waits until the binary is healthy, and reads its data. The inner error is the binary's failure.
    async fn read_when_healthy(
        &self,
        running: &mut Running,
    ) -> Result<anyhow::Result<Reading>, DataError> {
        let adapter = self.adapter;
        let healthy =
            wait_until_healthy(&mut running.child, self.trial.start_timeout, adapter).await;
        let restart_time = self.last_stop.unwrap_or_default() + running.started.elapsed();
        let version = match healthy {
            Ok(version) => version,
            Err(why) => return Ok(Err(why)),
        };
        match self.read(running).await {
            Ok(reading) => {
                let run = Some(Box::new(TrialRun {
                    // Only Aegis is sure to report the running binary's version. Another database's may
                    // come from the installed file or from its cluster.
                    version: version.filter(|_| adapter.as_aegis().is_ok()),
                    restart_ms: restart_time.as_millis() as u64,
                    refuses_login: adapter.as_aegis().is_ok_and(|it| it.refuses_live_login()),
                }));
                Ok(Ok(Reading { run, ..reading }))
            }
            // A failed count is the binary's failure only if the binary has exited or sent an invalid
            // response. Any other error is the trial's own.
            Err(why) => match running.child.try_wait() {
                Ok(Some(status)) => Ok(Err(anyhow!("exited ({status})"))),
                _ if matches!(why, DataError::BadResponse { .. }) => {
                    Ok(Err(anyhow!("reports healthy but serves no data ({why})")))
                }
                _ => Err(why),
            },
        }
    }

    /// Counts the records of the running binary, and stores in `running.times` how long the start, the
    /// count and the hashing took. The job can ask for more:
    ///
    /// - `digests` names models to hash, so that the caller can compare the values that the first two
    ///   binaries read. Later steps hash nothing.
    /// - `conversion` names a model to export in a form that an older binary can read.
    async fn read(&self, running: &mut Running) -> Result<Reading, DataError> {
        let (adapter, data, times) = (self.adapter, &self.data, &mut running.times);
        times.start = running.started.elapsed();
        let (mut reading, survey) =
            count(adapter, data, &self.known_items, running.started_unix_ms).await?;
        times.count = running.started.elapsed() - times.start;
        for model in self.trial.digests.iter().filter(|_| running.index < 2) {
            if let Some((aegis, items)) = adapter.as_aegis().ok().zip(reading.items(model)) {
                let content = aegis
                    .content(model, items, (data, &survey), self.began_unix_ms)
                    .await?;
                reading.contents.insert(model.clone(), content);
            }
        }
        times.digests = running.started.elapsed() - times.start - times.count;
        if let Some(job) = &self.trial.conversion {
            let exported = conversion::export(job, adapter, data, data).await?;
            reading.contents = exported.contents;
        }
        Ok(reading)
    }
}

/// Opens the step's binary or release directory.
fn open_release(step: &Step) -> io::Result<File> {
    let file = open_nonblocking(guarded::pin(&step.release, Access::READ_OK)?)?;
    let kind = file.metadata()?.file_type();
    let file = (kind.is_file() || kind.is_dir()).then_some(file);
    file.ok_or_else(|| io::Error::other("it is not a regular file"))
}

/// Places the `opened` release in `directory` and starts it, with its output in `directory/log`.
/// `name` is the release's original path, which error messages show.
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

/// Returns `owner` if this process can switch to that user. In a user namespace it cannot, and need not:
/// the namespace denies `setgroups` and maps a single user, which is already the database's.
fn switchable(owner: Option<&Owner>) -> Option<&Owner> {
    let mode = fs::read_to_string("/proc/self/setgroups");
    owner.filter(|_| mode.is_ok_and(|mode| mode.trim() == "allow"))
}

/// Waits until the database is healthy, and returns the version that it reports.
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

/// Counts the started database's records. The count also uses a *survey*, which is information read
/// directly from the database's files, and returns it for reuse. Fails if no model can be counted.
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
    // The survey blocks the thread, so it runs before the count's requests, which could otherwise time
    // out.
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
