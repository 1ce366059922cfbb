//! Simulates the operations that the host state machine requests (*effects*), such as a drain or a
//! stop, on the test harness's model host. It also asserts their preconditions.

use super::Harness;
use crate::host_machine::{
    DataEffect, DataOutcome, Effect, EffectOutput, Failure, FailureKind, Protection,
};

impl Harness {
    pub(super) fn apply_effect(&mut self, effect: Effect) -> Result<EffectOutput, Failure> {
        match effect {
            Effect::Drain { .. } => {
                assert!(
                    !self.ready,
                    "the node must not be ready when the drain starts"
                );
                self.drained = true;
            }
            Effect::Undrain => self.drained = false,
            // Preparing copies the binary next to the install path and verifies it.
            Effect::Prepare { digest, .. } => {
                self.prepared = Some(digest);
                self.verified = true;
            }
            Effect::RemovePrepared => self.prepared = None,
            // The swap renames the prepared file into place. `not_after_ms` is when the leader's
            // permission for it expires.
            Effect::Swap {
                digest,
                not_after_ms,
                ..
            } => {
                if not_after_ms.is_some_and(|end| self.now.ms > end) {
                    return Err(Failure::new(FailureKind::LeaseExpired, "the lease expired"));
                }
                if self.installed != digest {
                    assert_eq!(
                        self.prepared,
                        Some(digest),
                        "the binary must be prepared before the swap"
                    );
                    let has_lease = not_after_ms.is_some();
                    assert!(
                        self.verified || !has_lease,
                        "the binary must be verified before the permit's lease starts"
                    );
                }
                self.installed = digest;
                self.prepared = None;
            }
            Effect::Stop { stays_down, .. } => {
                self.stays_down = stays_down;
                self.running = None;
                // A drain does not outlive the process.
                self.drained = false;
            }
            Effect::Start {
                digest,
                copy,
                launch_config: config,
                ..
            } => {
                self.launch_config = Some(config);
                // The stop must keep the database down exactly if a data copy follows.
                assert_eq!(copy.is_some(), std::mem::take(&mut self.stays_down));
                self.data_copies.extend(copy.map(|copy| copy.binary));
                if self.running.is_none() {
                    self.pid += 1;
                    self.start_count += 1;
                    self.running = Some(self.installed);
                }
                assert_eq!(
                    self.running,
                    Some(digest),
                    "the started binary must match the requested digest"
                );
                let process = self.probe().process.expect("a running process");
                return Ok(EffectOutput::Started { process, digest });
            }
            Effect::AskPeers { .. } => return Ok(EffectOutput::Peers(self.peers.clone())),
            Effect::Data(DataEffect::Protect(_)) => {
                let protection = Protection {
                    comparison_due: true,
                    stays_down: false,
                    holds_writes: true,
                };
                return Ok(EffectOutput::Data(DataOutcome {
                    protection,
                    ..DataOutcome::default()
                }));
            }
            Effect::Data(_) => {}
            Effect::Stage { .. } | Effect::CheckBackup { .. } | Effect::Check { .. } => {}
            Effect::WaitDrained { .. } | Effect::Flush { .. } => {}
            Effect::BackUp { digest, .. } => self.backed_up = Some(digest),
        }
        Ok(EffectOutput::Nothing)
    }
}
