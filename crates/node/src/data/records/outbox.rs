//! The *outbox* holds what the data checks find between planned restarts, such as a loss after a crash,
//! until the ledger has it.
//!
//! The outbox is part of `Records`, so a check saves its progress and its findings in one write. The host
//! gets the findings from `delivery`, waits until the ledger has them on disk, and then calls
//! `confirm_delivery`. If the daemon is killed in between, a finding is reported twice, but it is never lost.
//!
//! `delivery` also returns the *memory losses*: lost data that a database process held only in memory, such
//! as secrets. They are stored in the `Carry`, and not in the outbox.

use aegis_updates_model::data::{Finding, LostData};
use serde::{Deserialize, Serialize};

use super::Records;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Outbox {
    /// What the check after an unplanned exit of the database has found.
    findings: Vec<Finding>,
    /// The losses caused by a binary that was installed outside a plan, and that overwrote data files which
    /// it could not read. They are reported only while no plan is active. A reported loss pauses the active
    /// plan, which may be the one that replaces the faulty binary.
    overwritten: Vec<LostData>,
    /// The writes that peers replicated outside a plan, and that this node missed. These losses are also
    /// reported only while no plan is active.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missed_writes: Vec<LostData>,
}

/// The part of the outbox that the host reports at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delivery {
    /// What the check after an unplanned exit has found, including any records lost from the data files.
    pub findings: Vec<Finding>,
    /// All other losses: memory losses, overwritten files and missed replicated writes.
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
    /// Returns what the host must report now. `is_between_plans` is true if no plan is active.
    pub fn delivery(&self, is_between_plans: bool) -> Delivery {
        let mut delivery = Delivery::default();
        delivery.findings.clone_from(&self.outbox.findings);
        // Include the memory losses only if no planned restart is in progress. The check at the end of a
        // planned restart reports them itself.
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
        // The carry can only clear all of its losses at once. If it has gained a loss since `delivered` was
        // made, clear none, so that the next delivery includes the new one.
        let memory_losses = self.memory_losses();
        if memory_losses.iter().all(|it| delivered.losses.contains(it)) {
            self.carry.clear_losses();
        }
    }

    /// Returns the unreported memory losses. They are stored in the carry because the export at a host's
    /// shutdown can find such a loss too, and that export can update only the carry.
    pub fn memory_losses(&self) -> Vec<LostData> {
        self.carry.losses()
    }

    #[cfg(feature = "testing")]
    pub const fn crash_findings(&self) -> &[Finding] {
        self.outbox.findings.as_slice()
    }

    /// Removes and returns the findings about an unplanned exit, so that the check at the end of a planned
    /// restart can report them together with its own findings.
    pub(crate) fn take_crash_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.outbox.findings)
    }
}
