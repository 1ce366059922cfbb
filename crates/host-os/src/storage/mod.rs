//! Reads and writes the daemon's files so that they survive a crash.

pub(crate) mod copy;
pub(crate) mod digests;
pub(crate) mod files;
pub(crate) mod guarded;
pub(crate) mod job_file;
pub(crate) mod json_file;
pub(crate) mod mirrored;
pub(crate) mod space;
pub(crate) mod text;
