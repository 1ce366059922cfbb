//! Why a host does not trust a repository or a release, each reason with its code.

use semver::Version;
use tough::schema::RoleType;

use crate::agent::files as disk;
use crate::base::digest::Digest;
use crate::releases::builders::Doubt;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kept(disk::Error),
    #[error(
        "this host runs signed releases only, and the cluster trusts no repository any more: `aegis-updates release trust`"
    )]
    NoRepository,
    #[error(
        "the release repository {url} is not the one that this host's join token names: join it anew with a new token, \
         where the other one is right"
    )]
    OtherRoot { url: String },
    #[error("this host reads no release repository: {0}")]
    Unread(String),
    #[error("no release of {url} can be trusted now: {why}")]
    Untrusted {
        url: String,
        why: String,
        /// Which rule its metadata breaks.
        code: &'static str,
    },
    /// Whoever shows old metadata hides what came after it.
    #[error(
        "the {role} metadata of {url} ended on {at}: whoever publishes it renews it with `aegis-updates release renew`"
    )]
    Expired {
        url: String,
        role: RoleType,
        at: String,
    },
    #[error("{digest} is no signed release of {url}")]
    Unsigned { digest: Digest, url: String },
    #[error("the signed release is {signed}, and {asked} was asked for")]
    OtherVersion { signed: Version, asked: String },
    #[error("{version} was revoked by whoever signed it: {why}")]
    Revoked { version: Version, why: String },
    #[error(
        "{version} can be put in place of {from} and newer, and {running} runs: roll {from} first"
    )]
    TooFar {
        version: Version,
        from: Version,
        running: String,
    },
    #[error("{by} takes the place of {version}, says whoever signed them")]
    Superseded { version: Version, by: Version },
    #[error("{version}: {doubt}")]
    Uncertified { version: Version, doubt: Doubt },
    #[error("origins.builders of this host: {0}")]
    Builders(String),
    #[error("origins.tee_verifiers of this host: {0}")]
    Verifiers(String),
    #[error("{version} is signed for {platform}, and this host is {own}")]
    OtherPlatform {
        version: Version,
        platform: String,
        own: String,
    },
}

impl Error {
    /// Stable, snake_case: which rule was broken.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Kept(_) | Self::Unread(_) | Self::Builders(_) | Self::Verifiers(_) => {
                "repository_unread"
            }
            Self::NoRepository => "no_repository",
            Self::OtherRoot { .. } => "other_root",
            Self::Untrusted { code, .. } => code,
            Self::Expired { .. } => "metadata_expired",
            Self::Unsigned { .. } => "release_unsigned",
            Self::OtherVersion { .. } => "other_version",
            Self::Revoked { .. } => "revoked",
            Self::TooFar { .. } => "too_far",
            Self::Superseded { .. } => "superseded",
            Self::Uncertified { doubt, .. } => doubt.code(),
            Self::OtherPlatform { .. } => "other_platform",
        }
    }
}
