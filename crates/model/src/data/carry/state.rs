//! Defines `Carry`, the stored record with which a host keeps the database's secrets across a restart, and
//! the queries on it. The sibling modules `export`, `exit` and `import` change it.
//!
//! Aegis normally forgets its secrets when it exits, so the host exports them to a file and imports them
//! into the next process. Aegis also rewrites the vault's files at each change, although only some versions
//! and settings read them back. The host uses their modification time to detect a change.
//!
//! For example, the host exports from process A (`Held`), a client stores another secret, and A crashes
//! (`Owed`, with `Debt::InquiryAndImport`). The carry is now *in doubt*, until an *inquiry* has shown whether
//! the next process, B, read that secret from the files. When the import is settled too, B is the holder
//! (`Held`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::stored::Stored;
use super::{Activity, Export, ExportMode, MemoryState, Run};
use crate::data::error::WrongState;
use crate::data::fence::Fence;
use crate::data::status::{LossCause, LostData};

/// Which process has the secrets, and what the next process must still get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Carry {
    /// No holder is known, and there is no debt.
    Vacant(Contents),
    /// The holder has all the secrets, and no import is due.
    Held(Contents, Holder),
    /// A holder has exited, and the next process may lack its secrets. The `Holder` is that next process. It
    /// is set only if the host has postponed the import, or has exported secrets that clients stored there.
    Owed(Contents, Debt, Option<Holder>),
}

/// What must happen after a holder's exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Debt {
    /// The export has all of the holder's secrets, and must be imported.
    Import,
    /// No import is due, but the holder had changes that were not exported. They are lost unless the next
    /// process reads them from the vault's files.
    Inquiry,
    /// There is an export to import, but the holder may have had newer changes.
    InquiryAndImport,
}

/// The part of the carry that stays when the holder changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// What the export file holds. Empty if there is none.
    pub(super) export: Export,
    /// When the host last saw the holder, the holder had secrets that the export lacks.
    pub(super) is_export_partial: bool,
    /// The export was made while systemd stopped a holder, as at a reboot, and is not imported yet. A
    /// client may set a secret again before that import, and the client's newer value then stays.
    pub(super) is_from_stop: bool,
    /// The process into which the host has begun an import, until that import finishes. Secrets that the
    /// host finds in this process may come from the import, so they do not prove that a client has written.
    pub(super) import_target: Option<Run>,
    /// With its version and settings, this database reads its secrets back from its files after a
    /// restart.
    pub(super) keeps_secrets: bool,
    /// The models that have certainly lost data, until the ledger has that loss.
    pub(super) lost: BTreeSet<String>,
    /// The export was complete when it was made, so the open inquiry concerns only later changes. If it
    /// cannot rule out a loss, it adds the models to `outdated` instead of `lost`.
    pub(super) doubts_only_recent_changes: bool,
    /// Like `lost`, for the models that may have lost their changes since the export.
    pub(super) outdated: BTreeSet<String>,
}

/// The process whose exit would lose the secrets, as it was at the last export or import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Identifies the process, and has its start time.
    pub(super) run: Run,
    /// When this process had last written its vault's files, or `None` if it had stored no secret.
    pub(super) written_unix_ms: Option<u64>,
    /// The period in which the firewall shut clients out, if there was one at the last export or import. If
    /// the same period still lasts, no client can have changed a secret since.
    pub(super) fence: Option<Fence>,
    /// If the database has no data directory, the models in which it was last seen to have records. Its
    /// exit loses those records too.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) volatile: BTreeSet<String>,
    /// Set if the export was made while systemd stopped this process. The process still serves for a moment
    /// after such an export, so if clients were busy changing secrets, the export may lack a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) at_stop: Option<Activity>,
    /// This process has not received the export. It became the holder only because the host had to
    /// postpone the import.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) awaits_import: bool,
}

impl Default for Carry {
    fn default() -> Self {
        Self::Vacant(Contents::default())
    }
}

impl Debt {
    pub(super) const fn of(is_in_doubt: bool, is_import_due: bool) -> Option<Self> {
        match (is_in_doubt, is_import_due) {
            (false, false) => None,
            (false, true) => Some(Self::Import),
            (true, false) => Some(Self::Inquiry),
            (true, true) => Some(Self::InquiryAndImport),
        }
    }
}

impl Holder {
    pub const fn run(&self) -> Run {
        self.run
    }

    pub const fn volatile(&self) -> &BTreeSet<String> {
        &self.volatile
    }

    /// Whether the host exported and counted this process's data while systemd was stopping it.
    pub const fn was_stopped_in_order(&self) -> bool {
        self.at_stop.is_some()
    }

    /// Whether the host has seen secrets in this process's files.
    pub const fn has_stored_secrets(&self) -> bool {
        self.written_unix_ms.is_some()
    }
}

impl Carry {
    pub(super) fn new(contents: Contents, debt: Option<Debt>, holder: Option<Holder>) -> Self {
        match (debt, holder) {
            (None, None) => Self::Vacant(contents),
            (None, Some(holder)) => Self::Held(contents, holder),
            (Some(debt), holder) => Self::Owed(contents, debt, holder),
        }
    }

    pub(super) const fn contents(&self) -> &Contents {
        let (Self::Vacant(contents) | Self::Held(contents, _) | Self::Owed(contents, ..)) = self;
        contents
    }

    pub(super) const fn contents_mut(&mut self) -> &mut Contents {
        let (Self::Vacant(contents) | Self::Held(contents, _) | Self::Owed(contents, ..)) = self;
        contents
    }

    pub(super) fn holder_mut(&mut self) -> Result<&mut Holder, WrongState> {
        match self {
            Self::Held(_, holder) | Self::Owed(_, _, Some(holder)) => Ok(holder),
            _ => Err(WrongState::NoHolder),
        }
    }

    /// Moves to the state with this debt and holder, and keeps the contents.
    pub(super) fn enter(&mut self, debt: Option<Debt>, holder: Option<Holder>) {
        let contents = std::mem::take(self.contents_mut());
        *self = Self::new(contents, debt, holder);
    }

    pub(super) const fn debt(&self) -> Option<Debt> {
        match self {
            Self::Owed(_, debt, _) => Some(*debt),
            Self::Vacant(_) | Self::Held(..) => None,
        }
    }

    pub const fn holder(&self) -> Option<&Holder> {
        match self {
            Self::Held(_, holder) => Some(holder),
            Self::Owed(_, _, holder) => holder.as_ref(),
            Self::Vacant(_) => None,
        }
    }

    pub const fn is_import_due(&self) -> bool {
        matches!(self.debt(), Some(Debt::Import | Debt::InquiryAndImport))
    }

    pub const fn is_in_doubt(&self) -> bool {
        matches!(self.debt(), Some(Debt::Inquiry | Debt::InquiryAndImport))
    }

    pub const fn export(&self) -> Export {
        self.contents().export
    }

    pub const fn is_from_stop(&self) -> bool {
        self.contents().is_from_stop
    }

    pub const fn keeps_secrets(&self) -> bool {
        self.contents().keeps_secrets
    }

    /// Returns the losses that have not reached the ledger yet.
    pub fn losses(&self) -> Vec<LostData> {
        let Contents { lost, outdated, .. } = self.contents();
        let describe = |model: &String| {
            let cause = if lost.contains(model) {
                LossCause::Restart
            } else {
                LossCause::OutdatedExport
            };
            LostData::new(model, None, cause)
        };
        lost.union(outdated).map(describe).collect()
    }

    /// Forgets the losses. The caller must have passed them on to be reported.
    pub fn clear_losses(&mut self) {
        self.contents_mut().lost.clear();
        self.contents_mut().outdated.clear();
    }

    /// Returns whether the next export replaces the export file, or is merged into it. A file that has not
    /// been imported holds the only copy of its secrets, so it must not be replaced.
    pub const fn export_mode(&self) -> ExportMode {
        if self.is_import_due() {
            ExportMode::Merge
        } else {
            ExportMode::Replace
        }
    }

    /// Whether the holder has changed its secrets since the last export or import. `written_unix_ms` is
    /// when the vault's files were last written. A write from before the holder's start is ignored,
    /// because an earlier process made it.
    pub fn has_changed(&self, written_unix_ms: Option<u64>) -> bool {
        let Some(holder) = self.holder() else {
            return false;
        };
        let own_write_ms = written_unix_ms.filter(|at_ms| *at_ms >= holder.run.started_unix_ms);
        own_write_ms != holder.written_unix_ms
    }

    /// Whether the export has secrets, and had all of the holder's when the host last saw it.
    pub(super) const fn has_complete_export(&self) -> bool {
        self.export().secrets > 0 && !self.contents().is_export_partial
    }

    /// Whether the export still has all of the holder's secrets. `memory` is the host's latest observation.
    pub fn is_export_current(&self, memory: MemoryState) -> bool {
        self.has_complete_export()
            && self.holder().is_some()
            && !self.has_changed(memory.written_unix_ms)
    }
}
