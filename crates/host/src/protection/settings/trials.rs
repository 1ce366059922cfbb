//! Chooses the settings of each binary in a trial, and runs the extra trials that changed settings need.
//!
//! An *edit* is an operator's change to the database's arguments or variables that the running process
//! does not have yet. `state.settings` holds the settings that the plan has *staged* for the next start,
//! including any edit. A trial predicts the real restart only if each binary gets the settings (`Launch`)
//! that it would really get.

use aegis_updates_host_database::aegis::with_data_dir;
use aegis_updates_host_os::Launch;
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
    /// Returns the settings of `binary` in a trial on `files`. The target normally gets the settings of its
    /// next start, and any other binary gets those that it last ran with. Fails if the host has never seen
    /// the database's settings, or if the chosen ones name another data directory.
    pub(in crate::protection) async fn trial_launch(
        &self,
        task: &DataTask,
        files: &Files,
        binary: Digest,
    ) -> Result<Launch, DataError> {
        // `configured` is `Some` only if the built-in supervisor runs the database, and not systemd or PM2.
        let configured = self.site.read_configured_launch().await;
        let Some(latest) = self.state.last_launch().or(configured.as_ref()) else {
            let why = "this host has never seen how the database is started";
            return Err(DataError::unavailable(why));
        };
        // `latest` holds the settings of the database's last start, with any binary. `own` holds those that
        // `binary` last ran with, or `latest` if they are unknown or name another data directory.
        let recorded = self.state.launch_of(binary);
        let own = recorded
            .filter(|it| self.uses_current_data_dir(it))
            .unwrap_or(latest);

        // The built-in supervisor gives the old binary its own settings back.
        let is_supervised_rollback = task.is_rollback && configured.is_some();
        // After the restart, a trial counts the copy from before it. If the restart changed only the
        // settings, the target also wrote that copy, and must read it without the edit.
        let counts_earlier_copy = !task.is_rollback && self.is_comparison && *files != Files::Live;
        let launch = if binary != task.target || is_supervised_rollback || counts_earlier_copy {
            own.clone()
        } else if task.is_rollback {
            self.rollback_launch(task, own, latest).await
        } else if let Some(staged) = &self.state.settings {
            staged.next.launch.clone()
        } else {
            latest.clone()
        };
        if !self.uses_current_data_dir(&launch) {
            return Err(DataError::failed(
                "the settings of the next start name another --data-dir; revert that edit",
            ));
        }
        Ok(launch)
    }

    /// Whether `launch` uses the current data directory. The sandbox replaces only that one with the
    /// scratch copy, so a trial with any other directory could write to real files.
    fn uses_current_data_dir(&self, launch: &Launch) -> bool {
        match (self.site.location_of(Some(launch)), self.state.location()) {
            (Some(named), Some(current)) => is_same_directory(&named.path, &current.path),
            _ => false,
        }
    }

    /// Returns the settings with which systemd or PM2 will start the target of a rollback. `own` holds the
    /// settings that this binary last ran with, and `latest` those of the database's last start.
    async fn rollback_launch(&self, task: &DataTask, own: &Launch, latest: &Launch) -> Launch {
        if self.rollback_undoes_edit() {
            return own.clone();
        }
        // Otherwise the process manager starts the binary with the settings that it has now (`declared`).
        // For a database other than Aegis, the host cannot tell which directories those settings name, or
        // whether the sandbox isolates them. Its trial therefore uses `latest`.
        let declared = match self.site.process.declared(latest).await {
            Ok(declared) if self.site.adapter.as_aegis().is_ok() => declared.into_launch(latest),
            _ => None,
        };
        // If `declared` names another data directory, `trial_launch` fails and asks the operator to revert
        // the edit. An automatic rollback cannot wait for an operator, so its trial uses `latest` instead.
        let is_automatic = task.policy.recovery;
        match declared {
            Some(declared) if !is_automatic || self.uses_current_data_dir(&declared) => declared,
            _ => latest.clone(),
        }
    }

    /// Whether a rollback would undo the staged edit. It does only if the edit was made in PM2's ecosystem
    /// file, and one fence has stood since the edit was applied.
    fn rollback_undoes_edit(&self) -> bool {
        match &self.state.settings {
            Some(staged) if staged.is_ecosystem() => {
                let fence = self.site.control().fence();
                staged.phase.at_restart(Direction::Back, fence) == EditPhase::Restoring
            }
            _ => false,
        }
    }

    /// Returns the staged settings of the next start, if they include an edit. Returns `None` for a
    /// rollback, which applies no edit.
    fn edited_start(&self, task: &DataTask) -> Option<&NextStart> {
        let next = &self.state.settings.as_ref()?.next;
        (!task.is_rollback && !next.edit.is_empty()).then_some(next)
    }

    /// Removes the edited settings' values, which may be secrets, from a binary's output.
    pub(in crate::protection) fn redact(&self, output: String) -> String {
        match &self.state.settings {
            Some(staged) => staged.next.edit.redact(&output),
            None => output,
        }
    }

    /// Converts an objection (the reason why the data checks refuse a restart) into the plan's failure.
    /// If an edit is staged, and a binary in a trial did not start or read too few records, the message
    /// names the edit as a possible cause.
    pub(in crate::protection) fn explain(&self, task: &DataTask, objection: Objection) -> Failure {
        let is_from_trial = match &objection {
            // `Blind` means that the trial could not read some kind of data, although the live database has
            // records of that kind.
            Objection::DoesNotStart { .. } | Objection::Failed(DataError::Blind { .. }) => true,
            // A trial predicts that the restart or the new release would lose records. The other actions
            // are rollbacks, stops, and restarts without a data directory.
            Objection::WouldLose { action, .. } => {
                matches!(action, Action::Restart | Action::BadRelease)
            }
            _ => false,
        };
        let mut failure = Failure::from(objection);
        let suspicion = self.edited_start(task).and_then(NextStart::suspicion);
        if is_from_trial && let Some(suspicion) = suspicion {
            failure.detail = format!("{}; {suspicion}", failure.detail);
        }
        failure
    }

    /// If an edit is staged, tests whether the binaries start with it. Does nothing with
    /// `--skip-rehearsal`, or for a database other than Aegis. There are up to two trials:
    ///
    /// 1. The target. The rehearsal normally starts it, but not for a database without a data directory, so
    ///    this function does. If the target does not start, the result is an `Objection`.
    /// 2. The old binary, because a later rollback would start it with the edit too. If it fails, the
    ///    result is `Ok` with a warning for the operator.
    pub(in crate::protection) async fn try_settings(
        &self,
        task: &DataTask,
    ) -> Result<Option<String>, Objection> {
        if task.policy.skip_rehearsal || self.site.adapter.as_aegis().is_err() {
            return Ok(None);
        }
        let Some(next) = self.edited_start(task) else {
            return Ok(None);
        };
        if self.layout().storage == Storage::Memory {
            let failure = self.start_failure(task, task.target, &next.launch).await;
            if let Some(detail) = failure.map_err(Objection::NotRehearsed)? {
                return Err(Objection::DoesNotStart { detail });
            }
        }
        // The old binary is the one that wrote the data.
        let Some(old) = self.state.records.writer() else {
            return Ok(None);
        };
        // The second trial is needless if the binary stays the same. It is also needless under the built-in
        // supervisor (`Source::Configuration`), which rolls back the settings together with the binary.
        if old == task.target || next.source == Source::Configuration {
            return Ok(None);
        }
        let advice = next.source.rollback_advice();
        let note = match self.start_failure(task, old, &next.launch).await {
            Ok(failure) => failure.map(|detail| Note::OldBinaryFails { detail, advice }),
            Err(why) => Some(Note::OldBinaryNotTried(why)),
        };
        Ok(note.map(|it| it.to_string()))
    }

    /// Starts a binary in the sandbox. Returns how it failed, or `None` if it started. An error
    /// means that the trial could not run.
    async fn start_failure(
        &self,
        task: &DataTask,
        binary: Digest,
        launch: &Launch,
    ) -> Result<Option<String>, DataError> {
        let release = self.find_release(binary).await?;
        let (location, launch) = match self.state.location() {
            Some(location) if self.uses_current_data_dir(launch) => (location, launch.clone()),
            // There is no data to copy, or `launch` names another directory, so an empty one is used.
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
