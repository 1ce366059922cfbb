//! Shares the binaries of the last health probe with the `RunMonitor`, and the progress of their check
//! with the health samples.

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
    /// The last binaries whose check for unreadable data has ended, or that need none. The advice about
    /// a binary that was replaced by hand waits for that check.
    examined: Mutex<BTreeSet<Digest>>,
}

impl ProbedBinaries {
    pub(crate) fn record(&self, database: &Database) {
        let running = database.digest.filter(|_| database.healthy);
        *self.last.locked() = running.map(|running| Binaries {
            running,
            installed: database.installed.unwrap_or(running),
        });
    }

    pub(super) fn get(&self) -> Option<Binaries> {
        *self.last.locked()
    }

    /// Returns `DataStatus::examined_binaries`.
    pub(in crate::protection) fn examined(&self) -> Option<BTreeSet<Digest>> {
        self.get().map(|_| self.examined.locked().clone())
    }

    pub(super) fn record_examined(&self, Binaries { running, installed }: Binaries) {
        *self.examined.locked() = [running, installed].into();
    }
}
