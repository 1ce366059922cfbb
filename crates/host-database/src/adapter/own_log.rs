//! Keeps old data directories away from a database that has its own replication log.
//!
//! A restored member would lack entries that it has acknowledged, and forget its votes. Requests for
//! a restore are refused here. A rollback keeps the current files, because the data procedure cancels its restores
//! (see `DataHost::allows_restore`).

use aegis_updates_node::host_machine::{Failure, FailureKind};

use crate::adapter::Adapter;

impl Adapter {
    /// Whether the database reports on its replication, which means that `caught_up` is configured.
    pub fn has_own_log(&self) -> bool {
        matches!(self, Self::Http(http) if http.checks_rejoin())
    }

    /// Fails if the database has its own log. `flag` is the option that would restore a copy.
    pub fn check_restorable(&self, flag: &str) -> Result<(), Failure> {
        if !self.has_own_log() {
            return Ok(());
        }
        let why = format!(
            "{flag} is refused because the database has its own replication log: a member with an old data \
             directory would lack entries that it has acknowledged. Use the database's own backup tools"
        );
        Err(Failure::new(FailureKind::Permanent, why))
    }
}
