//! Every change to a `Carry`, in the order in which they happen. One that returns `WrongState` has
//! changed nothing. The others apply to every state.

use std::collections::BTreeSet;

use super::state::{Carry, Contents, Debt, Holder};
use super::{Activity, Export, Exported, MemoryState};
use crate::data::error::WrongState;
use crate::data::fence::{Fence, is_unbroken};

impl Carry {
    const fn contents_mut(&mut self) -> &mut Contents {
        let (Self::Vacant(contents) | Self::Held(contents, _) | Self::Owed(contents, ..)) = self;
        contents
    }

    fn holder_mut(&mut self) -> Result<&mut Holder, WrongState> {
        match self {
            Self::Held(_, holder) | Self::Owed(_, _, Some(holder)) => Ok(holder),
            _ => Err(WrongState::NoHolder),
        }
    }

    fn enter(&mut self, debt: Option<Debt>, holder: Option<Holder>) {
        let contents = std::mem::take(self.contents_mut());
        *self = Self::new(contents, debt, holder);
    }

    /// Makes the running process the holder.
    pub fn follow(&mut self, memory: MemoryState, fence: Option<Fence>) {
        let holder = memory.run.map(|run| {
            let same = self.holder().filter(|it| it.run.is_same_as(run));
            Holder {
                run,
                written_unix_ms: memory.written_since_start_of(run),
                fence,
                volatile: same.map(|it| it.volatile.clone()).unwrap_or_default(),
                at_stop: None,
                awaits_import: false,
            }
        });
        self.enter(self.debt(), holder);
    }

    /// Records the models in which a holder without a data directory has records.
    pub fn record_volatile(&mut self, models: BTreeSet<String>) -> Result<(), WrongState> {
        self.holder_mut()?.volatile = models;
        Ok(())
    }

    pub const fn record_keeps_secrets(&mut self, keeps_secrets: bool) {
        self.contents_mut().keeps_secrets = keeps_secrets;
    }

    /// `memory` and `fence` must be from before the export, so that they vouch for no later write.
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

    /// Like `record_export`, as systemd stops the holder.
    pub fn record_stop_export(
        &mut self,
        exported: &Exported,
        memory: MemoryState,
        activity: Activity,
    ) -> Result<(), WrongState> {
        memory.run.ok_or(WrongState::NoHolder)?;
        self.record_export(exported, memory, None);
        self.contents_mut().is_from_stop = true;
        self.holder_mut()?.at_stop = Some(activity);
        Ok(())
    }

    /// Continues from the carry that an export at a stop has left, and keeps the unreported losses.
    pub fn adopt(&mut self, from_stop: Self) {
        let earlier = std::mem::replace(self, from_stop);
        let Contents { lost, outdated, .. } = earlier.contents().clone();
        self.contents_mut().lost.extend(lost);
        self.contents_mut().outdated.extend(outdated);
    }

    /// Records what follows if the holder has exited.
    pub fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
        let has_exited = |it: &&Holder| memory.run.is_none_or(|run| !it.run.is_same_as(run));
        let Some(holder) = self.holder().filter(has_exited) else {
            return;
        };
        let may_have_had_more = self.may_have_had_more(holder, memory, fence);
        let is_in_doubt = self.is_in_doubt() || may_have_had_more;
        if may_have_had_more {
            let had_complete_export =
                self.export().secrets > 0 && !self.contents().is_export_partial;
            let has_lost_more = self.is_in_doubt() && !self.contents().doubts_only_recent_changes;
            self.contents_mut().doubts_only_recent_changes = had_complete_export && !has_lost_more;
        }
        self.enter(Debt::of(is_in_doubt, !self.export().is_empty()), None);
    }

    /// Whether the holder that has exited may have had secrets that the export lacks.
    fn may_have_had_more(
        &self,
        holder: &Holder,
        memory: MemoryState,
        fence: Option<&Fence>,
    ) -> bool {
        // The files' time is missing without a data directory, and the next process can replace it.
        let lacks_file_time =
            memory.is_in_use() || holder.written_unix_ms.or(memory.written_unix_ms).is_none();
        if self.export().secrets > 0 {
            match holder.at_stop.filter(|_| lacks_file_time) {
                Some(Activity::Busy) => true,
                Some(Activity::Quiet) => self.contents().is_export_partial,
                None => {
                    !self.is_export_current(memory) && !is_unbroken(holder.fence.as_ref(), fence)
                }
            }
        } else if let Some(seen_unix_ms) = holder.written_unix_ms {
            // The host saw secrets. A crash can empty the file, and the next process can replace it, so
            // only the holder's own deletion outweighs that record (R26).
            !memory.was_emptied_since(seen_unix_ms)
        } else {
            !memory.is_in_use() && memory.written_since_start_of(holder.run).is_some()
        }
    }

    /// Like `note_exit`, outside a planned restart. No operator has then accepted the loss of the
    /// volatile models. `exportable` are those that an export holds.
    pub fn note_unplanned_exit(
        &mut self,
        memory: MemoryState,
        fence: Option<&Fence>,
        exportable: &BTreeSet<String>,
    ) {
        let volatile = self.holder().map(|it| it.volatile.clone());
        self.note_exit(memory, fence);
        let Some(mut gone) = volatile.filter(|_| self.holder().is_none()) else {
            return;
        };
        if self.export().secrets > 0 {
            gone.retain(|model| !exportable.contains(model));
        }
        self.contents_mut().lost.extend(gone);
    }

    /// Ends the inquiry: the running process has read its predecessor's secrets from the files.
    pub fn settle_as_kept(&mut self) -> Result<(), WrongState> {
        self.end_inquiry(self.is_import_due() && self.export().has_settings)?;
        // The older export would bring back secrets that were deleted since.
        self.contents_mut().export.secrets = 0;
        Ok(())
    }

    /// Ends the inquiry: the predecessor's changes are gone. `models` are those to report.
    ///
    /// After a complete export, the loss is only possible. The files' time does not show whether a write
    /// came before or after the export read that secret, and the next process's first write replaces it.
    pub fn settle_as_lost(&mut self, models: BTreeSet<String>) -> Result<(), WrongState> {
        let is_only_possible = self.contents().doubts_only_recent_changes;
        self.end_inquiry(self.is_import_due())?;
        match is_only_possible {
            true => self.contents_mut().outdated.extend(models),
            false => self.contents_mut().lost.extend(models),
        }
        Ok(())
    }

    fn end_inquiry(&mut self, is_import_due: bool) -> Result<(), WrongState> {
        if !self.is_in_doubt() {
            return Err(WrongState::NoInquiry);
        }
        self.contents_mut().doubts_only_recent_changes = false;
        self.enter(Debt::of(false, is_import_due), self.holder().cloned());
        Ok(())
    }

    /// Makes the running process the holder although its import must wait, so that its exit does not
    /// lose its own secrets unnoticed. What it has stored so far counts as its own, unless an
    /// interrupted import may have written it.
    pub fn postpone_import(&mut self, memory: MemoryState) {
        if !self.is_import_due() || self.holder().is_some() {
            return;
        }
        let contents = self.contents_mut();
        let runs = contents.import_target.zip(memory.run);
        let has_begun = runs.is_some_and(|(target, run)| target.is_same_as(run));
        contents.is_export_partial |= memory.is_in_use() && !has_begun;
        self.follow(memory, None);
        if let Ok(holder) = self.holder_mut() {
            holder.awaits_import = true;
        }
    }

    /// Records that the import may write from now on. A process that has waited without a write of its
    /// own stops being the holder, because the import's writes would look like a client's.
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
        let holder = holder.take();
        self.enter(None, holder);
        self.follow(memory, fence);
        Ok(())
    }

    /// Follows a running process to which nothing is owed.
    pub fn resume(&mut self, memory: MemoryState, fence: Option<Fence>) -> Result<(), WrongState> {
        if self.debt().is_some() {
            return Err(WrongState::MemoryOwed);
        }
        // The holder's record must stay as old as the export, to show the changes since.
        if self.holder().is_none() || self.export().is_empty() {
            self.follow(memory, fence);
        }
        self.contents_mut().is_from_stop = false;
        Ok(())
    }

    /// Forgets the export, so that its file may be deleted.
    pub fn drop_export(&mut self) -> Result<(), WrongState> {
        if self.is_import_due() {
            return Err(WrongState::MemoryOwed);
        }
        self.contents_mut().export = Export::default();
        Ok(())
    }

    /// Forgets the losses, once something else has them.
    pub fn clear_losses(&mut self) {
        self.contents_mut().lost.clear();
        self.contents_mut().outdated.clear();
    }
}

/// How an import has ended.
#[derive(Debug, Default)]
pub struct Imported {
    /// The models of which the export's file no longer had everything.
    pub lost: BTreeSet<String>,
    /// Clients may have written before the import, so the process has more than the export.
    pub follows_client_writes: bool,
}
