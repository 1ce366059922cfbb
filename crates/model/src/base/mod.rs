//! Basic types that every other module uses: IDs, digests, durations, versions, failure classes and
//! limits.
//!
//! This is the lowest layer. It contains no update logic and performs no I/O.

pub mod now;
pub mod text;

pub mod address;
pub mod base64;
pub(crate) mod copy_id;
pub mod digest;
pub mod duration;
pub mod failure;
pub mod format;
pub mod ids;
pub mod limits;
pub mod msgpack;
pub mod nullable;
pub mod quorum_math;
pub mod shared;
pub mod shell;
pub mod version;
