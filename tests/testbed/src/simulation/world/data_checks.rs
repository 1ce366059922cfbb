//! Models the steps of a plan with data checks, and checks the `data` invariant.
//!
//! Such a plan stops a database only while the writes replicated to it are being stored for replay.
//! It returns the node to rotation only after its data is compared and those writes are replayed.

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::host_machine::{
    DataEffect, DataOutcome, EffectOutput, Failure, FailureKind, Protection,
};
use aegis_updates_core::plans::progress::Step;

use super::World;
use super::host::DataChecks;

impl World {
    /// Applies one data step to the model host.
    pub(super) fn data_effect(
        &mut self,
        id: MemberId,
        effect: &DataEffect,
    ) -> Result<EffectOutput, Failure> {
        let host = &mut self.member_mut(id).host;
        let mut outcome = DataOutcome::default();
        match effect {
            DataEffect::Rehearse(_) => {}
            DataEffect::Protect(_) => {
                host.data_checks = DataChecks {
                    holds_writes: true,
                    is_unverified: true,
                };
                outcome.protection = Protection {
                    comparison_due: true,
                    stays_down: false,
                    holds_writes: true,
                };
            }
            DataEffect::Compare | DataEffect::Replay if host.process.is_none() => {
                return Err(Failure::new(FailureKind::Transient, "the database is down"));
            }
            DataEffect::Compare => host.data_checks.is_unverified = false,
            DataEffect::Replay => host.data_checks.holds_writes = false,
        }
        Ok(EffectOutput::Data(outcome))
    }

    /// Checks the `data` invariant. Called when a database is stopped (`is_stop`), and when a
    /// node's readiness changes. Actions that a host takes without a quorum (`recovery`) are
    /// exempt.
    pub(super) fn check_data_invariant(&mut self, id: MemberId, is_stop: bool) {
        let member = self.member(id);
        let ledger = &member.agent.disk;
        let is_checked = ledger
            .work
            .as_ref()
            .is_some_and(|work| work.intent.data_policy.is_some());
        let checks = &member.host.data_checks;
        let violation = match ledger
            .step()
            .filter(|_| is_checked && ledger.recovery.is_none())
        {
            Some(Step::Restarting) if is_stop && !checks.holds_writes => {
                Some("is stopped while no writes are stored")
            }
            Some(Step::Verifying | Step::Rejoining | Step::Soaking)
                if !is_stop && member.host.ready && *checks != DataChecks::default() =>
            {
                Some("returns to rotation before its data is compared and its writes are replayed")
            }
            _ => None,
        };
        self.truth.record_check(
            "data",
            id,
            violation.map_or(Ok(()), |what| Err(what.to_owned())),
        );
    }
}
