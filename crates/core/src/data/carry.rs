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
use crate::base::digest::Digest;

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
    /// A service can get the same `id` in two boots. Earlier releases do not record this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<Digest>,
}

impl Run {
    fn is_same_as(&self, other: Self) -> bool {
        self.id == other.id && !self.is_from_another_boot(other.boot)
    }

    pub fn is_from_another_boot(&self, boot: Option<Digest>) -> bool {
        self.boot.zip(boot).is_some_and(|(own, other)| own != other)
    }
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

    /// Whether the holder has written its vault since the last export or import, given when the
    /// vault's files were last written.
    pub fn has_changed(&self, written_unix_ms: Option<u64>) -> bool {
        self.holder.as_ref().is_some_and(|it| {
            written_unix_ms.filter(|at_ms| *at_ms >= it.run.started_unix_ms) != it.written_unix_ms
        })
    }

    /// Whether the holder has changed no secret since the export.
    pub(super) fn is_export_current(&self, memory: MemoryState) -> bool {
        self.export.secrets > 0
            && !self.is_export_partial
            && self.holder.is_some()
            && !self.has_changed(memory.written_unix_ms)
    }

    /// Records what follows if the holder has exited.
    pub(super) fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
        let is_current = self.is_export_current(memory);
        let has_exited = |it: &mut Holder| memory.run.is_none_or(|run| !it.run.is_same_as(run));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_process_id_after_a_reboot_needs_the_import() {
        let memory = |boot: Option<&str>| MemoryState {
            run: Some(Run {
                id: (400, 250),
                started_unix_ms: 0,
                boot: boot.map(|it| Digest::of(it.as_bytes())),
            }),
            written_unix_ms: Some(1),
        };
        for (boot, is_due) in [(Some("last"), true), (Some("this"), false), (None, false)] {
            let mut carry = Carry::default();
            carry.export.secrets = 1;
            carry.follow(memory(boot), None);
            carry.note_exit(memory(Some("this")), None);
            assert_eq!(carry.is_import_due, is_due);
        }
    }
}
