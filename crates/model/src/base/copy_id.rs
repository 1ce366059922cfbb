//! The names of data-directory copies.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::digest::Digest;
use super::ids::PlanId;

const ID_LENGTH_MAX: usize = 100;

/// The name of a data-directory copy on one host, such as `c-3`. It is safe to use as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(pattern = "^[a-z0-9-]{1,100}$", example = "c-3")]
pub struct CopyId(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a copy's ID consists of lowercase letters, digits and dashes, such as c-3")]
pub struct InvalidCopyId;

impl CopyId {
    pub fn numbered(number: u64) -> Self {
        Self(format!("c-{number}"))
    }

    pub fn converted(number: u64) -> Self {
        Self(format!("converted-{number}"))
    }

    /// Names the copy that `--back-up-data` makes: one per plan, however often the start is retried.
    pub fn whole_directory(plan: PlanId, binary: Digest) -> Self {
        Self(format!("{plan}-{binary}"))
    }

    /// Names the copy of the files that a restore of this `--back-up-data` copy replaces.
    pub fn replaced(&self) -> Self {
        Self(format!("replaced-{self}"))
    }

    /// Names the copy from which `node backup` writes its archive.
    pub fn of_backup() -> Self {
        Self("backup".to_owned())
    }

    /// Names the copy into which `node restore` unpacks an archive. `source` identifies the archived node,
    /// because the timers of several nodes can fire in the same millisecond.
    pub fn of_archive(created_unix_ms: u64, source: Digest) -> Self {
        Self(format!("archive-{created_unix_ms}-{}", source.short()))
    }

    pub fn is_archive(&self) -> bool {
        self.0.starts_with("archive-")
    }

    pub fn is_converted(&self) -> bool {
        self.0.starts_with("converted-")
    }

    /// Returns the number of an ID that `numbered` made.
    pub fn number(&self) -> Option<u64> {
        self.0.strip_prefix("c-")?.parse().ok()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for CopyId {
    type Error = InvalidCopyId;

    fn try_from(text: String) -> Result<Self, InvalidCopyId> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_valid = (1..=ID_LENGTH_MAX).contains(&text.len()) && text.bytes().all(is_allowed);
        is_valid.then_some(Self(text)).ok_or(InvalidCopyId)
    }
}

impl FromStr for CopyId {
    type Err = InvalidCopyId;

    fn from_str(text: &str) -> Result<Self, InvalidCopyId> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
