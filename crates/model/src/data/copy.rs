//! Describes the copies of a node's data directory that its host keeps.
//!
//! The host copies the files while the database is stopped for a restart, so that a rollback or an operator
//! can restore them. A restore overwrites the current files, so the host first saves those in another copy
//! (`CopyKind::Replaced`). A *model* is a kind of data, such as `sql`, whose files can be restored alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::base::copy_id::CopyId;
use crate::base::digest::Digest;

/// How long a copy is kept after its plan has ended.
pub const COPY_KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The copies that the host must not delete to make room for a new one. A copy is *retained* in this way if
/// it holds data that exists nowhere else, or if it was the source of a restore. The value determines
/// whether the copy expires:
///
/// | Value | Meaning |
/// |---|---|
/// | `Some(unix_ms)` | It expires after `COPY_KEPT_MS`, like any other copy |
/// | `None` | It never expires, because it holds records whose loss no operator has accepted |
///
/// `unix_ms` is when the copy was retained. It does not affect the expiry: the host measures a copy's age
/// by adding up elapsed time, because the wall clock may jump.
pub type Retained = BTreeMap<CopyId, Option<u64>>;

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
    /// The files of an archive that `node backup` is writing, or that `node restore` has unpacked.
    Archive,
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

impl CopyInfo {
    /// Returns a key that sorts copies from the oldest to the newest. The sequence number in the ID
    /// comes first, because it does not depend on the host's clock.
    pub fn age_order(&self) -> (Option<u64>, u64) {
        (self.id.number(), self.created_unix_ms)
    }
}

/// Returns the newest copy of this kind whose files `binary` wrote.
pub fn newest(copies: &[CopyInfo], kind: CopyKind, binary: Digest) -> Option<&CopyId> {
    copies
        .iter()
        .filter(|copy| copy.kind == kind && copy.binary == Some(binary))
        .max_by_key(|copy| copy.age_order())
        .map(|copy| &copy.id)
}
