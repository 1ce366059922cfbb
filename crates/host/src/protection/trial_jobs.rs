//! Turns a trial into a job for the root helper, which runs the binaries on a scratch copy.

use std::path::PathBuf;

use aegis_updates_host_os::{excerpts, proc, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Conversion, Trial, TrialOutcome};

use super::session::Session;
use crate::helper::Job;
use crate::helper::file_jobs::Location;
use crate::helper::trial::{Step, TrialJob};

impl Session<'_> {
    /// Runs the trial's binaries up to the first that this host lacks. That one counts as a failed
    /// step, unless it is the target, without which the trial shows nothing.
    pub(super) async fn run_trial(
        &self,
        task: &DataTask,
        trial: &Trial,
        conversion: Option<Conversion>,
    ) -> Result<TrialOutcome, DataError> {
        let (mut steps, mut absent) = (Vec::new(), None);
        for &binary in &trial.binaries {
            let launch = self.trial_launch(task, &trial.files, binary).await?;
            match self.find_release(binary).await {
                Ok(release) => steps.push(Step { release, launch }),
                Err(why) if binary == task.target => return Err(why),
                Err(why) => {
                    absent = Some(Err(format!("cannot be started: {why}")));
                    break;
                }
            }
        }
        let mut outcome = TrialOutcome::default();
        if !steps.is_empty() {
            let location = self.known_location()?;
            let job = self.trial_job(task, trial, location, steps).await?;
            let timing = self.timing_for(task, trial).await;
            let job = TrialJob {
                conversion,
                timing,
                ..job
            };
            outcome = self.run_job(job, trial).await?;
        }
        if outcome.steps.iter().all(Result::is_ok) {
            outcome.steps.extend(absent);
        }
        Ok(outcome)
    }

    /// Has the helper run the job, and moves the output of a failed binary to the host's excerpts.
    pub(super) async fn run_job(
        &self,
        job: TrialJob,
        trial: &Trial,
    ) -> Result<TrialOutcome, DataError> {
        let mut outcome: TrialOutcome = self.site.helper.run(Job::Trial(Box::new(job))).await?;
        let log = self.redact(std::mem::take(&mut outcome.log).join("\n"));
        for (step, binary) in outcome.steps.iter_mut().zip(&trial.binaries) {
            if let Err(why) = step {
                let source = format!("the trial of binary {}", binary.short());
                *why = excerpts::refer(why.as_str(), &source, &log);
            }
        }
        Ok(outcome)
    }

    pub(super) async fn trial_job(
        &self,
        task: &DataTask,
        trial: &Trial,
        location: Location,
        steps: Vec<Step>,
    ) -> Result<TrialJob, DataError> {
        Ok(TrialJob {
            location,
            files: trial.files.clone(),
            steps,
            digests: trial.digests.clone(),
            stops_last: trial.stops_last,
            conversion: None,
            timing: None,
            is_background: self.is_rehearsal || self.is_background,
            known_items: self.known_items(),
            confinement: self.state.confinement.clone(),
            address: super::peers::resolve_one(&self.site.address).await?,
            memory_bytes: self
                .state
                .running()
                .and_then(|it| proc::resident_bytes(it.pid)),
            start_timeout: task.start_timeout,
            stop_timeout: task.stop_timeout,
        })
    }

    /// Returns the path of a stored or installed binary.
    pub(super) async fn find_release(&self, binary: Digest) -> Result<PathBuf, DataError> {
        let install = self.site.install.clone();
        let digests = self.site.digests.clone();
        let directories = match install.releases_dir() {
            Some(releases) => vec![releases.to_owned()],
            None => self.site.binaries.clone(),
        };
        let found = run_blocking(move || {
            let mut stored = directories.iter().map(|it| it.join(binary.to_string()));
            stored.find(|path| path.exists()).or_else(|| {
                let is_installed = digests.hash_path(install.program()).ok() == Some(binary);
                is_installed.then(|| install.swap_path().to_owned())
            })
        });
        let why = format!("binary {} is not on this host", binary.short());
        found.await.ok_or_else(|| DataError::unavailable(why))
    }
}
