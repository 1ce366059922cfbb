//! Defines `Staged`, the stored record of the settings with which the newest plan starts the database.
//!
//! An *edit* is a change that an operator has made to the database's arguments or variables, and
//! that the running process does not have yet. A plan *stages* the edit before the restart: the host stores
//! the edit and its reverse, so that a rollback also works after a restart of the daemon.
//!
//! Under PM2, the settings are in an *ecosystem file*, the script that declares PM2's applications. The
//! host finds an edit by comparing that file with a stored earlier version, the *baseline*.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::settings::Edit;
use aegis_updates_node::edit_phase::EditPhase;
use serde::{Deserialize, Serialize};

use super::next::{NextStart, Source};

/// One plan's edit, its progress, and how to undo it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Staged {
    pub(super) plan: PlanId,
    /// The plan has `--allow-drift`, which permits an edit that was made outside aegis-updates. The host
    /// receives that option only at staging, so it is stored here for the later steps.
    pub(super) allows_drift: bool,
    /// The plan has restarted the database, so a further attempt is a retry.
    pub(super) was_tried: bool,
    /// The edit, its description for the operator, and the settings before the edit.
    pub(super) next: NextStart,
    /// Whether the edit is still to be applied, is applied, or is being undone.
    pub(super) phase: EditPhase,
    /// The reverse edit, which restores the settings with which the database last served.
    pub(super) undo: Edit,
}

impl Staged {
    /// Stages the edit in `next`. `replaced` is the previous record, possibly of an earlier plan.
    ///
    /// An edit leaves the `Applied` phase when the database serves clients or is rolled back. If `replaced`
    /// is still in that phase, neither has happened, so the new record must be able to undo that edit too.
    pub(super) fn new(
        plan: PlanId,
        allows_drift: bool,
        next: NextStart,
        replaced: Option<&Self>,
    ) -> Self {
        let edited = next.before.with(&next.edit);
        let undo = Edit::between(&edited, &next.before);
        let mut staged = Self {
            plan,
            allows_drift,
            was_tried: false,
            next,
            phase: EditPhase::Staged,
            undo,
        };
        if let Some(attempt) = replaced
            && matches!(attempt.phase, EditPhase::Applied { .. })
        {
            staged.inherit_undo(attempt);
        }
        staged
    }

    /// Makes a rollback undo both this edit and that of the failed earlier `attempt`. The rollback would
    /// otherwise return to that attempt's settings, which may be what made the attempt fail.
    fn inherit_undo(&mut self, attempt: &Self) {
        self.phase = attempt.phase.clone();
        self.undo = self.undo.clone().followed_by(attempt.undo.clone());
        // Under PM2, a rollback also restores the baseline. Use the one from before the failed attempt.
        if let Source::Ecosystem {
            earlier: baseline, ..
        } = &mut self.next.source
            && let Source::Ecosystem {
                earlier: baseline_before_attempt,
                ..
            } = &attempt.next.source
        {
            baseline.clone_from(baseline_before_attempt);
            // The failed attempt has already given PM2 its edit, so a retry may find no difference to
            // describe. Keep the earlier description, so that messages still name the changed settings.
            if self.next.description.is_none() {
                self.next.description = attempt.next.description.clone();
            }
        }
    }

    /// Whether a restart has an edit to apply, or a new baseline of the ecosystem file to record.
    pub(super) fn has_change(&self) -> bool {
        let has_file_changed = matches!(
            &self.next.source,
            Source::Ecosystem { earlier, current, .. } if earlier != current
        );
        self.next.description.is_some() || has_file_changed
    }

    pub(super) const fn is_ecosystem(&self) -> bool {
        matches!(self.next.source, Source::Ecosystem { .. })
    }
}
