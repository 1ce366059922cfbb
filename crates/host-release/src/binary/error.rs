//! Errors from downloading, staging (verifying before use) and installing database binaries.
//!
//! Each error has a stable code for scripts, a failure `Class` that the host reports to the
//! cluster, and a rule for whether it is retried.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::files;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::origins::NotAllowed;

use super::disk_space::SpaceShortage;
use super::fetch::fetch_error;
use super::fetch::fetch_error::FetchError;

/// Why an archive was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveFault {
    /// The archive is truncated, corrupt or in an unsupported format.
    Corrupt,
    /// The archive does not contain the expected binary, or contains several candidates.
    NoBinary,
    /// A path or link points outside the release directory.
    PathEscape,
    /// An entry has an unsupported type, such as a device or a pipe.
    SpecialFile,
    /// The unpacked content exceeds the size limit for a release.
    TooLarge,
}

/// An error from downloading, verifying, backing up or installing a binary.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error while downloading or verifying a new binary.
    #[error(transparent)]
    Staging(files::Error),
    /// An I/O error while backing up or installing a binary.
    #[error(transparent)]
    Applying(files::Error),
    #[error("{0}")]
    NoSpace(SpaceShortage),
    #[error("{0}")]
    UrlNotAllowed(NotAllowed),
    /// The download source (a release server, another member or an upload) is unreachable, or the
    /// transfer was interrupted.
    #[error("failed to {doing} {url}: {trouble}")]
    Origin {
        url: String,
        /// The operation, worded to follow "failed to".
        doing: &'static str,
        /// The cause of the failure.
        trouble: FetchError,
    },
    #[error("{url} returned HTTP status {status}{}", fetch_error::status_hint(*.status, .proxy.as_deref()))]
    OriginRefused {
        url: String,
        status: u16,
        /// The proxy that the request was sent through.
        proxy: Option<String>,
    },
    /// A redirect's target is not allowed. No request was sent to it.
    #[error("refused to follow a redirect from {url}: {refused}")]
    RedirectRefused { url: String, refused: NotAllowed },
    #[error("{url} redirected more than {max} times; use the file's direct URL")]
    TooManyRedirects { url: String, max: usize },
    #[error(
        "{url} returned a web page instead of a release; use the file's direct URL, or set \
         `origins.headers_file` if the server requires authentication"
    )]
    WebPage { url: String },
    /// The checksum file at `list` has no entry for `url`.
    #[error("{list} has no digest for {url}")]
    NotPublished { url: String, list: String },
    /// A setting in this host's `[origins]` configuration is invalid.
    #[error("invalid `origins.{key}`: {why}")]
    InvalidConfig { key: &'static str, why: String },
    #[error("{url} is larger than the limit of {size_max} bytes")]
    TooLarge { url: String, size_max: u64 },
    #[error("the transfer of {url} is too slow: received only {received} bytes in {window:?}")]
    TooSlow {
        url: String,
        received: u64,
        window: Duration,
    },
    #[error("the transfer of {url} timed out after {deadline:?}")]
    DeadlinePassed { url: String, deadline: Duration },
    /// Another download of the same artifact is in progress on this host.
    #[error("another download is already writing {}", .path.display())]
    Busy { path: PathBuf },
    #[error("SHA-256 mismatch for {}: expected {expected}, found {found}", .path.display())]
    DigestMismatch {
        path: PathBuf,
        expected: Digest,
        found: Digest,
    },
    #[error("invalid archive: {why}")]
    Archive { fault: ArchiveFault, why: String },
    #[error("{} is not a valid Linux binary: {why}", .path.display())]
    NotElf { path: PathBuf, why: &'static str },
    #[error(
        "{} is built for another architecture (ELF machine {found}, this host is {}); use the build for this platform",
        .path.display(),
        super::elf::MACHINE
    )]
    WrongMachine { path: PathBuf, found: u16 },
    #[error(
        "{} is truncated: its {what} ends at byte {end}, but the file has only {length} bytes",
        .path.display()
    )]
    Truncated {
        path: PathBuf,
        what: &'static str,
        end: u64,
        length: u64,
    },
    /// The path has the wrong file type, such as a symbolic link, a directory, a device or a file
    /// with several hard links.
    #[error("{} {why}", .path.display())]
    NotPlain { path: PathBuf, why: &'static str },
    /// The installed binary's owner, mode or an extended attribute could not be set on the new
    /// file.
    #[error("failed to preserve the {what} on {}", .path.display())]
    AttributeNotPreserved {
        path: PathBuf,
        what: String,
        source: std::io::Error,
    },
    /// The file changed between its verification and its use.
    #[error(
        "{} was modified by another process during installation",
        .path.display()
    )]
    ModifiedConcurrently { path: PathBuf },
    /// The restart permit, the leader's time-limited permission to restart this node, expired
    /// before the binary was replaced. The installed binary is unchanged.
    #[error("the restart permit expired before the binary was replaced")]
    PermitExpired,
    #[error("the test run of {} {outcome}: {output}", .path.display())]
    ProbeFailed {
        path: PathBuf,
        outcome: String,
        output: String,
    },
}

impl Error {
    /// Returns a stable `snake_case` code that identifies the error. Scripts match on these codes,
    /// so some differ from the names of their variants.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Staging(_) | Self::Applying(_) => "file_unusable",
            Self::NoSpace(_) => "no_room",
            Self::UrlNotAllowed(_) => "url_not_allowed",
            Self::Origin { .. } => "origin_unreachable",
            Self::OriginRefused { .. } => "origin_refused",
            Self::RedirectRefused { .. } => "redirect_refused",
            Self::TooManyRedirects { .. } => "redirects_endless",
            Self::WebPage { .. } => "web_page",
            Self::NotPublished { .. } => "digest_not_published",
            Self::InvalidConfig { .. } => "origins_unusable",
            Self::TooLarge { .. } => "download_too_large",
            Self::TooSlow { .. } => "download_too_slow",
            Self::DeadlinePassed { .. } => "download_too_late",
            Self::Busy { .. } => "download_busy",
            Self::DigestMismatch { .. } => "digest_mismatch",
            Self::Archive { fault, .. } => fault.code(),
            Self::NotElf { .. } => "no_program",
            Self::WrongMachine { .. } => "other_machine",
            Self::Truncated { .. } => "program_truncated",
            Self::NotPlain { .. } => "no_plain_file",
            Self::AttributeNotPreserved { .. } => "attribute_not_kept",
            Self::ModifiedConcurrently { .. } => "changed_underneath",
            Self::PermitExpired => "lease_ended",
            Self::ProbeFailed { .. } => "probe_failed",
        }
    }

    /// Returns the failure class that is reported for this error.
    pub fn class(&self) -> Class {
        match self {
            Self::Staging(error) | Self::Applying(error) if error.is_disk_full() => Class::DiskFull,
            Self::NoSpace(_) => Class::DiskFull,
            Self::Applying(_)
            | Self::NotPlain { .. }
            | Self::AttributeNotPreserved { .. }
            | Self::ModifiedConcurrently { .. }
            | Self::PermitExpired => Class::ApplyFailed,
            Self::Staging(_)
            | Self::UrlNotAllowed(_)
            | Self::Origin { .. }
            | Self::OriginRefused { .. }
            | Self::RedirectRefused { .. }
            | Self::TooManyRedirects { .. }
            | Self::WebPage { .. }
            | Self::NotPublished { .. }
            | Self::InvalidConfig { .. }
            | Self::TooLarge { .. }
            | Self::TooSlow { .. }
            | Self::DeadlinePassed { .. }
            | Self::Busy { .. }
            | Self::DigestMismatch { .. }
            | Self::Archive { .. }
            | Self::NotElf { .. }
            | Self::WrongMachine { .. }
            | Self::Truncated { .. }
            | Self::ProbeFailed { .. } => Class::StagingFailed,
        }
    }

    /// Whether the error is transient, so the same operation may succeed later without operator
    /// action.
    pub fn is_worth_a_retry(&self) -> bool {
        match self {
            Self::Origin { trouble, .. } => trouble.is_transient(),
            Self::TooSlow { .. }
            | Self::DeadlinePassed { .. }
            | Self::Busy { .. }
            | Self::PermitExpired => true,
            Self::OriginRefused { status, .. } => *status >= 500 || *status == 429,
            Self::Staging(error) | Self::Applying(error) => !error.is_disk_full(),
            Self::NoSpace(_)
            | Self::UrlNotAllowed(_)
            | Self::RedirectRefused { .. }
            | Self::TooManyRedirects { .. }
            | Self::WebPage { .. }
            | Self::NotPublished { .. }
            | Self::InvalidConfig { .. }
            | Self::TooLarge { .. }
            // The download was complete, so a retry would fetch the same wrong content.
            | Self::DigestMismatch { .. }
            | Self::Archive { .. }
            | Self::NotElf { .. }
            | Self::WrongMachine { .. }
            | Self::Truncated { .. }
            | Self::NotPlain { .. }
            | Self::AttributeNotPreserved { .. }
            | Self::ModifiedConcurrently { .. }
            | Self::ProbeFailed { .. } => false,
        }
    }

    pub(super) fn mismatch(path: &Path, expected: &Digest, found: Digest) -> Self {
        Self::DigestMismatch {
            path: path.to_owned(),
            expected: *expected,
            found,
        }
    }
}

impl ArchiveFault {
    const fn code(self) -> &'static str {
        match self {
            Self::Corrupt => "archive_damaged",
            Self::NoBinary => "archive_without_program",
            Self::PathEscape => "archive_escapes",
            Self::SpecialFile => "archive_special_file",
            Self::TooLarge => "archive_swells",
        }
    }
}

impl From<NotAllowed> for Error {
    fn from(refused: NotAllowed) -> Self {
        Self::UrlNotAllowed(refused)
    }
}

/// Wraps an I/O error in `Error::Staging`.
pub(super) fn staging_error(
    doing: &'static str,
    path: &Path,
) -> impl FnOnce(std::io::Error) -> Error + use<> {
    let failed = files::io_context(doing, path);
    move |error| Error::Staging(failed(error))
}
