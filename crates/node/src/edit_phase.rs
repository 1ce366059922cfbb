//! Decides whether a database starts with an operator's edited settings or with the previous ones.
//!
//! An *edit* is a change to the database's arguments or environment that a plan applies with its restart.
//! If that restart fails, the rollback should restore the previous settings too. That is safe only if no
//! client has written with the edited ones. For example, if the edit changed the data directory, returning
//! to the previous directory would leave those writes behind.
//!
//! A `Fence` identifies a period in which the host shuts all clients out. If the fence at the rollback is
//! still the one under which the edit was applied, it is *unbroken*, and no client has written.
//!
//! ```text
//! Staged -> Applied -> Kept          clients have had access
//!   ^          |
//!   +----- Restoring                 a rollback behind the same fence
//! ```

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::fence::{Fence, is_unbroken};
use serde::{Deserialize, Serialize};

use crate::host_machine::Work;

/// How far a plan has come with an edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EditPhase {
    /// The edit is not applied, so the database has its previous settings. The plan's restart ends this
    /// phase.
    Staged,
    /// The edit is applied. `fence` is the fence at that time, or `None` if clients were not shut out. This
    /// phase ends when the database serves clients or is rolled back.
    Applied { fence: Option<Fence> },
    /// A rollback is restoring the previous settings. The phase returns to `Staged` once the database
    /// serves.
    Restoring,
    /// Clients may have written with the edited settings. With the previous passphrase or data directory,
    /// the database could not read those writes, so the edit stays even in a rollback.
    Kept,
}

/// Whether a restart applies an edit (`Forward`), or restores the previous settings if that is safe (`Back`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Direction {
    /// The plan that staged the edit starts the binary that it installs.
    Forward,
    /// Any other start, such as a rollback or the host's own recovery to another binary.
    Back,
}

/// The points at which a process manager can be given other settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// Just before a stop. If `stays_down` is false, the manager may start the next process at once.
    Stop { stays_down: bool },
    /// Just before a start. `is_running` is true if a database process already exists.
    Start { is_running: bool },
}

impl Direction {
    /// Whether the settings of the next process must be chosen at this moment.
    ///
    /// The settings are chosen as late as possible:
    ///
    /// - An edit is applied just before the start. If the manager may restart the database automatically,
    ///   the edit is applied before the stop as well, because the host does not control that start.
    /// - The previous settings are restored only once no process runs. If they were restored before a stop
    ///   that then failed, the process would keep running with the edited settings, and could accept writes
    ///   once the fence ended. Its next start would use the previous settings, and could miss those writes.
    pub const fn is_due(self, moment: Moment) -> bool {
        match (self, moment) {
            (Self::Forward, Moment::Stop { stays_down }) => !stays_down,
            (Self::Forward, Moment::Start { .. }) => true,
            (Self::Back, Moment::Stop { .. }) => false,
            (Self::Back, Moment::Start { is_running }) => !is_running,
        }
    }

    /// Classifies a start of `binary` for the edit that `plan` staged. `work` is the host's progress on its
    /// current intent. The start is `Forward` only if that work is the same plan's, is not a rollback, has
    /// passed its commit point (the swap of the binary), and has `binary` as its target.
    pub fn of(work: Option<&Work>, plan: PlanId, binary: Digest) -> Self {
        let is_forward = work.is_some_and(|work| {
            let target = work.intent.goal.target_binary();
            work.intent.plan == plan
                && work.past_commit_point
                && !work.is_rollback()
                && target.is_some_and(|it| it.digest == binary)
        });
        if is_forward {
            Self::Forward
        } else {
            Self::Back
        }
    }
}

impl EditPhase {
    /// Returns the next phase for a restart of the database. `fence` is the current fence. Calling this
    /// again for the same restart changes nothing.
    pub fn at_restart(&self, direction: Direction, fence: Option<Fence>) -> Self {
        match (self, direction) {
            (Self::Staged | Self::Restoring, Direction::Forward) => Self::Applied { fence },
            (Self::Applied { fence: then }, Direction::Back)
                if is_unbroken(then.as_ref(), fence.as_ref()) =>
            {
                Self::Restoring
            }
            (Self::Applied { .. }, Direction::Back) => Self::Kept,
            _ => self.clone(),
        }
    }

    /// Returns the next phase once the restarted database is seen healthy. `fence` is the current fence,
    /// and `None` means that clients have access. An applied edit is kept once clients may have written.
    /// A rollback of the edit is complete once clients have access again.
    pub fn when_healthy(&self, fence: Option<&Fence>) -> Self {
        match self {
            Self::Applied { fence: then } if !is_unbroken(then.as_ref(), fence) => Self::Kept,
            Self::Restoring if fence.is_none() => Self::Staged,
            _ => self.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Direction::{Back, Forward};
    use super::EditPhase::{Kept, Restoring, Staged};
    use super::*;

    fn fence(name: &str) -> Option<Fence> {
        (!name.is_empty()).then(|| Fence(name.to_owned()))
    }

    fn applied(name: &str) -> EditPhase {
        EditPhase::Applied { fence: fence(name) }
    }

    #[test]
    fn rollback_restores_settings_only_while_clients_are_shut_out() {
        for (phase, direction, now, expected) in [
            (Staged, Forward, "a", applied("a")),
            (Staged, Back, "a", Staged),
            (applied("a"), Forward, "b", applied("a")),
            (applied("a"), Back, "a", Restoring),
            (applied("a"), Back, "b", Kept),
            (applied("a"), Back, "", Kept),
            (applied(""), Back, "", Kept),
            (Restoring, Back, "b", Restoring),
            (Restoring, Forward, "b", applied("b")),
            (Kept, Back, "a", Kept),
        ] {
            assert_eq!(
                phase.at_restart(direction, fence(now)),
                expected,
                "{phase:?} {direction:?} {now}"
            );
        }
    }

    #[test]
    fn healthy_database_without_a_fence_keeps_its_settings() {
        for (phase, now, expected) in [
            (applied("a"), "a", applied("a")),
            (applied("a"), "", Kept),
            (applied(""), "", Kept),
            (Restoring, "a", Restoring),
            (Restoring, "", Staged),
        ] {
            assert_eq!(
                phase.when_healthy(fence(now).as_ref()),
                expected,
                "{phase:?} {now}"
            );
        }
    }
}
