//! Tests that the current build can read the data that every release has stored.
//!
//! A fixture is the data of a three-node cluster, written by a released build. `record` creates
//! one, and most other modules start real daemons on it.
//! See `docs/internals/released-builds.md`.

mod cluster;
mod encodings;
mod fixture;
mod host_files;
mod interrupted_migration;
mod leave;
mod live_migration;
mod newer_format;
mod open;
mod record;
mod scenario;
