//! The part of a trial that runs inside the sandbox, where a scratch copy is mounted over the data directory.
//!
//! Each *step* starts one binary on the copy, counts the records that it finds, and stops it, so that the
//! next binary reads what this one has saved. The trial ends at the first binary that fails.
//!
//! There are two kinds of failure. A binary that exits, hangs or serves no data is a result (`StepResult`),
//! and is recorded in the `TrialOutcome`. A `DataError` means that the trial itself could not be carried out.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_database::aegis::{Context, KnownItems, Server, Survey};
use aegis_updates_host_database::{Adapter, DataDir};
use aegis_updates_host_os::{Install, Owner, unix_ms};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_model::data::reading::{Reading, TrialRun};
use aegis_updates_model::data::timing::RestartTimes;
use aegis_updates_model::data::trial::TrialOutcome;
use anyhow::{anyhow, bail};
use tokio::process::Child;
use tokio::time::Instant;

use super::conversion;
use super::other_files::{Links, Scope, Watch, list_after_stop};
use super::sandbox::{self, PRIVATE_TMPFS};
use super::timing::time_secrets;
use super::trial::TrialJob;
use super::trial_process::{open_release, start, stop, switchable, wait_until_healthy};
use crate::supervisor::log;

/// How many lines of a failed binary's output are reported.
const LOG_LINES: usize = 7;
/// Only the first two steps hash the models in `TrialJob::digests`, because the hashes compare two binaries.
const HASHED_STEPS: usize = 2;

/// What a binary has read, or why the binary has failed.
type StepResult = anyhow::Result<Reading>;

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
    // `None` in a user namespace, whose root user already is the database's user.
    let owner = switchable(trial.location.owner.as_ref());
    // Locate aegis-updates' own files, which `data` must leave out, and open the releases. Do both before
    // `isolate`, because they may be in the data directory, which the scratch copy will hide.
    let own_files = trial.location.own_files(adapter);
    let releases = Vec::from_iter(trial.steps.iter().map(|step| open_release(&step.release)));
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
    /// Starts one binary, counts its records, stops it if needed, and adds the result to the outcome.
    async fn run_step(
        &mut self,
        index: usize,
        release: io::Result<File>,
        directory: &Path,
    ) -> Result<(), DataError> {
        let trial = self.trial;
        let adapter = self.adapter;
        let step = &trial.steps[index];
        let mut launch = step.launch.clone();
        // The count needs a login, so make Aegis create an administrator in the scratch copy.
        adapter.add_trial_login(&self.data, &mut launch.environment)?;
        // The last binary usually needs no clean stop, because no later step reads its data.
        let needs_stop = trial.stops_last || index + 1 < trial.steps.len();
        // Some files belong to no model, so a record count does not show whether a binary ignores them.
        // `scope` selects those files, and `watch` notes which of them the binary opens. They are added to
        // the outcome only after a clean stop.
        let scope = if needs_stop { Scope::of(adapter) } else { None };
        let watch = scope.as_ref().and_then(|scope| {
            let files = scope.list(&self.data, Links::Follow).ok()?;
            Watch::start(&self.data, &files)
        });

        let started_unix_ms = unix_ms();
        let child = start(&step.release, release, &launch, directory, self.install).await?;
        let mut running = Running {
            index,
            child,
            started: Instant::now(),
            started_unix_ms,
            times: RestartTimes::default(),
        };
        let result = match self.read_when_healthy(&mut running).await? {
            Ok(reading) => self.finish_step(&mut running, reading, needs_stop).await?,
            Err(why) => Err(why),
        };
        if let Some(scope) = scope
            && result.is_ok()
        {
            let files = list_after_stop(&scope, &self.data, watch)?;
            self.outcome.stops.push(files);
        }
        let result = result.map_err(|why| format!("{why:#}"));
        self.outcome.steps.push(result);
        Ok(())
    }

    /// Stops a binary that has been counted, if it `needs_stop`. If the job asks to time this step, also
    /// records how long each part of a real restart would take.
    async fn finish_step(
        &mut self,
        running: &mut Running,
        mut reading: Reading,
        needs_stop: bool,
    ) -> Result<StepResult, DataError> {
        let trial = self.trial;
        self.known_items.add(&reading);
        let timing = trial.timing.as_ref().filter(|it| it.step == running.index);
        if let Some(vault) = timing.and_then(|it| it.vault.as_ref()) {
            // A real restart includes the import of the secrets. The placeholders that time it stay in the
            // copy, where the next binary finds them as it would after a real import.
            running.times.secrets = time_secrets(self.adapter.as_aegis()?, vault).await;
        }

        let previous_stop = self.last_stop;
        let mut stopped = Ok(());
        if needs_stop {
            stopped = self.timed_stop(running, trial.stop_timeout).await;
            if stopped.is_ok() {
                self.adapter.survey_stopped(&self.data, &mut reading);
            }
        } else if timing.is_some() && previous_stop.is_none() {
            // This stop only provides a duration, so it cannot fail the trial.
            let limit = CLIENT_WAIT.min(trial.stop_timeout);
            let _ = self.timed_stop(running, limit).await;
        }
        if timing.is_some() {
            // A real restart begins with the stop of the previous binary. If this is the first step, use
            // this binary's own stop time instead.
            running.times.stop = previous_stop.or(self.last_stop).unwrap_or_default();
            self.outcome.times = Some(running.times);
        }
        Ok(stopped.map(|()| reading))
    }

    /// Stops the binary, and sets `last_stop` even if the stop fails.
    async fn timed_stop(&mut self, running: &mut Running, limit: Millis) -> anyhow::Result<()> {
        let began = Instant::now();
        let stopped = stop(&mut running.child, limit).await;
        self.last_stop = Some(began.elapsed());
        stopped
    }

    /// Waits until the binary is healthy, and reads its data.
    async fn read_when_healthy(&self, running: &mut Running) -> Result<StepResult, DataError> {
        let limit = self.trial.start_timeout;
        let version = match wait_until_healthy(&mut running.child, limit, self.adapter).await {
            Ok(version) => version,
            Err(why) => return Ok(Err(why)),
        };
        let restart_time = self.last_stop.unwrap_or_default() + running.started.elapsed();
        let mut reading = match self.read(running).await {
            Ok(reading) => reading,
            Err(error) => return attribute_failed_read(&mut running.child, error),
        };
        let aegis = self.adapter.as_aegis();
        reading.run = Some(Box::new(TrialRun {
            // Only Aegis is sure to report the running binary's version. Another database's may come from
            // the installed file or from its cluster.
            version: if aegis.is_ok() { version } else { None },
            restart_ms: restart_time.as_millis() as u64,
            refuses_login: aegis.is_ok_and(|it| it.refuses_live_login()),
        }));
        Ok(Ok(reading))
    }

    /// Counts the records of the running binary, and hashes or exports models if the job asks for that.
    /// Stores in `running.times` how long the start, the count and the hashing took.
    async fn read(&self, running: &mut Running) -> Result<Reading, DataError> {
        let data = &self.data;
        let times = &mut running.times;
        times.start = running.started.elapsed();
        let (mut reading, survey) = count(
            self.adapter,
            data,
            &self.known_items,
            running.started_unix_ms,
        )
        .await?;
        times.count = running.started.elapsed() - times.start;
        if running.index < HASHED_STEPS {
            self.hash_models(&mut reading, &survey).await?;
        }
        times.digests = running.started.elapsed() - times.start - times.count;
        if let Some(job) = &self.trial.conversion {
            // The scratch copy is both the binary's data directory and the export's destination.
            let exported = conversion::export(job, self.adapter, data, data).await?;
            reading.contents = exported.contents;
        }
        Ok(reading)
    }

    /// Adds the hashed content of the models in `TrialJob::digests` to `reading`. Only Aegis supports this.
    async fn hash_models(&self, reading: &mut Reading, survey: &Survey) -> Result<(), DataError> {
        let Ok(aegis) = self.adapter.as_aegis() else {
            return Ok(());
        };
        for model in &self.trial.digests {
            if let Some(items) = reading.items(model) {
                let content = aegis
                    .content(model, items, (&self.data, survey), self.began_unix_ms)
                    .await?;
                reading.contents.insert(model.clone(), content);
            }
        }
        Ok(())
    }
}

/// Returns a failed read as the binary's failure if the binary has exited or sent an invalid response, and
/// otherwise as the trial's own.
fn attribute_failed_read(child: &mut Child, error: DataError) -> Result<StepResult, DataError> {
    if let Ok(Some(status)) = child.try_wait() {
        Ok(Err(anyhow!("exited ({status})")))
    } else if matches!(error, DataError::BadResponse { .. }) {
        Ok(Err(anyhow!("reports healthy but serves no data ({error})")))
    } else {
        Err(error)
    }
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
