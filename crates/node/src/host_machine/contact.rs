//! Tracks this host's *contact* with the cluster: evidence that the Raft log still commits entries. The
//! driver, the daemon's loop around the host state machine, passes that evidence as `Input::Contact`.
//!
//! A host without contact receives no new intents or permits, and its database may be cut off from its
//! peers too. All times are on the host's boot-time clock.

use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, ISOLATED_AFTER, RECONNECT_GRACE};

use super::context::StepContext;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Contact {
    /// The driver has reported nothing yet, so the host is not known to be cut off either.
    #[default]
    Unknown,
    Known {
        /// When the cluster was last known to commit.
        last_ms: u64,
        /// When the contact last resumed after a gap of more than `HEALTH_AGE_MAX`.
        resumed_ms: Option<u64>,
    },
}

impl Contact {
    /// Records that the cluster was committing at `at_ms`. A longer gap than `HEALTH_AGE_MAX`, the age at
    /// which the leader stops trusting a health sample, counts as an interruption.
    pub(super) fn record(&mut self, at_ms: u64) {
        let Self::Known {
            last_ms,
            resumed_ms,
        } = self
        else {
            *self = Self::Known {
                last_ms: at_ms,
                resumed_ms: None,
            };
            return;
        };
        if at_ms.saturating_sub(*last_ms) > HEALTH_AGE_MAX.0 {
            *resumed_ms = Some(at_ms);
        }
        *last_ms = at_ms.max(*last_ms);
    }

    const fn last_ms(self) -> Option<u64> {
        match self {
            Self::Unknown => None,
            Self::Known { last_ms, .. } => Some(last_ms),
        }
    }
}

impl StepContext<'_> {
    /// Whether this host has seen the cluster commit since this daemon started. Until it has, its ledger
    /// may describe work that ended long ago, so the host does not stop a healthy database.
    pub(super) fn has_contact_since_start(&self) -> bool {
        self.memory.contact.last_ms() > self.memory.started_ms
    }

    /// Whether the host has seen no commit for `ISOLATED_AFTER`. The `isolation` module then lets it
    /// recover its database without the leader.
    pub(super) fn is_isolated(&self) -> bool {
        let last_ms = self.memory.contact.last_ms();
        last_ms.is_some_and(|at_ms| self.elapsed(at_ms) >= ISOLATED_AFTER.0)
    }

    /// Whether the contact is interrupted, or has resumed within the last `RECONNECT_GRACE`. If so, the
    /// network and not the release may be why a replicating database is unhealthy. The grace period is
    /// needed because, after a partition, a database can take longer than its daemon to reach its peers
    /// again.
    pub(super) fn was_cut_off(&self) -> bool {
        let Contact::Known {
            last_ms,
            resumed_ms,
        } = self.memory.contact
        else {
            return false;
        };
        self.elapsed(last_ms) > HEALTH_AGE_MAX.0
            || resumed_ms.is_some_and(|at_ms| self.elapsed(at_ms) <= RECONNECT_GRACE.0)
    }
}
