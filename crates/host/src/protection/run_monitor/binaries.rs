//! Passes facts about the database's binaries between the health probes and the `RunMonitor`, the task
//! that watches the database between planned restarts.
//!
//! An operator can replace the binary by hand, outside a plan. Each probe therefore records which binary is
//! running and which is installed. The monitor checks whether those two binaries can read the existing
//! data, and then marks them as *examined*, whatever the result. The host's health samples carry the mark
//! to the leader. The leader waits for it before it advises the operator to accept the replacement as the
//! node's binary.

use std::collections::BTreeSet;
use std::sync::Mutex;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::data::follow_up::Binaries;

#[derive(Default)]
pub struct ProbedBinaries {
    /// The binaries of the last probe, if it found a healthy database.
    last: Mutex<Option<Binaries>>,
    /// The digests that the monitor last marked as examined. It also marks binaries that need no check.
    examined: Mutex<BTreeSet<Digest>>,
}

impl ProbedBinaries {
    /// Stores the binaries that a probe has found, or clears them if the database is not healthy. If no
    /// binary is installed, the running one counts as installed.
    pub(crate) fn record(&self, database: &Database) {
        *self.last.locked() = match database.digest {
            Some(running) if database.healthy => Some(Binaries {
                running,
                installed: database.installed.unwrap_or(running),
            }),
            _ => None,
        };
    }

    pub(super) fn get(&self) -> Option<Binaries> {
        *self.last.locked()
    }

    /// Returns the examined binaries for a health sample. Returns `None` while the database is not healthy.
    /// The monitor examines nothing then, and `None` tells the leader not to wait for the mark.
    pub(in crate::protection) fn examined(&self) -> Option<BTreeSet<Digest>> {
        self.get().map(|_| self.examined.locked().clone())
    }

    /// Marks these two binaries as examined, in place of the earlier ones.
    pub(super) fn record_examined(&self, Binaries { running, installed }: Binaries) {
        *self.examined.locked() = [running, installed].into();
    }
}
