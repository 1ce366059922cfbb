//! Errors from verifying a signed release repository or a release, with their stable codes. Scripts
//! match on the codes, so some differ from the names of their variants.

use aegis_updates_host_os::files;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::builders::AttestationError;
use semver::Version;
use tough::schema::RoleType;

/// Why this host rejects a repository or a release.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error in the host's trust store.
    #[error(transparent)]
    Io(files::Error),
    #[error(
        "this host requires signed releases, but the cluster no longer trusts any repository; run \
         `aegis-updates release trust ROOT --at URL`"
    )]
    NoRepository,
    #[error(
        "the release repository {url} does not match the one in this host's join token; if the cluster's \
         repository is correct, rejoin this host with a new token"
    )]
    RootMismatch { url: String },
    #[error("this host cannot read the release repository: {0}")]
    Unreadable(String),
    #[error("failed to verify the release repository {url}: {why}")]
    Untrusted {
        url: String,
        why: String,
        /// The error code for the check that the metadata failed.
        code: &'static str,
    },
    /// Expired metadata is rejected, because an attacker could replay it to hide newer releases and
    /// revocations.
    #[error(
        "the {role} metadata of {url} expired on {at}; the publisher must renew it with \
         `aegis-updates release renew DIRECTORY --key KEY`"
    )]
    Expired {
        url: String,
        role: RoleType,
        at: String,
    },
    /// The metadata is valid, but a cluster cannot store it.
    #[error("the repository metadata is too large: {size} bytes (the limit is {limit})")]
    TooLarge { size: usize, limit: usize },
    #[error("{digest} is not a signed release in {url}")]
    Unsigned { digest: Digest, url: String },
    #[error("the release is signed as version {signed}, but {asked} was requested")]
    VersionMismatch { signed: Version, asked: String },
    #[error("{version} was revoked by its publisher: {why}")]
    Revoked { version: Version, why: String },
    #[error(
        "{version} can only be installed over {from} or newer, but {running} is running; roll {from} first"
    )]
    UpgradeStepRequired {
        version: Version,
        from: Version,
        running: String,
    },
    #[error("the publisher has superseded {version} with {by}")]
    Superseded { version: Version, by: Version },
    /// The release lacks the build certificates or attestations that this host requires. `doubt` is
    /// the reason.
    #[error("{version}: {doubt}")]
    Uncertified {
        version: Version,
        doubt: AttestationError,
    },
    #[error("invalid `origins.builders` on this host: {0}")]
    Builders(String),
    #[error("invalid `origins.tee_verifiers` on this host: {0}")]
    Verifiers(String),
    #[error("{version} is signed for {platform}, but this host is {own}")]
    PlatformMismatch {
        version: Version,
        platform: String,
        /// This host's platform.
        own: String,
    },
}

impl Error {
    /// Returns whether a size limit stopped the download or the storing of the metadata.
    pub fn is_too_large(&self) -> bool {
        matches!(self, Self::TooLarge { .. }) || self.code() == "metadata_endless"
    }

    /// Returns a stable `snake_case` code that identifies the error.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Io(_) | Self::Unreadable(_) | Self::Builders(_) | Self::Verifiers(_) => {
                "repository_unread"
            }
            Self::NoRepository => "no_repository",
            Self::RootMismatch { .. } => "other_root",
            Self::Untrusted { code, .. } => code,
            Self::Expired { .. } => "metadata_expired",
            Self::TooLarge { .. } => "metadata_too_large",
            Self::Unsigned { .. } => "release_unsigned",
            Self::VersionMismatch { .. } => "other_version",
            Self::Revoked { .. } => "revoked",
            Self::UpgradeStepRequired { .. } => "too_far",
            Self::Superseded { .. } => "superseded",
            Self::Uncertified { doubt, .. } => doubt.code(),
            Self::PlatformMismatch { .. } => "other_platform",
        }
    }
}
