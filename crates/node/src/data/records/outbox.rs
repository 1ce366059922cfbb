//! What the checks between restarts have found, until the ledger has it.
//!
//! A check stores its findings here, in the same write as the state that they follow from. The host
//! passes them to its state machine, waits until the ledger is on disk, and then confirms them. A
//! daemon that is killed in between reports a finding twice, and never loses one.

use aegis_updates_model::data::{Finding, LostData};
use serde::{Deserialize, Serialize};

use super::Records;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Outbox {
    /// The findings after an exit of the database.
    findings: Vec<Finding>,
    /// The files that a binary which was installed outside a plan has overwritten. They are reported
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
    /// The other losses.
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
        // The comparison of a planned restart reports these itself.
        if self.carry_between_restarts().is_some() {
            delivery.losses = self.memory_losses();
        }
        if is_between_plans {
            delivery.losses.extend(self.outbox.deferred_losses());
        }
        delivery
    }

    /// Forgets what has reached the ledger.
    pub(crate) fn confirm_delivery(&mut self, delivered: &Delivery) {
        let outbox = &mut self.outbox;
        outbox
            .findings
            .retain(|it| !delivered.findings.contains(it));
        for losses in [&mut outbox.overwritten, &mut outbox.missed_writes] {
            losses.retain(|it| !delivered.losses.contains(it));
        }
        let memory_losses = self.memory_losses();
        if memory_losses.iter().all(|it| delivered.losses.contains(it)) {
            self.carry.clear_losses();
        }
    }

    /// Returns the unreported losses of what a process held only in memory. The carry stores them,
    /// because the export at a shutdown runs without these records.
    pub fn memory_losses(&self) -> Vec<LostData> {
        self.carry.losses()
    }

    #[cfg(feature = "testing")]
    pub const fn crash_findings(&self) -> &[Finding] {
        self.outbox.findings.as_slice()
    }

    /// Hands the findings after an exit to the comparison of a planned restart, which reports them.
    pub(crate) fn take_crash_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.outbox.findings)
    }
}
