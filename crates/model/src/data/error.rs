//! The reasons why a fact about the data could not be established, or a file operation failed. None
//! of them says anything about the data itself.

use serde::{Deserialize, Serialize};

use super::copy::CopyId;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DataError {
    #[error("the database did not respond: {detail}")]
    NoResponse { detail: String },
    #[error("the database is not healthy: {detail}")]
    Unhealthy { detail: String },
    /// The database responded, but not with a count.
    #[error("{detail}")]
    BadResponse { detail: String },
    #[error("the database requires a login, and `database.credentials_file` is not set")]
    LoginRequired,
    #[error(
        "the database refused the login in `database.credentials_file` (`aegis-updates doctor` tests it)"
    )]
    LoginRefused,
    #[error("the database has no routes that count its data")]
    NotCountable,
    #[error(
        "the data directory needs {} MiB of free space for copies, and has {} MiB. Free some, or delete a copy \
         that `aegis-updates node copies NODE` lists",
        .needed_bytes.div_ceil(1 << 20), .free_bytes >> 20
    )]
    NoRoom { needed_bytes: u64, free_bytes: u64 },
    #[error("{detail}")]
    DiskFull { detail: String },
    #[error("it needs {} MiB of memory and {} MiB are available", .needed_bytes >> 20, .free_bytes >> 20)]
    NoMemory { needed_bytes: u64, free_bytes: u64 },
    /// This host lacks a permission, a tool or a file.
    #[error("{detail}")]
    Unavailable { detail: String },
    #[error("the files of {model} kept changing while they were copied")]
    Torn { model: String },
    #[error("the running binary reads no {model} from a copy of its own files")]
    Blind { model: String },
    #[error(
        "the exported secrets cannot be decrypted, because the key {key_file} is missing or does not match"
    )]
    ExportKeyLost { key_file: String },
    /// An I/O error, or the helper process was killed.
    #[error("{detail}")]
    Failed { detail: String },
}

/// Why the records do not allow a transition. It shows a bug in its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WrongState {
    #[error("no restart is in progress")]
    NoRestart,
    #[error("no decision is pending")]
    NoDecision,
    #[error("no binary has been started")]
    NotStarted,
    #[error("the restart has no copy")]
    NoOriginCopy,
    #[error("no process is known to hold the secrets")]
    NoHolder,
    #[error("no loss of secrets is in doubt")]
    NoInquiry,
    #[error("no import is due")]
    NoImportDue,
    #[error("the secrets of an earlier process are still due")]
    MemoryOwed,
}

impl From<WrongState> for DataError {
    fn from(state: WrongState) -> Self {
        // A retry could hide the bug from the simulation.
        debug_assert!(false, "{state}");
        Self::failed(format!("internal error: {state}"))
    }
}

impl DataError {
    /// Whether the same attempt may succeed later without a change to the host's setup.
    pub const fn may_pass(&self) -> bool {
        !matches!(
            self,
            Self::LoginRequired
                | Self::LoginRefused
                | Self::NotCountable
                | Self::Unavailable { .. }
                | Self::Blind { .. }
                | Self::ExportKeyLost { .. }
        )
    }

    /// Whether the attempt did not reach its end, as opposed to being refused by the database.
    pub const fn is_interruption(&self) -> bool {
        self.may_pass() && !matches!(self, Self::BadResponse { .. })
    }

    pub const fn is_login(&self) -> bool {
        matches!(self, Self::LoginRequired | Self::LoginRefused)
    }

    pub const fn is_disk_full(&self) -> bool {
        matches!(self, Self::NoRoom { .. } | Self::DiskFull { .. })
    }

    /// The vault can be neither read nor written until an operator unseals it.
    pub fn sealed() -> Self {
        let detail = "the vault is sealed".to_owned();
        Self::BadResponse { detail }
    }

    pub fn missing_copy(copy: &CopyId) -> Self {
        Self::unavailable(format!(
            "copy {copy} was deleted, or set aside after a change of its owner"
        ))
    }

    pub fn failed(detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self::Failed { detail }
    }

    pub fn unavailable(detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self::Unavailable { detail }
    }
}
