//! Keeps old data directories away from a database that has its own replication log.
//!
//! A restored member would lack entries that it has acknowledged, and forget its votes. Requests for
//! a restore are refused here. A rollback keeps the current files, and its restores are cancelled.

use aegis_updates_core::data::copy::CopyId;
use aegis_updates_core::data::host::DataHost;
use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::host_machine::{Failure, FailureKind};

use super::session::Session;
use crate::adapter::Adapter;

impl Adapter {
    /// Whether the database reports on its replication, which means that `caught_up` is configured.
    pub(crate) fn has_own_log(&self) -> bool {
        matches!(self, Self::Http(http) if http.checks_rejoin())
    }

    /// Fails if the database has its own log. `flag` is the option that would restore a copy.
    pub(crate) fn check_restorable(&self, flag: &str) -> Result<(), Failure> {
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

impl Session<'_> {
    /// Skips the restore of `copy`. If an earlier release began it, the files that it replaced are
    /// put back, so that the member has its whole log.
    pub(super) async fn undo_or_skip_restore(&mut self, copy: &CopyId) -> Result<(), Unknown> {
        let replaced = copy.replaced();
        if self.copies().await?.iter().any(|it| it.id == replaced) {
            return self.restore_files(replaced, None).await;
        }
        tracing::warn!(%copy, "skipped a restore, because the database has its own log");
        Ok(())
    }
}
