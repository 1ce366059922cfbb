//! Builds the `DataStatus` that `aegis-updates status` shows, and tracks the refused rollback in it.
//!
//! If the data checks refuse a rollback, usually because it would lose data, the operator needs to know
//! which options would allow it. The refusal is therefore stored until another task makes it obsolete.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::data::{Amount, DataStatus, DataTask, Loss, Objection, models_of};

use super::Records;

impl Records {
    /// Returns what the `status` command shows about the data. After a refused rollback, that includes
    /// what the rollback would lose, and the command-line options that would allow it.
    pub fn status(&self) -> DataStatus {
        let mut status = DataStatus {
            restorable: self.restorable.clone(),
            unreadable: self.unreadable(),
            pending_losses: self.outbox.deferred_losses(),
            table_gaps: self.table_gaps.clone(),
            ..DataStatus::default()
        };
        if let Some(restart) = &self.restart {
            status.missing = models_of(restart.missing());
        }
        match &self.refused_rollback {
            Some(Objection::WouldLose {
                consent,
                login,
                losses,
                ..
            }) => {
                let emptied = losses.iter().filter(|loss| self.empties_model(loss));
                status.rollback_empties = emptied.map(|loss| loss.model.clone()).collect();
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(login.is_some());
            }
            Some(Objection::WouldMissWrites { consent, .. }) => {
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(false);
            }
            Some(Objection::NotRehearsed(why)) => {
                status.rollback_needs_skip_rehearsal = !why.may_pass()
            }
            Some(_) | None => {}
        }
        status
    }

    /// Whether nothing of the model is left after this loss.
    fn empties_model(&self, loss: &Loss) -> bool {
        match loss.amount {
            Amount::Records { missing, total, .. } => missing > 0 && missing == total,
            // `Uncounted` means that the database does not respond, so its secrets (the `vault` model)
            // cannot be exported now. All of them are lost unless an earlier export has some.
            Amount::Uncounted => loss.model == "vault" && self.carry.export().secrets == 0,
            _ => false,
        }
    }

    /// Records why a rollback was refused, for `status`. If the refused task is no rollback, this
    /// clears the stored refusal.
    pub(crate) fn record_refusal(&mut self, task: &DataTask, objection: &Objection) {
        self.refused_rollback = task.is_rollback.then(|| objection.clone());
    }

    /// Forgets the refusal of a rollback when a task begins or ends its restart.
    ///
    /// The exception is the *fallback*, in which the host restarts the `current` binary because the
    /// rollback was refused. The operator still has to decide on that rollback, so `status` must keep
    /// showing the options that it needs.
    pub(super) fn clear_refusal(&mut self, task: &DataTask, current: Digest) {
        // A plan's tasks have a generation number. The default value marks a task that the host made
        // itself.
        let is_hosts_own = task.policy.recovery && task.generation == Generation::default();
        let is_fallback = is_hosts_own && task.target == current;
        if !is_fallback {
            self.refused_rollback = None;
        }
    }

    /// Forgets the refusal of a rollback if `task` comes from an operator, and not from the host's own
    /// recovery. This replaces `clear_refusal` for a database that cannot be counted, whose tasks do not
    /// reach that call.
    pub(crate) fn supersede_refusal(&mut self, task: &DataTask) {
        if !task.policy.recovery {
            self.refused_rollback = None;
        }
    }
}
