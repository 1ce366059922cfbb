//! Simulates the order of the data checks in a run without data, and checks the invariant named
//! `data`. `recovery` runs the real checks.
//!
//! The invariant has two parts. A database is stopped only while the writes replicated to it are
//! being stored for replay. Its node receives client traffic again only after its data is compared
//! and those writes are replayed.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{
    DataEffect, DataOutcome, EffectOutput, Failure, FailureKind, Protection,
};

use super::World;
use super::host::DataChecks;

impl World {
    /// Applies one data step to the model host.
    pub(super) fn data_effect(
        &mut self,
        id: MemberId,
        effect: &DataEffect,
    ) -> Result<EffectOutput, Failure> {
        if let Some(result) = self.run_data_check(id, effect) {
            return result.map(EffectOutput::Data);
        }
        let host = &mut self.member_mut(id).host;
        let mut outcome = DataOutcome::default();
        match effect {
            // A trial run on a copy of the data changes nothing on the host.
            DataEffect::Rehearse(_) => {}
            // Starts storing replicated writes, and marks the data as not yet compared.
            DataEffect::Protect(_) => {
                host.data_checks = DataChecks {
                    holds_writes: true,
                    is_unverified: true,
                };
                outcome.protection = Protection {
                    comparison_due: true,
                    stays_down: false,
                    may_step_aside: false,
                    holds_writes: true,
                };
            }
            DataEffect::Compare | DataEffect::Replay if host.model.running.is_none() => {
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
        if self.config.data.is_some() {
            return;
        }
        let member = self.member(id);
        // The ledger is the host's durable record of the update in progress.
        let ledger = &member.agent.disk;
        let has_data_checks = ledger
            .work
            .as_ref()
            .is_some_and(|work| work.intent.checked_policy().is_some());
        let checks = &member.host.data_checks;
        let violation = match ledger
            .step()
            .filter(|_| has_data_checks && ledger.recovery.is_none())
        {
            Some(Step::Restarting) if is_stop && !checks.holds_writes => {
                Some("is stopped while no writes are stored")
            }
            // These steps follow the restart. The default `DataChecks` means that nothing is
            // pending.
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
            violation.map_or(Ok(()), |detail| Err(detail.to_owned())),
        );
    }
}
