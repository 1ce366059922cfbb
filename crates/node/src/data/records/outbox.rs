//! The *outbox*: the findings of the data checks between planned restarts, such as a loss after a crash.
//! It keeps them until they are in the *ledger*, the durable record from which the host reports to the
//! cluster.
//!
//! A check stores its findings here, in the same write as the state that they follow from. The host gets
//! them from `delivery`, waits until the ledger has them on disk, and then calls `confirm_delivery`. If
//! the daemon is killed in between, a finding is reported twice, but it is never lost.
//!
//! The losses of data that a process held only in memory, such as secrets, are delivered in the same way.
//! They are stored in the *carry*, the record of the export and import of that data.

use aegis_updates_model::data::{Finding, LostData};
use serde::{Deserialize, Serialize};

use super::Records;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Outbox {
    /// The findings after an exit of the database.
    findings: Vec<Finding>,
    /// The losses in files that were overwritten by a binary installed outside a plan. They are reported
    /// only between plans, because a loss would pause the plan that replaces that binary.
    overwritten: Vec<LostData>,
    /// The replicated writes that were missed outside a plan. They are reported only between plans too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missed_writes: Vec<LostData>,
}

/// The part of the outbox that the host reports at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The findings after an exit, including its losses of stored records.
    pub findings: Vec<Finding>,
    /// The losses of data in memory, of overwritten files and of replicated writes.
    pub losses: Vec<LostData>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn add_findings(&mut self, findings: Vec<Finding>) {
        self.findings.extend(findings);
    }

    pub(super) fn add_overwritten(&mut self, loss: LostData) {
        self.overwritten.push(loss);
    }

    pub(super) fn add_missed_writes(&mut self, loss: LostData) {
        self.missed_writes.push(loss);
    }

    /// Returns the losses that are reported only between plans.
    pub(super) fn deferred_losses(&self) -> Vec<LostData> {
        [self.overwritten.as_slice(), &self.missed_writes].concat()
    }
}

impl Delivery {
    pub const fn is_empty(&self) -> bool {
        self.findings.is_empty() && self.losses.is_empty()
    }
}

impl Records {
    /// Returns what the host must report now.
    pub fn delivery(&self, is_between_plans: bool) -> Delivery {
        let mut delivery = Delivery::default();
        delivery.findings.clone_from(&self.outbox.findings);
        // During a planned restart, the check after that restart reports the losses of data in memory.
        if self.carry_between_restarts().is_some() {
            delivery.losses = self.memory_losses();
        }
        if is_between_plans {
            delivery.losses.extend(self.outbox.deferred_losses());
        }
        delivery
    }

    /// Removes the findings and losses in `delivered`, which the ledger now has.
    pub(crate) fn confirm_delivery(&mut self, delivered: &Delivery) {
        let outbox = &mut self.outbox;
        outbox
            .findings
            .retain(|it| !delivered.findings.contains(it));
        for losses in [&mut outbox.overwritten, &mut outbox.missed_writes] {
            losses.retain(|it| !delivered.losses.contains(it));
        }
        // The carry can only clear all of its losses, so keep them if one was added since the delivery.
        let memory_losses = self.memory_losses();
        if memory_losses.iter().all(|it| delivered.losses.contains(it)) {
            self.carry.clear_losses();
        }
    }

    /// Returns the unreported losses of what a process held only in memory. The carry stores them, and
    /// not the outbox, because the export at a shutdown runs separately and updates only the carry.
    pub fn memory_losses(&self) -> Vec<LostData> {
        self.carry.losses()
    }

    #[cfg(feature = "testing")]
    pub const fn crash_findings(&self) -> &[Finding] {
        self.outbox.findings.as_slice()
    }

    /// Removes and returns the findings after an exit, so that the check after a planned restart can
    /// report them with its own.
    pub(crate) fn take_crash_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.outbox.findings)
    }
}
