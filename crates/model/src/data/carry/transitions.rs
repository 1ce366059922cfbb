//! Every change to a `Carry`, the record with which a host keeps the database's secrets across a restart. A
//! method that returns the error `WrongState` has changed nothing. A method that returns no `Result` may be
//! called in any state.
//!
//! Aegis normally forgets its secrets when it exits. The host therefore *exports* them to a file,
//! together with some settings, and *imports* them into the next process. The *holder* is the database
//! process that has the secrets. The usual order is:
//!
//! 1. `record_export`: the holder's secrets were written to the export file.
//! 2. `note_exit`: the holder has exited. This leaves a *debt*, which is work that is still due: an
//!    import if there is an export, and an *inquiry* if the holder may have had secrets that the export
//!    lacks. The inquiry finds out whether those secrets were lost. Until it ends, the carry is *in
//!    doubt*.
//! 3. `settle_as_kept` or `settle_as_lost`: the inquiry ends.
//! 4. `begin_import` and `complete_import`: the next process gets the export, and becomes the holder.
//! 5. `drop_export`: the export file is no longer needed.
//!
//! A carry is `Owed` while it has a debt. Otherwise it is `Held` if it has a holder, and `Vacant` if not.
//! An export is *partial* if the holder is known to have secrets that it lacks, and *complete* otherwise.
//!
//! Aegis writes its secret store (the *vault*) to disk at each change, but only some versions and settings
//! read those files back at a start. The files' *write time* shows when a process last changed a secret.
//! The parameter `memory` holds that time and the running process (`run`). A `fence` identifies a period in
//! which clients were shut out, and so could change no secret. A *model* is a kind of data, such as `vault`
//! or `sql`.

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

    /// Moves to the state with this debt and holder, and keeps the contents.
    fn enter(&mut self, debt: Option<Debt>, holder: Option<Holder>) {
        let contents = std::mem::take(self.contents_mut());
        *self = Self::new(contents, debt, holder);
    }

    /// Makes the running process the holder, with the current write time and fence. If no process runs,
    /// there is no holder afterwards.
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
        memory.run.ok_or(WrongState::NoHolder)?;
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

    /// If the holder has exited, removes it and records the import or the inquiry that is now due.
    pub fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
        let has_exited = |it: &&Holder| memory.run.is_none_or(|run| !it.run.is_same_as(run));
        let Some(holder) = self.holder().filter(has_exited) else {
            return;
        };
        let may_have_had_more = self.may_have_had_more(holder, memory, fence);
        let is_in_doubt = self.is_in_doubt() || may_have_had_more;
        if may_have_had_more {
            // Record how much is in doubt, which `settle_as_lost` needs. After a complete export, only the
            // changes since that export can be missing. But if the inquiry about an earlier holder is still
            // open and more than such changes may be missing there, the wider doubt remains.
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
        // The write time does not show the holder's last change if the next process has already written
        // the vault (`is_in_use`), or if there are no vault files, as without a data directory.
        let lacks_file_time =
            memory.is_in_use() || holder.written_unix_ms.or(memory.written_unix_ms).is_none();
        if self.export().secrets > 0 {
            // `at_stop` is set if the export was made while systemd was stopping the holder. Without a
            // usable write time, such an export may lack a secret if clients were busy changing secrets, or
            // if it is partial. In every other case, the export has all secrets if clients have been
            // shut out since it was made, or if it is complete and the vault is unchanged.
            match holder.at_stop.filter(|_| lacks_file_time) {
                Some(Activity::Busy) => true,
                Some(Activity::Quiet) => self.contents().is_export_partial,
                None => {
                    !self.is_export_current(memory) && !is_unbroken(holder.fence.as_ref(), fence)
                }
            }
        } else if let Some(seen_unix_ms) = holder.written_unix_ms {
            // No secret was exported, but the host had seen secrets in the holder. An empty vault does not
            // prove that clients deleted them: a crash can empty the file, and the next process can replace
            // it. Assume that the holder still had them, unless it is known to have deleted the last one.
            !memory.was_emptied_since(seen_unix_ms)
        } else {
            // No secret was exported, and the host saw none. The holder still had some if the vault was
            // written after the holder's start, and not by the next process.
            !memory.is_in_use() && memory.written_since_start_of(holder.run).is_some()
        }
    }

    /// Like `note_exit`, for an exit outside a planned restart. A holder without a data directory loses all
    /// its records, and no operator has accepted that, so this records the loss. `exportable` are the
    /// models that an export saves. If the export has secrets, the import will restore those models, so
    /// they are not recorded as lost.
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
    /// Only the export's settings remain to be imported.
    pub fn settle_as_kept(&mut self) -> Result<(), WrongState> {
        self.end_inquiry(self.is_import_due() && self.export().has_settings)?;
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
        self.end_inquiry(self.is_import_due())?;
        match is_only_possible {
            true => self.contents_mut().outdated.extend(models),
            false => self.contents_mut().lost.extend(models),
        }
        Ok(())
    }

    /// Removes the inquiry from the debt, and leaves an import due only if `is_import_due`.
    fn end_inquiry(&mut self, is_import_due: bool) -> Result<(), WrongState> {
        if !self.is_in_doubt() {
            return Err(WrongState::NoInquiry);
        }
        self.contents_mut().doubts_only_recent_changes = false;
        self.enter(Debt::of(false, is_import_due), self.holder().cloned());
        Ok(())
    }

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
        let runs = contents.import_target.zip(memory.run);
        let has_begun = runs.is_some_and(|(target, run)| target.is_same_as(run));
        contents.is_export_partial |= memory.is_in_use() && !has_begun;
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
        let holder = holder.take();
        self.enter(None, holder);
        self.follow(memory, fence);
        Ok(())
    }

    /// Returns to normal operation, with the running process as the holder. Fails if an import or an
    /// inquiry is still due.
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

    /// Forgets the losses. The caller must have passed them on to be reported.
    pub fn clear_losses(&mut self) {
        self.contents_mut().lost.clear();
        self.contents_mut().outdated.clear();
    }
}

/// How an import has ended.
#[derive(Debug, Default)]
pub struct Imported {
    /// The models for which the export file had fewer records than were exported, as after damage.
    pub lost: BTreeSet<String>,
    /// Clients may have written before the import, so the process has more than the export.
    pub follows_client_writes: bool,
}
