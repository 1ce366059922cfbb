//! Describes the copies of a node's data directory that its host keeps.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::digest::Digest;
use crate::base::ids::PlanId;

const ID_LENGTH_MAX: usize = 100;

/// The name of a data-directory copy on one host, such as `c-3`. It is safe to use as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(pattern = "^[a-z0-9-]{1,100}$", example = "c-3")]
pub struct CopyId(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a copy's ID consists of lowercase letters, digits and dashes, such as c-3")]
pub struct InvalidCopyId;

/// Why a copy was made, which determines how it is used and when it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyKind {
    /// Made before an update or a restart. A rollback restores single models from it.
    BeforeUpdate,
    /// Made by `roll --back-up-data`. A rollback restores all of it.
    WholeDirectory,
    /// The files that a rollback or a restore found.
    Replaced,
    /// One model, exported for the previous binary. It exists only during a rollback.
    Converted,
}

/// One immutable copy of the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopyInfo {
    pub id: CopyId,
    pub kind: CopyKind,
    /// The binary that wrote the files. Null if unknown.
    pub binary: Option<Digest>,
    pub created_unix_ms: u64,
    /// The size of the files.
    pub bytes: u64,
}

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

impl CopyInfo {
    /// Sorts copies from the oldest to the newest. Numbers do not depend on the host's clock.
    pub fn age_order(&self) -> (Option<u64>, u64) {
        (self.id.number(), self.created_unix_ms)
    }
}

/// Returns the newest copy of this kind that `binary` wrote.
pub fn newest(copies: &[CopyInfo], kind: CopyKind, binary: Digest) -> Option<&CopyId> {
    let copies = copies.iter();
    let own = copies.filter(|copy| copy.kind == kind && copy.binary == Some(binary));
    Some(&own.max_by_key(|copy| copy.age_order())?.id)
}
