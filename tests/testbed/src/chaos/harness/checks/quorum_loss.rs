//! Checks that the cluster records a quorum loss only after a real outage. There must be a recent
//! gap between two commits of about `quorum_loss_grace` or more, the setting for how long an outage
//! is tolerated.
//!
//! This is one part of invariant I22 (`docs/internals/invariants.md`), which says that a shorter
//! outage must not disturb an update.

use crate::rules::quorum_loss;

/// How much shorter than the grace period the longest gap may be. The cluster measures an outage
/// from an entry's append to its commit. Earlier entries may commit within that time, so the gap
/// between commits can be shorter than the outage that the cluster measured.
const SLACK_MS: u64 = 2_000;
/// How long a gap is remembered. A quorum loss is recorded by later entries, after an election or
/// two.
pub const RETENTION_MS: u64 = 30_000;

/// Recent gaps between commits, each with its length and end time.
#[derive(Debug, Default)]
pub struct CommitGaps {
    last_commit_ms: Option<u64>,
    recent: Vec<(u64, u64)>,
}

impl CommitGaps {
    pub fn record_commit(&mut self, now_ms: u64) {
        if let Some(previous_ms) = self.last_commit_ms.replace(now_ms) {
            self.recent.push((now_ms - previous_ms, now_ms));
        }
        self.recent
            .retain(|(_, end_ms)| now_ms - end_ms <= RETENTION_MS);
    }

    /// Returns an error if no recent gap is long enough to justify a quorum loss.
    pub fn check_quorum_loss(&self, grace_ms: u64) -> Result<(), String> {
        let longest = self.recent.iter().map(|(gap_ms, _)| *gap_ms).max();
        quorum_loss::check_quorum_loss(longest.unwrap_or_default(), SLACK_MS, grace_ms)
    }
}

#[test]
fn detects_quorum_loss_without_outage() {
    let mut gaps = CommitGaps::default();
    for now_ms in [0, 1_000, 2_500] {
        gaps.record_commit(now_ms);
    }
    assert!(gaps.check_quorum_loss(5_000).is_err());
    gaps.record_commit(7_500);
    assert_eq!(gaps.check_quorum_loss(5_000), Ok(()));
    gaps.record_commit(38_000);
    gaps.record_commit(39_000);
    assert_eq!(gaps.check_quorum_loss(30_000), Ok(()));
}
