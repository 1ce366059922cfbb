//! Reads and writes the daemon's files so that they survive a crash.

pub mod digests;
pub mod files;
pub mod guarded;
pub mod json_file;
pub(crate) mod mirrored;
