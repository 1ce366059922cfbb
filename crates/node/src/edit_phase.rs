//! Decides whether a start gets the edited settings or the previous ones.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::fence::{Fence, is_unbroken};
use serde::{Deserialize, Serialize};

use crate::host_machine::Work;

/// How far a plan has come with an edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EditPhase {
    /// The database has its previous settings. Ends with the plan's restart.
    Staged,
    /// The edit was applied under this fence, if the host has one. Ends when the database serves or is
    /// rolled back.
    Applied { fence: Option<Fence> },
    /// A rollback is restoring the previous settings. Ends when the database serves.
    Restoring,
    /// Clients may have written with the new settings. Taking back a passphrase or a data directory
    /// would hide those writes, so a rollback keeps the edit.
    Kept,
}

/// What a restart means for an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Direction {
    /// The plan that staged the edit starts its target.
    Forward,
    /// A rollback, or a recovery to another binary.
    Back,
}

/// The points at which a process manager can be given other settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    Stop { stays_down: bool },
    Start { is_running: bool },
}

impl Direction {
    /// Whether the settings are chosen now. That is as late as possible, because a stop can fail, and
    /// a running process takes writes if its fence lapses.
    pub const fn is_due(self, moment: Moment) -> bool {
        match (self, moment) {
            (Self::Forward, Moment::Stop { stays_down }) => !stays_down,
            (Self::Forward, Moment::Start { .. }) => true,
            (Self::Back, Moment::Stop { .. }) => false,
            (Self::Back, Moment::Start { is_running }) => !is_running,
        }
    }

    /// Classifies a start of `binary` for the edit that `plan` staged.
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
    /// Returns the phase in which the database is restarted. Safe to repeat.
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

    /// Returns the phase once the restarted database was seen healthy.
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
