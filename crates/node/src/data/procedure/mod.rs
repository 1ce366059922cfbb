//! The steps of the data checks, which keep a restart of the database from losing data. Each step
//! gathers facts through the `DataHost` trait, passes them to a pure function in `data::decision`, and
//! carries out the result.
//!
//! ```text
//! rehearse -> protect -> (stop) -> before_start -> (start) -> verify
//!                ^                                    |         |
//!                +----- retry, or another binary -----+---------+
//! ```
//!
//! | Step | Runs | What it does |
//! |---|---|---|
//! | `rehearse` | While the node serves | Tries the binary on a scratch copy, to find a loss early |
//! | `protect` | Before the stop | Shuts clients out, counts the data, and decides what to copy and restore |
//! | `before_start` | While the database is down | Saves a copy of the data directory, and restores the files that `protect` chose |
//! | `verify` | After the start | Counts the data again, and compares the two counts |
//! | `follow_up` | Between restarts | Checks what a crash or another unplanned exit has lost |
//!
//! The steps keep their progress in `Records`, the durable state of the data checks, and store it before
//! each change to the database's files. Any step can therefore be repeated after a crash of the daemon.

pub mod backup;
mod carry;
mod comparison;
mod copies;
mod crashes;
mod export;
#[cfg(test)]
mod finding_tests;
mod follow_up;
pub mod host;
mod manual_stop;
mod other_files;
mod preconditions;
mod prepare;
mod questions;
mod reboot;
mod replacement;
mod restore;
mod save;
mod start;
mod step;
mod tables;
mod unchecked;
mod verify;

pub use self::carry::{catch_up, postpone_import};
pub use self::copies::{check_room, expire_copies, retire_whole_copies, whole_copy_of};
pub use self::follow_up::{confirm_delivery, follow_up};
pub use self::manual_stop::{check_backup_restore, check_stop};
pub use self::prepare::{Prepared, protect, rehearse};
pub use self::reboot::{RebootNote, export_for_reboot};
pub use self::save::Purpose;
pub use self::start::{abandon, before_start};
pub use self::verify::{confirm_reported, verify};
