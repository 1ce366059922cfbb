//! Stored data of every release must open in this build.
//!
//! A fixture is the data of a three-node cluster, written by a released build. `record` creates
//! one, and the other modules open it. See `docs/compatibility.md`.

mod cluster;
mod encodings;
mod fixture;
mod interrupted_migration;
mod live_migration;
mod newer_format;
mod open;
mod record;
mod scenario;
