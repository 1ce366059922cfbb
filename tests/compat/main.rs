//! Tests that the current build can read the data that every release has stored.
//!
//! A fixture is the data of a three-node cluster, written by a released build. `record` creates
//! one, `table` lists them, and most other modules start real daemons on them.
//! See `docs/internals/released-builds.md`.

mod backup;
mod cluster;
mod conversion;
mod encodings;
mod fields;
mod fixture;
mod host_files;
mod interrupted_migration;
mod leave;
mod network;
mod newer_format;
mod open;
mod record;
mod recovery;
mod responses;
mod scenario;
mod store;
mod stored_fields;
mod table;
