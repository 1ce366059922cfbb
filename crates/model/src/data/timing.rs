//! Forecasts how long a restart and its rollback take, from the times that a rehearsal has
//! measured.
//!
//! A *rehearsal* tries the restart on a copy of the data while the node still serves. In the real restart,
//! clients wait while the host counts the records, stops the database, copies its files, starts it, imports
//! its secrets and counts again. The module `vault` estimates the time of that import.
//!
//! If the old binary cannot read the files that the new one has written, a rollback also *converts* the
//! data: it exports every record into files that the old binary can read.

mod vault;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::vault::{VaultSize, extrapolate_writes};

/// How long the parts of a restart took on a copy of the data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartTimes {
    pub stop: Duration,
    /// Copying the data directory.
    pub copy: Duration,
    pub start: Duration,
    /// Exporting and importing the secrets, which the database forgets at a restart.
    pub secrets: Duration,
    /// Counting the records after the start.
    pub count: Duration,
    /// Reading and hashing every record. A real restart does this only to check a conversion, by comparing
    /// the hashes from before and after it.
    #[serde(default)]
    pub digests: Duration,
}

impl RestartTimes {
    /// Returns how long clients wait for the restart. `before_stop` is the time from shutting the
    /// clients out until the stop begins. `probing` is the time of the health probes after the start,
    /// which run in parallel with the import and the count.
    pub fn client_wait(&self, before_stop: Duration, probing: Duration) -> Duration {
        let verification = probing.max(self.secrets + self.count);
        before_stop + self.stop + self.copy + self.start + verification
    }

    /// Returns how much longer a rollback takes than the update's restart, whose times are in `self`.
    /// `old_restart` is the time to stop the new binary and start the old one. `converts` is true if the
    /// rollback must convert the data.
    pub fn rollback_surplus(&self, old_restart: Duration, converts: bool) -> Duration {
        let slower_start = old_restart.saturating_sub(self.stop + self.start);
        if !converts {
            return slower_start;
        }
        // A conversion exports every record, which takes about as long as hashing them. To check the
        // export, the host then copies the data, starts the old binary on it, and counts and hashes the
        // records.
        let export = self.digests;
        let read_back = self.copy + self.start + self.count + self.digests;
        slower_start + export + read_back
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_adds_a_slower_start_and_a_conversion() {
        let seconds = Duration::from_secs;
        let times = RestartTimes {
            stop: seconds(1),
            copy: seconds(2),
            start: seconds(3),
            secrets: seconds(100),
            count: seconds(4),
            digests: seconds(5),
        };
        assert_eq!(times.rollback_surplus(seconds(2), false), seconds(0));
        assert_eq!(times.rollback_surplus(seconds(10), false), seconds(6));
        assert_eq!(times.rollback_surplus(seconds(4), true), seconds(19));
    }
}
