//! Records in a `Carry` the import of the exported secrets into the next database process.
//!
//! The usual order is `begin_import`, then `complete_import`. If the import has to wait, for example for a
//! sealed vault, `postpone_import` comes first.
//!
//! Besides the export's `Contents`, a `Carry` has a `Debt` (what is still to do, here the import) and a
//! holder. `enter(debt, holder)` sets both, and `follow` makes the running process the holder. A
//! `MemoryState` identifies that process, and shows whether it has stored secrets (`is_in_use`).
//!
//! Clients may store secrets in the new process before it gets the import. The export is then *partial*:
//! the process has secrets that the export lacks, and its exit could lose them.

use std::collections::BTreeSet;

use super::MemoryState;
use super::state::{Carry, Debt};
use crate::data::error::WrongState;
use crate::data::fence::Fence;

/// How an import has ended.
#[derive(Debug, Default)]
pub struct Imported {
    /// The models for which the export file had fewer records than were exported, as after damage.
    pub lost: BTreeSet<String>,
    /// Clients may have written before the import, so the process has more than the export.
    pub follows_client_writes: bool,
}

impl Carry {
    /// Makes the running process the holder although its import must wait. Clients can store secrets in
    /// it meanwhile, and their loss would go unnoticed if it exited without being the holder.
    ///
    /// If the process already has secrets, the export is marked as partial. The exception is a process
    /// into which an interrupted import has begun, because its secrets may come from that import.
    pub fn postpone_import(&mut self, memory: MemoryState) {
        if !self.is_import_due() || self.holder().is_some() {
            return;
        }
        let contents = self.contents_mut();
        let has_import_begun = contents
            .import_target
            .is_some_and(|it| memory.is_running(it));
        if memory.is_in_use() && !has_import_begun {
            contents.is_export_partial = true;
        }
        self.follow(memory, None);
        if let Ok(holder) = self.holder_mut() {
            holder.awaits_import = true;
        }
    }

    /// Records that an import into the running process begins. If `postpone_import` made that process the
    /// holder and it has stored no secret of its own (`is_export_current`), it stops being the holder. The
    /// import's writes to the vault would otherwise look like a client's changes to the holder's secrets.
    pub fn begin_import(&mut self, memory: MemoryState) {
        if self.holder().is_some_and(|it| it.awaits_import) && self.is_export_current(memory) {
            self.enter(self.debt(), None);
        }
        self.contents_mut().import_target = memory.run;
    }

    /// Makes the process that got the import the holder. `memory` must be from after the import.
    pub fn complete_import(
        &mut self,
        imported: Imported,
        memory: MemoryState,
        fence: Option<Fence>,
    ) -> Result<(), WrongState> {
        let Self::Owed(contents, Debt::Import, holder) = self else {
            return Err(WrongState::NoImportDue);
        };
        contents.lost.extend(imported.lost);
        contents.is_export_partial = imported.follows_client_writes;
        contents.is_from_stop = false;
        contents.import_target = None;
        // Clear the debt. The holder stays, so that `follow` can keep what is known about the same process.
        let holder = holder.take();
        self.enter(None, holder);
        self.follow(memory, fence);
        Ok(())
    }
}
