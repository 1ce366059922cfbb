//! Chooses the settings of each binary in a trial, and runs the trials that only an edit needs.

use aegis_updates_host_database::aegis::with_data_dir;
use aegis_updates_host_os::{Launch, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::layout::Storage;
use aegis_updates_model::data::reasons::{Action, Objection};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::trial::{Files, Trial};
use aegis_updates_node::data::host::DataHost as _;
use aegis_updates_node::edit_phase::{Direction, EditPhase};
use aegis_updates_node::host_machine::Failure;

use super::messages::Note;
use super::next::is_same_directory;
use super::{NextStart, Source};
use crate::helper::file_jobs::Location;
use crate::helper::sandbox::EMPTY_DATA_DIR;
use crate::helper::trial::Step;
use crate::protection::session::Session;

impl Session<'_> {
    /// Returns the settings of `binary` in a trial: those of its next start for the task's target,
    /// and those that it ran with for any other.
    pub(in crate::protection) async fn trial_launch(
        &self,
        task: &DataTask,
        files: &Files,
        binary: Digest,
    ) -> Result<Launch, DataError> {
        let read = self.site.configured_launch.clone();
        let configured = run_blocking(move || read()).await;
        let last = self.state.last_launch().or(configured.as_ref());
        let last = last.ok_or_else(|| {
            DataError::unavailable("this host has never seen how the database is started")
        })?;
        let recorded = self.state.launch_of(binary);
        let own = recorded.filter(|it| self.is_isolated(it)).unwrap_or(last);
        // After a restart on the same binary, the copy shows what the previous settings read.
        let is_control = self.is_comparison && *files != Files::Live;
        let launch = match &self.state.settings {
            _ if binary != task.target => own.clone(),
            _ if task.is_rollback && configured.is_some() => own.clone(),
            _ if task.is_rollback => self.rollback_launch(task, own, last).await,
            _ if is_control => own.clone(),
            Some(staged) => staged.next.launch.clone(),
            None => last.clone(),
        };
        if !self.is_isolated(&launch) {
            return Err(DataError::failed(
                "the settings of the next start name another --data-dir; revert that edit",
            ));
        }
        Ok(launch)
    }

    /// The sandbox covers only the current data directory, so a trial must not name another.
    fn is_isolated(&self, launch: &Launch) -> bool {
        let both = self
            .site
            .location_of(Some(launch))
            .zip(self.state.location());
        both.is_some_and(|(named, current)| is_same_directory(&named.path, &current.path))
    }

    /// Returns the settings with which an external manager starts the target of a rollback.
    async fn rollback_launch(&self, task: &DataTask, own: &Launch, last: &Launch) -> Launch {
        let staged = self.state.settings.as_ref().filter(|it| it.is_ecosystem());
        let phase = staged.map(|it| {
            it.phase
                .at_restart(Direction::Back, self.site.control().fence())
        });
        if phase == Some(EditPhase::Restoring) {
            return own.clone();
        }
        let declared = match self.site.process.declared(last).await {
            _ if self.site.adapter.as_aegis().is_err() => None,
            Ok(declared) => declared.into_launch(last),
            Err(_) => None,
        };
        // An automatic rollback has no operator to correct the unit first.
        declared
            .filter(|it| !task.policy.recovery || self.is_isolated(it))
            .unwrap_or_else(|| last.clone())
    }

    fn changed_start(&self, task: &DataTask) -> Option<&NextStart> {
        let next = &self.state.settings.as_ref()?.next;
        Some(next).filter(|it| !task.is_rollback && !it.edit.is_empty())
    }

    /// Removes the values of the staged edit from a binary's output.
    pub(in crate::protection) fn redact(&self, output: String) -> String {
        match &self.state.settings {
            Some(staged) => staged.next.edit.redact(&output),
            None => output,
        }
    }

    /// Adds the edit to a refusal that it may have caused.
    pub(in crate::protection) fn explain(&self, task: &DataTask, objection: Objection) -> Failure {
        let is_from_trial = match &objection {
            Objection::DoesNotStart { .. } | Objection::Failed(DataError::Blind { .. }) => true,
            Objection::WouldLose { action, .. } => {
                matches!(action, Action::Restart | Action::BadRelease)
            }
            _ => false,
        };
        let mut failure = Failure::from(objection);
        let suspicion = self.changed_start(task).and_then(NextStart::suspicion);
        if is_from_trial && let Some(suspicion) = suspicion {
            failure.detail = format!("{}; {suspicion}", failure.detail);
        }
        failure
    }

    /// Tries what the rehearsal of the data has not: a database without files, and the old binary with
    /// the new settings. Returns a note for the operator.
    pub(in crate::protection) async fn try_settings(
        &self,
        task: &DataTask,
    ) -> Result<Option<String>, Objection> {
        let can_try = !task.policy.skip_rehearsal && self.site.adapter.as_aegis().is_ok();
        let Some(next) = self.changed_start(task).filter(|_| can_try) else {
            return Ok(None);
        };
        if self.layout().storage == Storage::Memory {
            let failure = self.start_failure(task, task.target, &next.launch).await;
            if let Some(detail) = failure.map_err(Objection::NotRehearsed)? {
                return Err(Objection::DoesNotStart { detail });
            }
        }
        // The built-in supervisor gives the old binary its own settings back.
        let old = match self.state.records.writer() {
            Some(old) if old != task.target && next.source != Source::Configuration => old,
            _ => return Ok(None),
        };
        let advice = next.source.rollback_advice();
        let note = match self.start_failure(task, old, &next.launch).await {
            Ok(failure) => failure.map(|detail| Note::OldBinaryFails { detail, advice }),
            Err(why) => Some(Note::OldBinaryNotTried(why)),
        };
        Ok(note.map(|it| it.to_string()))
    }

    /// Starts a binary in the sandbox, and returns how it failed, if it did.
    async fn start_failure(
        &self,
        task: &DataTask,
        binary: Digest,
        launch: &Launch,
    ) -> Result<Option<String>, DataError> {
        let release = self.find_release(binary).await?;
        let (location, launch) = match self.state.location() {
            Some(location) if self.is_isolated(launch) => (location, launch.clone()),
            _ => (
                Location::bare(EMPTY_DATA_DIR.into(), launch),
                with_data_dir(launch, EMPTY_DATA_DIR),
            ),
        };
        let trial = Trial::new(&Files::Live, &[binary]);
        let steps = vec![Step { release, launch }];
        let job = self.trial_job(task, &trial, location, steps).await?;
        let outcome = self.run_job(job, &trial).await?;
        Ok(outcome.reading().err().map(str::to_owned))
    }
}
