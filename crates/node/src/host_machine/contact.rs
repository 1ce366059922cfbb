//! Tracks this host's contact with the cluster: the evidence, passed as `Input::Contact`, that the
//! Raft log still commits entries.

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
        /// When the contact last resumed after a gap.
        resumed_ms: Option<u64>,
    },
}

impl Contact {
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
    /// Whether this host has seen the cluster commit since this daemon started.
    pub(super) fn has_contact_since_start(&self) -> bool {
        self.memory.contact.last_ms() > self.memory.started_ms
    }

    /// Whether the host has seen no commit for `ISOLATED_AFTER`. See `isolation`.
    pub(super) fn is_isolated(&self) -> bool {
        let last_ms = self.memory.contact.last_ms();
        last_ms.is_some_and(|at_ms| self.elapsed(at_ms) >= ISOLATED_AFTER.0)
    }

    /// Whether the host has no contact, or has only just regained it. After a partition, a database
    /// can take longer than its daemon to reach its peers again.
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
