//! Tracks what exists only in the memory of the database's process: the secrets in Aegis's vault,
//! and the settings of its shield (its request filter).
//!
//! The host *exports* that data to a file before a stop, and *imports* it into the next process. The file
//! is kept until the plan ends, and is renewed whenever the vault changes. The secrets therefore also
//! survive a new release that crashes soon after its start.
//!
//! `Carry`, in `state`, is the state machine that records these steps:
//!
//! 1. `export`: the holder's secrets were written to the export file.
//! 2. `exit`: the holder has exited, and the host finds out whether it had secrets that the export lacks.
//! 3. `import`: the next process gets the export, and becomes the holder.
//!
//! This file defines its inputs and results. They hold only counts and times: the secrets themselves never
//! reach this crate.

mod exit;
mod export;
mod import;
mod state;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::import::Imported;
pub use self::state::{Carry, Holder};
use super::error::DataError;
use super::reading::Loss;
use crate::base::digest::Digest;

/// What `Export::has_settings` stands for, in messages.
pub const SETTINGS: &str = "the shield's lists and policy";

/// The problem that a host reports while its import waits for a sealed vault, one that is locked until an
/// operator enters its passphrase.
pub const AWAITS_UNSEALING: &str = "the vault is sealed since the restart. To unseal it, POST \
    {\"passphrase\": \"...\"} to /api/v1/vault/unseal on that database";

/// Identifies one process of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The process ID and the start time in clock ticks.
    pub id: (u32, u64),
    pub started_unix_ms: u64,
    /// The ID of the host's boot, or `None` if it is unknown. It is needed because processes in two boots
    /// can have the same `id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<Digest>,
}

impl Run {
    /// Whether both are the same process. If either boot is unknown, `id` alone decides.
    pub fn is_same_as(&self, other: Self) -> bool {
        self.id == other.id && !self.is_from_another_boot(other.boot)
    }

    pub fn is_from_another_boot(&self, boot: Option<Digest>) -> bool {
        matches!((self.boot, boot), (Some(own), Some(other)) if own != other)
    }
}

/// What a host can tell about the database's secrets without a login.
///
/// Aegis writes its vault to a file at each change, although it may never load that file again. Comparing
/// the file's modification time with a process's start time therefore shows whether that process has stored
/// secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryState {
    /// The running process, if there is one.
    pub run: Option<Run>,
    /// When the vault's file was last written, by any process. `None` if the file holds no secrets.
    pub written_unix_ms: Option<u64>,
    /// When the vault's file was written without any secret. `None` if the file has secrets, is missing or
    /// is cut off. Also `None` if it was written before the daemon started, because the daemon then cannot
    /// know which process emptied it.
    pub emptied_unix_ms: Option<u64>,
}

/// What an export does with the existing export file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportMode {
    /// Only finds out what can and cannot be exported.
    Probe,
    /// Overwrites the existing export.
    Replace,
    /// Adds to the existing export. The host uses this mode until it has imported that export, because
    /// until then the export holds secrets that the running process lacks.
    Merge,
}

/// Whether clients were changing secrets during the last export before a stop. The database still serves
/// clients for a moment after that export, so busy clients may have made a change that the export lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Activity {
    /// Two consecutive exports found the same secrets.
    Quiet,
    /// Clients were changing secrets, or the host had no time to rule that out.
    Busy,
}

/// What an export holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// The number of secrets.
    pub secrets: u64,
    /// The export has shield settings that differ from the defaults. Unlike secrets, these may be lost
    /// without an operator's consent.
    pub has_settings: bool,
}

/// The result of an export.
#[derive(Debug, Clone, Default)]
pub struct Exported {
    pub export: Export,
    /// The data that the process holds but that could not be exported, and that a stop would therefore
    /// lose.
    pub left: Vec<Loss>,
    /// Why the process's current shield settings are not in the export.
    pub settings_refusal: Option<DataError>,
    /// The kinds of data that have already been lost. A merge found records of them missing from the
    /// earlier export, for example because its file was damaged, and that export was their only copy.
    pub lost: BTreeSet<String>,
}

impl MemoryState {
    /// Returns the state of a database whose vault files do not exist or cannot be inspected.
    pub const fn without_files(run: Option<Run>) -> Self {
        Self {
            run,
            written_unix_ms: None,
            emptied_unix_ms: None,
        }
    }

    fn is_running(&self, run: Run) -> bool {
        self.run.is_some_and(|running| run.is_same_as(running))
    }

    /// Returns when the vault's file was written with secrets, if that happened since `run` started.
    fn written_since_start_of(&self, run: Run) -> Option<u64> {
        self.written_unix_ms
            .filter(|at_ms| *at_ms >= run.started_unix_ms)
    }

    /// Whether a process before the running one deleted the vault's last secret, at or after `unix_ms`. If
    /// no process is running, any such deletion since `unix_ms` counts.
    fn was_emptied_since(&self, unix_ms: u64) -> bool {
        let next_start_ms = self.run.map_or(u64::MAX, |it| it.started_unix_ms);
        let period = unix_ms..next_start_ms;
        self.emptied_unix_ms.is_some_and(|it| period.contains(&it))
    }

    /// Whether the running process has stored secrets.
    pub fn is_in_use(&self) -> bool {
        self.run
            .is_some_and(|run| self.written_since_start_of(run).is_some())
    }
}

impl Export {
    pub const fn is_empty(&self) -> bool {
        self.secrets == 0 && !self.has_settings
    }
}
