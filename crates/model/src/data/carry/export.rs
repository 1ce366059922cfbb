//! Updates a `Carry` while a database process runs: which process has the secrets, and what the export
//! file holds.
//!
//! Aegis normally forgets its secrets when it exits, so the host exports them to a file. With each export it
//! notes when the process last wrote its vault's files (the *write time*). If that time is different later,
//! a client has changed a secret, and the export is out of date.
//!
//! The *debt* is what remains to do after an earlier holder's exit: import the export, or find out whether
//! secrets were lost (an *inquiry*). A method that returns `WrongState` has changed nothing.

use std::collections::BTreeSet;

use super::state::{Carry, Contents, Holder};
use super::{Activity, Export, Exported, MemoryState};
use crate::data::error::WrongState;
use crate::data::fence::Fence;

impl Carry {
    /// Makes the running process the holder, with the current write time and fence. If no process runs,
    /// there is no holder afterwards. Any debt stays.
    pub fn follow(&mut self, memory: MemoryState, fence: Option<Fence>) {
        let holder = memory.run.map(|run| {
            let same_holder = self.holder().filter(|it| it.run.is_same_as(run));
            let volatile = same_holder.map(|it| it.volatile.clone());
            Holder {
                run,
                written_unix_ms: memory.written_since_start_of(run),
                fence,
                volatile: volatile.unwrap_or_default(),
                at_stop: None,
                awaits_import: false,
            }
        });
        self.enter(self.debt(), holder);
    }

    /// Records the models in which the holder has records, if it runs without a data directory. Its exit
    /// loses those records.
    pub fn record_volatile(&mut self, models: BTreeSet<String>) -> Result<(), WrongState> {
        self.holder_mut()?.volatile = models;
        Ok(())
    }

    /// Records whether the database reads its secrets back from its own files after a restart.
    pub const fn record_keeps_secrets(&mut self, keeps_secrets: bool) {
        self.contents_mut().keeps_secrets = keeps_secrets;
    }

    /// Records an export of the running process, and makes that process the holder. `memory` and
    /// `fence` must be from before the export, so that a write during it counts as a later change.
    pub fn record_export(
        &mut self,
        exported: &Exported,
        memory: MemoryState,
        fence: Option<Fence>,
    ) {
        let contents = self.contents_mut();
        contents.export = exported.export;
        contents.is_export_partial = !exported.left.is_empty();
        contents.lost.extend(exported.lost.iter().cloned());
        self.follow(memory, fence);
    }

    /// Like `record_export`, for an export that was made while systemd was stopping the holder.
    /// `activity` states whether clients were changing secrets at that time.
    pub fn record_stop_export(
        &mut self,
        exported: &Exported,
        memory: MemoryState,
        activity: Activity,
    ) -> Result<(), WrongState> {
        if memory.run.is_none() {
            return Err(WrongState::NoHolder);
        }
        self.record_export(exported, memory, None);
        self.contents_mut().is_from_stop = true;
        self.holder_mut()?.at_stop = Some(activity);
        Ok(())
    }

    /// Replaces this carry with `from_stop`. When systemd stops the database, as at a reboot, the export
    /// runs separately and stores its own carry, which is `from_stop`. The unreported losses of both
    /// carries are kept: the certain ones (`lost`) and the possible ones (`outdated`).
    pub fn adopt(&mut self, from_stop: Self) {
        let earlier = std::mem::replace(self, from_stop);
        let Contents { lost, outdated, .. } = earlier.contents().clone();
        self.contents_mut().lost.extend(lost);
        self.contents_mut().outdated.extend(outdated);
    }

    /// Returns to normal operation, with the running process as the holder. Fails while there is a debt.
    pub fn resume(&mut self, memory: MemoryState, fence: Option<Fence>) -> Result<(), WrongState> {
        if self.debt().is_some() {
            return Err(WrongState::MemoryOwed);
        }
        // While there is an export, keep the holder's write time from that export. A newer time
        // would hide the changes since then.
        if self.holder().is_none() || self.export().is_empty() {
            self.follow(memory, fence);
        }
        self.contents_mut().is_from_stop = false;
        Ok(())
    }

    /// Forgets the export, so that its file may be deleted. Fails if the export has yet to be imported.
    pub fn drop_export(&mut self) -> Result<(), WrongState> {
        if self.is_import_due() {
            return Err(WrongState::MemoryOwed);
        }
        self.contents_mut().export = Export::default();
        Ok(())
    }
}
