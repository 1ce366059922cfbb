//! Runs effects on the harness's `HostModel`, records them and asserts their preconditions.

use super::Harness;
use crate::host_machine::{DataEffect, DataOutcome, Effect, EffectOutput, Failure, Protection};

impl Harness {
    pub(super) fn apply_effect(&mut self, effect: Effect) -> Result<EffectOutput, Failure> {
        self.assert_preconditions(&effect);
        let was_down = self.model.running.is_none();
        let mut output = self.model.apply(&effect, self.now.ms)?;
        if let EffectOutput::Started { process, .. } = &mut output {
            process.supervised = self.supervised;
        }
        match effect {
            Effect::Stage { .. } | Effect::CheckBackup { .. } => self.is_prepared_early = true,
            Effect::Prepare { .. } => self.is_prepared_early = false,
            Effect::BackUp { digest, .. } => self.backed_up = Some(digest),
            Effect::Stop { stays_down, .. } => self.stays_down = stays_down,
            Effect::Start {
                copy,
                launch_config,
                ..
            } => {
                self.launch_config = Some(launch_config);
                self.stays_down = false;
                self.data_copies.extend(copy.map(|copy| copy.binary));
                self.start_count += u32::from(was_down);
            }
            Effect::Flush {
                for_reboot: true, ..
            } => output = EffectOutput::Data(DataOutcome::default()),
            Effect::AskPeers { .. } => output = EffectOutput::Peers(self.peers.clone()),
            Effect::Data(DataEffect::Rehearse(task)) => self.rehearsed = Some(task),
            Effect::Data(DataEffect::Protect(_)) => {
                let protection = Protection {
                    may_step_aside: self.restores_own_files,
                    comparison_due: true,
                    stays_down: false,
                    holds_writes: true,
                };
                output = EffectOutput::Data(DataOutcome {
                    protection,
                    ..DataOutcome::default()
                });
            }
            _ => {}
        }
        Ok(output)
    }

    fn assert_preconditions(&self, effect: &Effect) {
        let model = &self.model;
        match effect {
            Effect::Drain { .. } => assert!(
                !self.ready,
                "the node must not be ready when the drain starts"
            ),
            Effect::Swap {
                digest,
                not_after_ms,
                ..
            } if model.installed != *digest
                && not_after_ms.is_none_or(|end| self.now.ms <= end) =>
            {
                assert_eq!(
                    model.prepared,
                    Some(*digest),
                    "the binary must be prepared before the swap"
                );
                assert!(
                    model.verified || not_after_ms.is_none(),
                    "the binary must be verified before the permit's lease starts"
                );
            }
            Effect::Start {
                digest,
                copy,
                restore,
                ..
            } => {
                // The stop must keep the database down exactly if a copy or a restore follows.
                assert_eq!(copy.is_some() || restore.is_some(), self.stays_down);
                assert_eq!(
                    model.running.unwrap_or(model.installed),
                    *digest,
                    "the started binary must match the requested digest"
                );
            }
            _ => {}
        }
    }
}
