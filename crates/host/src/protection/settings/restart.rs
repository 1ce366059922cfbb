//! Applies an edit of the database's settings at a restart, or undoes it in a rollback.
//!
//! An *edit* is an operator's change to the database's arguments or environment variables. Before the
//! restart, the `staging` module has recorded it as `Staged`. systemd and the built-in supervisor read
//! their settings themselves. PM2 does not reread its configuration, the *ecosystem file*, so the daemon
//! passes the edit to PM2 and saves it in PM2's process list for the next boot.
//!
//! `EditPhase`, in the `node` crate, tracks whether the edit is staged, applied, being undone
//! (`Restoring`) or permanent (`Kept`). A rollback undoes the edit only if one fence has stood since the
//! edit was applied. Otherwise, reverting a setting such as the data directory would hide what clients have
//! written.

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
    /// Chooses the settings with which `binary` starts, and saves them. Runs before each stop and each
    /// start of the database.
    ///
    /// `work` is this host's progress on its part of a plan, if any, and `moment` tells whether a stop or
    /// a start follows. If the settings cannot be saved, this returns an error only during an update that
    /// has not reported its result yet. In any other case, such as a rollback, it only logs a warning.
    pub(crate) async fn select(
        &self,
        work: Option<&Work>,
        binary: Digest,
        moment: Moment,
    ) -> Result<(), Failure> {
        // Forget the edit that was chosen for an earlier start.
        self.site.process.set_edit(Edit::default());
        let Err(why) = self.try_select(work, binary, moment).await else {
            return Ok(());
        };
        let is_update_in_progress = work.is_some_and(|it| {
            !it.is_answered() && Direction::of(work, it.intent.plan, binary) == Direction::Forward
        });
        if is_update_in_progress {
            return Err(Refusal::NotSaved(why).into());
        }
        // A full disk must not keep a rollback from starting the database.
        tracing::warn!(%why, "cannot save the previous settings; run `pm2 save` once the database is up");
        Ok(())
    }

    /// Does the work of `select`: advances the staged edit's phase and, under PM2, passes the edit or its
    /// reverse to PM2.
    ///
    /// | Direction | Applies to | Due |
    /// |---|---|---|
    /// | `Forward` (apply) | The target binary of the plan that staged the edit | Before the start, or before the stop if the process manager may restart the database automatically |
    /// | `Back` (undo) | Any other start | Once no process runs |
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
        let fence = self.site.control().fence();
        staged.phase = staged.phase.at_restart(direction, fence);
        if direction == Direction::Forward {
            staged.was_tried = true;
        }

        let Source::Ecosystem {
            app,
            earlier,
            current,
            ..
        } = staged.next.source.clone()
        else {
            // Only PM2 has to be told about the settings.
            return state.persist().await;
        };
        // The daemon finds an edit by comparing the ecosystem file with a stored `baseline`, which must
        // therefore match the settings in effect. For example, an operator changes `LOG=info` (`earlier`) to
        // `LOG=debug` (`current`). A rollback makes `info` the baseline again, so that the next plan finds the
        // same edit.
        let (edit, baseline) = if direction == Direction::Forward {
            (staged.next.edit.clone(), current)
        } else if staged.phase == EditPhase::Restoring {
            (staged.undo.clone(), earlier)
        } else {
            // The edit was never applied, or this rollback has to keep it.
            return state.persist().await;
        };
        // Set the edit in memory before anything is written, so that a rollback gets its settings even on
        // a full disk.
        self.site.process.set_edit(edit.clone());
        state.persist().await?;
        if !edit.is_empty() {
            let job = Job::ChangeService(ServiceChange::SaveEdit(app, edit));
            self.site.helper.run::<()>(job).await?;
        }
        set_baseline(&self.site.helper, &baseline).await
    }

    /// Advances the edit's phase after the restarted database was seen healthy. For example, an edit
    /// becomes permanent once clients can reach the database.
    ///
    /// The caller calls this repeatedly, so a locked or unwritable state file only postpones the change.
    pub(crate) async fn settle(&self) {
        let healthy_phase = |staged: &Staged| {
            let fence = self.site.control().fence();
            staged.phase.when_healthy(fence.as_ref())
        };
        let would_change = |staged: &Staged| {
            let is_at_rest = matches!(staged.phase, EditPhase::Staged | EditPhase::Kept);
            !is_at_rest && healthy_phase(staged) != staged.phase
        };
        // Most calls change nothing. Find that out from the in-memory copy of the state, without the
        // lock.
        let published = self.state_file.published();
        if !published.is_some_and(|it| it.settings.as_ref().is_some_and(would_change)) {
            return;
        }
        if let Ok(Some(mut state)) = self.state_file.try_lock().await
            && let Some(staged) = &mut state.settings
        {
            staged.phase = healthy_phase(staged);
            let _ = state.persist().await;
        }
    }

    /// Describes the edit with which `work` starts the database. If that start fails, the edit may be the
    /// cause, so the cluster does not quarantine (block) the release. Returns `None` if the plan has no
    /// edit, or if `work` is a rollback that undoes the edit.
    pub(crate) fn changed_settings(&self, work: &Work) -> Option<String> {
        let state = self.state_file.published()?;
        let staged = state
            .settings
            .as_ref()
            .filter(|it| it.plan == work.intent.plan)?;
        let is_undone = match staged.next.source {
            // An edit of a systemd unit stays in effect in a rollback, because the daemon never reverts a
            // unit.
            Source::Unit(_) => false,
            Source::Ecosystem { .. } => work.is_rollback() && staged.phase != EditPhase::Kept,
            Source::Unknown | Source::Configuration => work.is_rollback(),
        };
        if is_undone {
            None
        } else {
            staged.next.suspicion()
        }
    }

    /// Removes the values of the newest edit, which may be secrets, from the database's output.
    pub(crate) fn redact(&self, text: &str) -> String {
        let state = self.state_file.published();
        let staged = state.as_ref().and_then(|it| it.settings.as_ref());
        staged.map_or_else(|| text.to_owned(), |it| it.next.edit.redact(text))
    }
}
