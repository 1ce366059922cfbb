//! Tracks what exists only in the memory of the database's process, such as Aegis's secrets.
//!
//! The host exports it before a stop and imports it into the next process. The export stays until
//! the plan ends, so it also survives a release that crashes during the soak. The values never reach
//! this crate.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::host::Fence;
use super::reading::Loss;
use super::records::is_unbroken;
use super::unknown::Unknown;

/// What `Export::has_settings` stands for, in messages.
pub const SETTINGS: &str = "the shield's lists and policy";

/// The problem that a host reports while its import waits for the vault. The leader matches this text.
pub const AWAITS_UNSEALING: &str = "the vault is sealed since the restart. To unseal it, POST \
    {\"passphrase\": \"...\"} to /api/v1/vault/unseal on that database";

/// One run of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The process ID and the start time in clock ticks.
    pub id: (u32, u64),
    pub started_unix_ms: u64,
}

/// What a host can tell about the database's memory without a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryState {
    pub run: Option<Run>,
    /// When any process last changed its secrets. `None` if it had none afterwards.
    pub written_unix_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportMode {
    /// Only finds out what can and cannot be exported.
    Probe,
    Replace,
    /// Also keeps what only the existing export has, because that has not been imported.
    Merge,
}

/// What an export holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    pub secrets: u64,
    /// The shield's lists or policy. Losing them needs no consent.
    pub has_settings: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Exported {
    pub export: Export,
    /// What the process holds and the export does not.
    pub left: Vec<Loss>,
    /// Why the process's current shield settings are not in the export.
    pub settings_refusal: Option<Unknown>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Carry {
    /// A plan has included the database, so its later restarts are watched.
    pub is_followed: bool,
    /// The process whose exit loses the memory.
    pub holder: Option<Holder>,
    pub export: Export,
    /// The holder had more than the export when it was last seen.
    pub is_export_partial: bool,
    pub is_import_due: bool,
    /// A process has exited with changes that are not in the export. They are lost unless the next
    /// process finds them in the files.
    pub may_have_lost: bool,
    /// The models whose loss has not reached the ledger yet.
    pub lost: BTreeSet<String>,
}

/// A process, as it was at the last export or import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub run: Run,
    written_unix_ms: Option<u64>,
    fence: Option<Fence>,
}

impl MemoryState {
    fn written_since_start_of(&self, run: Run) -> Option<u64> {
        self.written_unix_ms
            .filter(|at_ms| *at_ms >= run.started_unix_ms)
    }

    /// Whether the running process has stored secrets.
    pub(crate) fn is_in_use(&self) -> bool {
        self.run
            .is_some_and(|run| self.written_since_start_of(run).is_some())
    }
}

impl Export {
    pub const fn is_empty(&self) -> bool {
        self.secrets == 0 && !self.has_settings
    }
}

impl Carry {
    /// Makes the running process the holder.
    pub(super) fn follow(&mut self, memory: MemoryState, fence: Option<Fence>) {
        self.is_followed = true;
        self.holder = memory.run.map(|run| Holder {
            run,
            written_unix_ms: memory.written_since_start_of(run),
            fence,
        });
    }

    /// Whether the holder has changed no secret since the export.
    pub(super) fn is_export_current(&self, memory: MemoryState) -> bool {
        let is_unchanged =
            |it: &Holder| memory.written_since_start_of(it.run) == it.written_unix_ms;
        self.export.secrets > 0
            && !self.is_export_partial
            && self.holder.as_ref().is_some_and(is_unchanged)
    }

    /// Records what follows if the holder has exited.
    pub(super) fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
        let is_current = self.is_export_current(memory);
        let has_exited = |it: &mut Holder| memory.run.is_none_or(|run| run.id != it.run.id);
        let Some(holder) = self.holder.take_if(has_exited) else {
            return;
        };
        self.is_import_due = !self.export.is_empty();
        self.may_have_lost |= if self.export.secrets > 0 {
            !is_current && !is_unbroken(holder.fence.as_ref(), fence)
        } else if memory.is_in_use() {
            // The next process has already replaced the evidence.
            holder.written_unix_ms.is_some()
        } else {
            memory.written_since_start_of(holder.run).is_some()
        };
    }
}
