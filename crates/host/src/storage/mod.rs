//! Reads and writes the daemon's files so that they survive a crash.

pub mod copy;
pub mod digests;
pub mod files;
pub mod guarded;
pub mod job_file;
pub mod json_file;
pub(crate) mod mirrored;
pub mod space;
