//! Obtains a release: from its origin, from another member or from an upload.

pub mod download;
pub mod origin;
pub mod reach;
pub mod shared;
pub mod source;
pub mod sums;
pub mod trouble;
pub mod upload;
