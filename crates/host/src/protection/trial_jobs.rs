//! Runs trials and conversions, by turning them into jobs for the root helper.
//!
//! A trial starts database binaries one after the other on a scratch copy of the data, and counts the
//! records that each reads. The run of one binary is a *step*. A *conversion* exports one model, such as
//! `sql`, in a form that an older binary reads.

use std::path::PathBuf;

use aegis_updates_host_os::{excerpts, proc, run_blocking, step_span};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Conversion, Trial, TrialOutcome};
use tokio::time::Instant;

use super::session::Session;
use crate::helper::Job;
use crate::helper::file_jobs::Location;
use crate::helper::trial::{Step, TrialJob};

impl Session<'_> {
    /// Runs the trial's binaries in order, and also the `conversion`, if one is given.
    ///
    /// If a binary is no longer on this host, the trial runs the binaries before it, and then ends with a
    /// failed step. If the missing binary is the target, this returns an error instead, because the trial
    /// exists to test the target.
    pub(super) async fn run_trial(
        &self,
        task: &DataTask,
        trial: &Trial,
        conversion: Option<Conversion>,
    ) -> Result<TrialOutcome, DataError> {
        let mut steps = Vec::new();
        let mut missing_binary = None;
        for &binary in &trial.binaries {
            let launch = self.trial_launch(task, &trial.files, binary).await?;
            match self.find_release(binary).await {
                Ok(release) => steps.push(Step { release, launch }),
                Err(why) if binary == task.target => return Err(why),
                Err(why) => {
                    missing_binary = Some(format!("cannot be started: {why}"));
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
        // An outcome ends with its first failed step, so add the missing binary only if no step has failed.
        if let Some(why) = missing_binary
            && outcome.steps.iter().all(Result::is_ok)
        {
            outcome.steps.push(Err(why));
        }
        Ok(outcome)
    }

    /// Converts the data of the running database.
    pub(super) async fn convert_live_data(
        &mut self,
        conversion: &Conversion,
    ) -> Result<Reading, DataError> {
        let job = Job::Convert {
            location: self.known_location()?,
            conversion: conversion.clone(),
            is_background: self.is_rehearsal,
        };
        let began = Instant::now();
        let exported = step_span("convert", self.site.helper.run(job)).await;
        self.observations.conversion = began.elapsed();
        exported
    }

    /// Converts the data that `trial` reads.
    pub(super) async fn convert_in_trial(
        &self,
        task: &DataTask,
        trial: &Trial,
        conversion: &Conversion,
    ) -> Result<Reading, DataError> {
        let mut outcome = self
            .run_trial(task, trial, Some(conversion.clone()))
            .await?;
        // A model is *torn* if the live database wrote its files while they were being copied for the trial.
        // The scratch copy may then be inconsistent.
        if let Some(model) = outcome.torn.take(&conversion.model) {
            return Err(DataError::Torn { model });
        }
        outcome.reading().cloned().map_err(DataError::unavailable)
    }

    /// Has the helper run the job, and returns the outcome without the binaries' output.
    ///
    /// The output of a failed binary may contain private data, and the step's error is reported to the
    /// cluster. `excerpts::refer` therefore keeps the output on this host, and the error only names where
    /// to find it.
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

    /// Builds the helper's job, and leaves `conversion` and `timing` for the caller to set. Inside the
    /// sandbox, the binaries get the live database's address and run under the same restrictions as the
    /// live database (`confinement`).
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
            is_background: self.is_rehearsal || self.is_background || self.is_backup,
            known_items: self.known_items(),
            confinement: self.state.confinement.clone(),
            address: super::peers::resolve_one(&self.site.address).await?,
            // The live database's memory use is the estimate of how much memory the trial needs.
            memory_bytes: self
                .state
                .running()
                .and_then(|it| proc::resident_bytes(it.pid)),
            start_timeout: task.start_timeout,
            stop_timeout: task.stop_timeout,
        })
    }

    /// Returns the path of the binary with this digest. Looks first among the binaries that the host has
    /// stored, which are named after their digests, and then at the installed binary.
    pub(super) async fn find_release(&self, binary: Digest) -> Result<PathBuf, DataError> {
        let install = self.site.install.clone();
        let digests = self.site.digests.clone();
        let directories = match install.releases_dir() {
            Some(releases) => vec![releases.to_owned()],
            None => self.site.binaries.clone(),
        };
        let found = run_blocking(move || {
            let mut candidates = directories.iter().map(|it| it.join(binary.to_string()));
            if let Some(stored) = candidates.find(|path| path.exists()) {
                return Some(stored);
            }
            let is_installed = digests.hash_path(install.program()).ok() == Some(binary);
            is_installed.then(|| install.swap_path().to_owned())
        });
        let why = format!("binary {} is not on this host", binary.short());
        found.await.ok_or_else(|| DataError::unavailable(why))
    }
}
