//! What clients wrote through a release that changed the form of the data is lost on the way back, so a person alone leads
//! there. The log pauses a plan for that where it knows. A host that was not heard, or put its node back in between, knows
//! more than the log.

use serde::{Deserialize, Serialize};

use super::turn::Turn;
use crate::base::digest::Digest;
use crate::fleet::intent::Goal;

/// The release for which the data were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    pub release: Digest,
    pub has_served: bool,
}

impl Turn<'_> {
    /// This binary is started next. One that is tried again goes on with the data as it left them.
    pub fn note_restart(&mut self, wanted: Digest, copies_data: bool) {
        let kept = self.ledger.changed.filter(|known| known.release == wanted);
        self.ledger.changed = kept.or(copies_data.then_some(Changed {
            release: wanted,
            has_served: false,
        }));
    }

    /// In the turn that lets them in, so it is on the disk before the first one writes.
    pub fn note_clients(&mut self) {
        if let (Some(changed), Some(probe)) = (&mut self.ledger.changed, &self.memory.probe) {
            let runs = probe.database.digest.or(probe.database.installed);
            changed.has_served |=
                self.ledger.ready && probe.answers && runs == Some(changed.release);
        }
    }

    /// Going back would give up what clients wrote, and no person has asked for that.
    pub fn costs_writes(&self) -> bool {
        let is_asked_for = matches!(
            self.work().map(|work| &work.intent.goal),
            Some(Goal::Rollback {
                keeps_writes: false,
                ..
            })
        );
        let probe = self.memory.probe.as_ref();
        let installed = probe.and_then(|probe| probe.database.installed);
        let is_written = |known: Changed| known.has_served && installed == Some(known.release);
        self.ledger.changed.is_some_and(is_written) && !is_asked_for
    }
}
