//! Checks that an outage within `quorum_loss_grace` causes no rollback (I22). When the log records
//! a quorum loss, there must be a recent gap of about that length between two commits.

use aegis_updates_testbed::rules::i22;

/// The log measures an outage from an entry's append to its commit, and earlier entries may commit
/// within that time. This is the allowance for them.
const SLACK_MS: u64 = 2_000;
/// How long a gap is remembered. A quorum loss is recorded by later entries, after an election or
/// two.
pub const LATELY_MS: u64 = 30_000;

/// Recent gaps between commits, each with its length and end time.
#[derive(Debug, Default)]
pub struct Silences {
    newest_ms: Option<u64>,
    lately: Vec<(u64, u64)>,
}

impl Silences {
    pub fn commits(&mut self, now_ms: u64) {
        if let Some(newest_ms) = self.newest_ms.replace(now_ms) {
            self.lately.push((now_ms - newest_ms, now_ms));
        }
        self.lately
            .retain(|(_, end_ms)| now_ms - end_ms <= LATELY_MS);
    }

    pub fn called_lost(&self, grace_ms: u64) -> Result<(), String> {
        let longest = self.lately.iter().map(|(gap_ms, _)| *gap_ms).max();
        i22::called_lost(longest.unwrap_or_default(), SLACK_MS, grace_ms)
    }
}

#[test]
fn a_quorum_called_lost_for_nothing_is_caught() {
    let mut silences = Silences::default();
    for now_ms in [0, 1_000, 2_500] {
        silences.commits(now_ms);
    }
    assert!(silences.called_lost(5_000).is_err());
    silences.commits(7_500);
    assert_eq!(silences.called_lost(5_000), Ok(()));
    silences.commits(38_000);
    silences.commits(39_000);
    assert_eq!(silences.called_lost(30_000), Ok(()));
}
