//! Gives PM2 an edit, or takes it back, around a restart. `EditPhase` makes the decisions.

use aegis_updates_host_managers::ServiceChange;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::settings::Edit;
use aegis_updates_node::edit_phase::{Direction, EditPhase, Moment};
use aegis_updates_node::host_machine::{Failure, Work};

use super::ecosystem::set_baseline;
use super::messages::Refusal;
use super::{Source, Staged, StartSettings};
use crate::helper::Job;

impl StartSettings {
    /// Chooses the settings with which `binary` starts. Runs before each stop and each start.
    pub(crate) async fn select(
        &self,
        work: Option<&Work>,
        binary: Digest,
        moment: Moment,
    ) -> Result<(), Failure> {
        self.site.process.set_edit(Edit::default());
        let Err(why) = self.try_select(work, binary, moment).await else {
            return Ok(());
        };
        if work.is_some_and(|it| {
            !it.is_answered() && Direction::of(work, it.intent.plan, binary) == Direction::Forward
        }) {
            return Err(Refusal::NotSaved(why).into());
        }
        // A full disk must not keep a rollback from starting the database.
        tracing::warn!(%why, "cannot save the previous settings; run `pm2 save` once the database is up");
        Ok(())
    }

    async fn try_select(
        &self,
        work: Option<&Work>,
        binary: Digest,
        moment: Moment,
    ) -> Result<(), DataError> {
        let mut state = self.state_file.lock().await?;
        let Some(staged) = state.settings.as_mut().filter(|it| it.has_change()) else {
            return Ok(());
        };
        let direction = Direction::of(work, staged.plan, binary);
        if !direction.is_due(moment) {
            return Ok(());
        }
        staged.phase = staged
            .phase
            .at_restart(direction, self.site.control().fence());
        staged.was_tried |= direction == Direction::Forward;
        let (next, undo) = (staged.next.clone(), staged.undo.clone());
        let (app, edit, baseline) = match (next.source, &staged.phase) {
            (Source::Ecosystem { app, current, .. }, _) if direction == Direction::Forward => {
                (app, next.edit, current)
            }
            (Source::Ecosystem { app, earlier, .. }, EditPhase::Restoring) => (app, undo, earlier),
            _ => return state.persist().await,
        };
        self.site.process.set_edit(edit.clone());
        state.persist().await?;
        if !edit.is_empty() {
            let job = Job::ChangeService(ServiceChange::SaveEdit(app, edit));
            self.site.helper.run::<()>(job).await?;
        }
        set_baseline(&self.site.helper, &baseline).await
    }

    /// Records that the database is healthy outside a restart. The next call repeats a failure.
    pub(crate) async fn settle(&self) {
        let settled = |it: &Staged| it.phase.when_healthy(self.site.control().fence().as_ref());
        let is_due = |it: &Staged| {
            !matches!(it.phase, EditPhase::Staged | EditPhase::Kept) && settled(it) != it.phase
        };
        let published = self.state_file.published();
        if !published.is_some_and(|it| it.settings.as_ref().is_some_and(is_due)) {
            return;
        }
        if let Ok(Some(mut state)) = self.state_file.try_lock().await
            && let Some(staged) = &mut state.settings
        {
            staged.phase = settled(staged);
            let _ = state.persist().await;
        }
    }

    /// Returns `ManagerStatus::changed_settings`.
    pub(crate) fn changed_settings(&self, work: &Work) -> Option<String> {
        let state = self.state_file.published()?;
        let staged = state
            .settings
            .as_ref()
            .filter(|it| it.plan == work.intent.plan)?;
        let is_undone = match staged.next.source {
            Source::Unit(_) => false,
            Source::Ecosystem { .. } => work.is_rollback() && staged.phase != EditPhase::Kept,
            Source::Unknown | Source::Configuration => work.is_rollback(),
        };
        staged.next.suspicion().filter(|_| !is_undone)
    }

    /// Removes the values of the newest edit from the database's output.
    pub(crate) fn redact(&self, text: &str) -> String {
        let state = self.state_file.published();
        let staged = state.as_ref().and_then(|it| it.settings.as_ref());
        staged.map_or_else(|| text.to_owned(), |it| it.next.edit.redact(text))
    }
}
