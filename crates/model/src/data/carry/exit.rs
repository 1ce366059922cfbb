//! Decides whether secrets were lost when their holder exited, and records that in the `Carry`.
//!
//! Aegis normally forgets its secrets when it exits, so the host keeps an export of them. It also rewrites
//! its vault's files at each change, so their *write time* shows whether that export is current. Only some
//! versions and settings read those files back at a start.
//!
//! For example, the host exports at 10:00, a client stores a secret at 10:01, and the database crashes.
//! `note_exit` sees the newer write time, and opens an *inquiry*: the carry is *in doubt* until the host has
//! checked whether the next process read the secrets from the files. The host then calls `settle_as_kept`
//! or `settle_as_lost`.

use std::collections::BTreeSet;

use super::state::{Carry, Debt, Holder};
use super::{Activity, MemoryState};
use crate::data::error::WrongState;
use crate::data::fence::{Fence, is_unbroken};

impl Carry {
    /// If the holder has exited, removes it and records the `Debt`: the import or the inquiry that is now due.
    /// `memory` holds the process that runs now, if any, and the write time. `fence` is the current fence.
    pub fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
        let Some(holder) = self.holder() else {
            return;
        };
        if memory.is_running(holder.run) {
            return;
        }
        let may_have_had_more = if self.export().secrets > 0 {
            self.may_be_ahead_of_export(holder, memory, fence)
        } else {
            may_have_had_secrets(holder, memory)
        };
        if may_have_had_more {
            // After a complete export, only the changes since then can be missing. But an inquiry may still
            // be open about an earlier holder that had no complete export, and then that wider doubt stays.
            let has_wider_doubt = self.is_in_doubt() && !self.contents().doubts_only_recent_changes;
            self.contents_mut().doubts_only_recent_changes =
                self.has_complete_export() && !has_wider_doubt;
        }
        let is_in_doubt = self.is_in_doubt() || may_have_had_more;
        let is_import_due = !self.export().is_empty();
        self.enter(Debt::of(is_in_doubt, is_import_due), None);
    }

    /// Whether an exited holder, whose secrets were exported, may have had changes that the export lacks.
    fn may_be_ahead_of_export(
        &self,
        holder: &Holder,
        memory: MemoryState,
        fence: Option<&Fence>,
    ) -> bool {
        // An export during a stop by systemd (`at_stop`), as at a reboot, notes whether clients were still
        // changing secrets. Rely on that note if the write time shows nothing.
        if let Some(activity) = holder.at_stop
            && !is_write_time_usable(holder, memory)
        {
            return activity == Activity::Busy || self.contents().is_export_partial;
        }
        let were_clients_shut_out = is_unbroken(holder.fence.as_ref(), fence);
        !self.is_export_current(memory) && !were_clients_shut_out
    }

    /// Like `note_exit`, for an exit outside a planned restart. A holder without a data directory loses all
    /// its records, and no operator has accepted that, so this records the loss. `exportable` are the
    /// models that an export saves, and that the import therefore restores.
    pub fn note_unplanned_exit(
        &mut self,
        memory: MemoryState,
        fence: Option<&Fence>,
        exportable: &BTreeSet<String>,
    ) {
        let Some(holder) = self.holder() else {
            return;
        };
        if memory.is_running(holder.run) {
            return;
        }
        let mut lost = holder.volatile.clone();
        self.note_exit(memory, fence);
        if self.export().secrets > 0 {
            lost.retain(|model| !exportable.contains(model));
        }
        self.contents_mut().lost.extend(lost);
    }

    /// Ends the inquiry: the running process has read its predecessor's secrets from the files.
    /// Only the export's settings remain to be imported.
    pub fn settle_as_kept(&mut self) -> Result<(), WrongState> {
        let are_settings_due = self.is_import_due() && self.export().has_settings;
        self.end_inquiry(are_settings_due.then_some(Debt::Import))?;
        // The older export would bring back secrets that were deleted since.
        self.contents_mut().export.secrets = 0;
        Ok(())
    }

    /// Ends the inquiry: the next process did not find the exited holder's secrets in the files. Records
    /// `models` as `lost`.
    ///
    /// If only the changes since a complete export were in doubt, records `models` as `outdated` instead,
    /// which means that a loss is possible but not proven. A newer write time is no proof, for two reasons.
    /// A secret that changed during the export may have been exported with its new value. And the next
    /// process may have made that write.
    pub fn settle_as_lost(&mut self, models: BTreeSet<String>) -> Result<(), WrongState> {
        let is_only_possible = self.contents().doubts_only_recent_changes;
        self.end_inquiry(self.is_import_due().then_some(Debt::Import))?;
        if is_only_possible {
            self.contents_mut().outdated.extend(models);
        } else {
            self.contents_mut().lost.extend(models);
        }
        Ok(())
    }

    /// Fails, and changes nothing, if no inquiry is open.
    fn end_inquiry(&mut self, remaining_debt: Option<Debt>) -> Result<(), WrongState> {
        if !self.is_in_doubt() {
            return Err(WrongState::NoInquiry);
        }
        self.contents_mut().doubts_only_recent_changes = false;
        self.enter(remaining_debt, self.holder().cloned());
        Ok(())
    }
}

/// Whether the write time shows the exited holder's last change. It does not if there are no vault files,
/// as without a data directory, or if the next process has already written them.
fn is_write_time_usable(holder: &Holder, memory: MemoryState) -> bool {
    let has_files = holder.written_unix_ms.is_some() || memory.written_unix_ms.is_some();
    let has_next_written = memory.is_in_use();
    has_files && !has_next_written
}

/// Whether an exited holder, of which no secret was exported, may have had any.
fn may_have_had_secrets(holder: &Holder, memory: MemoryState) -> bool {
    match holder.written_unix_ms {
        // The host had seen secrets. An empty vault does not prove that clients deleted them: a crash can
        // empty the file, and the next process can replace it. Assume that the holder still had them,
        // unless it is known to have deleted the last one.
        Some(seen_unix_ms) => !memory.was_emptied_since(seen_unix_ms),
        // The host saw none. The holder still had some if the vault was written after the holder's start,
        // and not by the next process.
        None => !memory.is_in_use() && memory.written_since_start_of(holder.run).is_some(),
    }
}
