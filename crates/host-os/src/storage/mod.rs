//! Reads and writes the daemon's files so that they survive a crash.

pub mod copy;
pub mod digests;
pub mod files;
pub mod guarded;
pub mod job_file;
pub mod json_file;
pub mod mirrored;
#[cfg(feature = "testing")]
pub mod released_files;
pub mod space;
pub mod text;
