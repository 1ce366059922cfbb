//! What clients wrote through a release that changed the form of the data is lost on the way back, so a person alone leads
//! there. The log pauses a plan for that where it knows. A host that was not heard, or put its node back in between, knows
//! more than the log.

use serde::{Deserialize, Serialize};

use super::action::DataCopy;
use super::ledger::Work;
use super::turn::Turn;
use crate::base::digest::Digest;
use crate::base::ids::PlanId;
use crate::fleet::intent::Goal;
use crate::fleet::observation::Database;

/// The newest copy of the data. Starting the program that left them so puts them back, in whichever plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    pub of: Digest,
    pub plan: PlanId,
    /// Another program has had clients since.
    pub is_outdated: bool,
}

impl Turn<'_> {
    /// A node that is tried again keeps the copy of its first try.
    pub fn note_copy(&mut self) {
        if let Some(DataCopy { of, plan, .. }) = self.work().and_then(Work::copies) {
            let is_same = |known: &Copied| (known.of, known.plan) == (of, plan);
            let kept = self.ledger.copied.filter(is_same);
            self.ledger.copied = kept.or(Some(Copied {
                of,
                plan,
                is_outdated: false,
            }));
        }
    }

    /// In the turn that lets them in, so it is on the disk before the first one writes.
    pub fn note_clients(&mut self) {
        let (Some(copied), Some(probe)) = (&mut self.ledger.copied, &self.memory.probe) else {
            return;
        };
        let Database {
            digest, installed, ..
        } = probe.database;
        let is_fresh = probe.at_ms >= self.memory.changed_ms && !self.ledger.swapped;
        if digest.or(installed) != Some(copied.of) {
            copied.is_outdated |= self.ledger.ready && probe.answers;
        } else if is_fresh && digest == installed {
            self.ledger.copied = None;
        }
    }

    /// Going back to this program would give up what clients wrote, and no person has asked for that.
    pub fn costs_writes(&self, target: Digest) -> bool {
        let is_asked_for = matches!(
            self.work().map(|work| &work.intent.goal),
            Some(Goal::Rollback {
                keeps_writes: false,
                ..
            })
        );
        self.has_older_data(target) && !is_asked_for
    }

    /// Starting this program would put data back, and clients have written since. No start that a host makes by itself
    /// does that: a way back failed at its stop, the node served on for a day, and then its database crashed.
    pub fn has_older_data(&self, program: Digest) -> bool {
        let is_lost = |copied: Copied| copied.is_outdated && copied.of == program;
        self.ledger.copied.is_some_and(is_lost)
    }
}
