//! Tracks what exists only in the memory of the database's process, such as Aegis's secrets.
//!
//! The host exports it before a stop and imports it into the next process. The export stays until
//! the plan ends, so it also survives a release that crashes during the soak. The values never reach
//! this crate.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::fence::{Fence, is_unbroken};
use super::reading::Loss;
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
    /// Earlier releases watch the restarts of the database only if this is set.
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
    /// The export was made as systemd stopped the holder, and is not imported yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_from_stop: bool,
    /// The database's version and settings keep its secrets in its files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_secrets: bool,
}

/// A process, as it was at the last export or import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub run: Run,
    written_unix_ms: Option<u64>,
    fence: Option<Fence>,
    /// The models in which a process without a data directory was last seen to have records.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volatile: BTreeSet<String>,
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
    pub(crate) fn follow(&mut self, memory: MemoryState, fence: Option<Fence>) {
        self.is_followed = true;
        let earlier = self.holder.take();
        self.holder = memory.run.map(|run| Holder {
            volatile: earlier
                .filter(|it| it.run.is_same_as(run))
                .map(|it| it.volatile)
                .unwrap_or_default(),
            run,
            written_unix_ms: memory.written_since_start_of(run),
            fence,
        });
    }

    /// An export that is still due is merged into the next.
    pub const fn export_mode(&self) -> ExportMode {
        match self.is_import_due {
            true => ExportMode::Merge,
            false => ExportMode::Replace,
        }
    }

    /// `memory` and `fence` must be from before the export, so that they vouch for no later write.
    pub fn record_export(
        &mut self,
        exported: &Exported,
        memory: MemoryState,
        fence: Option<Fence>,
    ) {
        self.export = exported.export;
        self.is_export_partial = !exported.left.is_empty();
        self.follow(memory, fence);
    }

    /// Like `note_exit`, outside a planned restart. No operator has then accepted the loss of the
    /// volatile models. `exportable` are those that an export holds.
    pub fn note_unplanned_exit(
        &mut self,
        memory: MemoryState,
        fence: Option<&Fence>,
        exportable: &BTreeSet<String>,
    ) {
        let volatile = self.holder.as_ref().map(|it| it.volatile.clone());
        self.note_exit(memory, fence);
        let gone = volatile
            .filter(|_| self.holder.is_none())
            .into_iter()
            .flatten();
        self.lost
            .extend(gone.filter(|it| self.export.secrets == 0 || !exportable.contains(it)));
    }

    /// Whether the holder has written its vault since the last export or import, given when the
    /// vault's files were last written.
    pub fn has_changed(&self, written_unix_ms: Option<u64>) -> bool {
        self.holder.as_ref().is_some_and(|it| {
            written_unix_ms.filter(|at_ms| *at_ms >= it.run.started_unix_ms) != it.written_unix_ms
        })
    }

    /// Whether the holder has changed no secret since the export.
    pub(crate) fn is_export_current(&self, memory: MemoryState) -> bool {
        self.export.secrets > 0
            && !self.is_export_partial
            && self.holder.is_some()
            && !self.has_changed(memory.written_unix_ms)
    }

    /// Records what follows if the holder has exited.
    pub(crate) fn note_exit(&mut self, memory: MemoryState, fence: Option<&Fence>) {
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

    fn memory(start_ms: u64, written_unix_ms: Option<u64>) -> MemoryState {
        let run = Run {
            id: (400, start_ms),
            started_unix_ms: start_ms,
            boot: None,
        };
        MemoryState {
            run: Some(run),
            written_unix_ms,
        }
    }

    #[test]
    fn export_at_a_stop_may_be_incomplete_after_any_later_write() {
        for (written_ms, may_have_lost) in [(10, false), (11, true), (25, true)] {
            let mut carry = Carry {
                is_from_stop: true,
                ..Carry::default()
            };
            carry.export.secrets = 1;
            carry.follow(memory(1, Some(10)), None);
            carry.note_exit(memory(20, Some(written_ms)), None);
            assert_eq!(
                (carry.is_import_due, carry.may_have_lost),
                (true, may_have_lost)
            );
        }
    }

    #[test]
    fn unplanned_exit_loses_the_volatile_models_that_were_not_exported() {
        let set = |names: &str| BTreeSet::from_iter(names.split_whitespace().map(str::to_owned));
        for (volatile, secrets, start_ms, lost) in [
            ("", 0, 2, ""),
            ("keys", 0, 1, ""),
            ("keys vault", 0, 2, "keys vault"),
            ("keys vault", 1, 2, "keys"),
        ] {
            let mut carry = Carry::default();
            carry.follow(memory(1, None), None);
            carry.holder.as_mut().unwrap().volatile = set(volatile);
            carry.export.secrets = secrets;
            carry.follow(memory(1, None), None);
            carry.note_unplanned_exit(memory(start_ms, None), None, &set("vault"));
            assert_eq!(carry.lost, set(lost));
        }
    }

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
