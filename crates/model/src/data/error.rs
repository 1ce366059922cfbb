//! The errors of the data checks, which count, copy and restore a database's data around a restart.
//!
//! A `DataError` means that a fact could not be established, or that a file operation failed. It is never
//! evidence that data is lost or intact. A *model* is a kind of data, such as `sql`.

use serde::{Deserialize, Serialize};

use super::copy::CopyId;

/// Why a step of the data checks has failed.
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
    #[error("the user in `database.credentials_file` is not an admin, and so may not read secrets")]
    NotAdmin,
    #[error(
        "Aegis's shield has banned the daemon's address (a ban usually ends after an hour; from another address, \
         `GET /api/v1/shield/blocked` lists it and `DELETE /api/v1/shield/blocked/ADDRESS` lifts it)"
    )]
    Banned,
    #[error("the database has no routes that count its data")]
    NotCountable,
    /// A check before the copy found too little free disk space.
    #[error(
        "the data directory needs {} MiB of free space for copies, and has {} MiB. Free some, or delete a copy \
         that `aegis-updates node copies NODE` lists",
        .needed_bytes.div_ceil(1 << 20), .free_bytes >> 20
    )]
    NoRoom { needed_bytes: u64, free_bytes: u64 },
    /// A write has failed because the disk is full.
    #[error("{detail}")]
    DiskFull { detail: String },
    /// There is too little memory to run a second database on a copy of the data.
    #[error("it needs {} MiB of memory and {} MiB are available", .needed_bytes >> 20, .free_bytes >> 20)]
    NoMemory { needed_bytes: u64, free_bytes: u64 },
    /// This host lacks a permission, a tool or a file.
    #[error("{detail}")]
    Unavailable { detail: String },
    /// The running database kept writing to the model's files, so no consistent copy could be made.
    #[error("the files of {model} kept changing while they were copied")]
    Torn { model: String },
    /// The running database has records of this model, but the same binary finds none in a copy of the data
    /// directory. The host may be copying the wrong directory, or the database may hold the records only in
    /// memory.
    #[error("the running binary reads no {model} from a copy of its own files")]
    Blind { model: String },
    #[error(
        "the exported secrets cannot be decrypted, because the key {key_file} is missing or does not match"
    )]
    ExportKeyLost { key_file: String },
    /// Any other failure, such as an I/O error or a root helper that was killed.
    #[error("{detail}")]
    Failed { detail: String },
}

/// A step of the data checks was called in a state that does not allow it. This is a bug in the
/// caller.
///
/// The first four variants concern a restart, in which the host decides which files to copy or restore,
/// does so while the database is down, and then starts a binary.
///
/// The last four concern the secrets, which the database holds only in memory. The host exports them from
/// one process and imports them into the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WrongState {
    #[error("no restart is in progress")]
    NoRestart,
    /// The step needs the host's decision on which files to copy or restore, but none is recorded.
    #[error("no decision is pending")]
    NoDecision,
    #[error("no binary has been started")]
    NotStarted,
    /// The step needs the copy of the data as it was before the restart, but none is recorded.
    #[error("the restart has no copy")]
    NoOriginCopy,
    #[error("no process is known to hold the secrets")]
    NoHolder,
    /// If a process exits and the host cannot tell whether secrets were lost with it, the host opens an
    /// *inquiry* to find out. The caller tried to end an inquiry, but none is open.
    #[error("no loss of secrets is in doubt")]
    NoInquiry,
    #[error("no import is due")]
    NoImportDue,
    /// The caller tried to resume normal operation or to discard the export too early. The secrets of a
    /// process that has exited have yet to be imported, or the inquiry about them is still open.
    #[error("the secrets of an earlier process are still due")]
    MemoryOwed,
}

impl From<WrongState> for DataError {
    fn from(state: WrongState) -> Self {
        // Tests must panic here. An ordinary error would be retried, which could hide the bug.
        debug_assert!(false, "{state}");
        Self::failed(format!("internal error: {state}"))
    }
}

impl DataError {
    /// Whether the error may be temporary: the same attempt may succeed later without a change to
    /// the host's setup.
    pub const fn may_pass(&self) -> bool {
        !matches!(
            self,
            Self::LoginRequired
                | Self::LoginRefused
                | Self::NotAdmin
                | Self::NotCountable
                | Self::Unavailable { .. }
                | Self::Blind { .. }
                | Self::ExportKeyLost { .. }
        )
    }

    /// Whether a temporary error kept the attempt from completing. A `BadResponse` may be temporary too,
    /// but that attempt did complete: the database received the request and responded.
    pub const fn is_interruption(&self) -> bool {
        self.may_pass() && !matches!(self, Self::BadResponse { .. })
    }

    pub const fn is_login(&self) -> bool {
        matches!(self, Self::LoginRequired | Self::LoginRefused)
    }

    /// Whether the database has denied this daemon access. It may still serve the data to others.
    pub const fn is_access_denied(&self) -> bool {
        self.is_login() || matches!(self, Self::NotAdmin | Self::Banned)
    }

    pub const fn is_disk_full(&self) -> bool {
        matches!(self, Self::NoRoom { .. } | Self::DiskFull { .. })
    }

    /// Returns the error for a sealed vault. The vault is Aegis's secret store, and can be neither read
    /// nor written until an operator unseals it.
    pub fn sealed() -> Self {
        let detail = "the vault is sealed".to_owned();
        Self::BadResponse { detail }
    }

    /// Returns the error for a copy of the data that can no longer be used. The host stops using (*sets
    /// aside*) copies that another user could have changed.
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
