//! The steps of the data checks. Each gathers facts from the host, asks `decision` or
//! `verification`, and carries out the result.
//!
//! ```text
//! rehearse -> protect -> (stop) -> before_start -> (start) -> verify
//!                ^                                    |         |
//!                +-- retry, replacement or rollback --+---------+
//! ```
//!
//! The records are stored before each change to the files, so any step can be repeated after a
//! crash. Between restarts, `follow_up` checks each exit of the database.

mod carry;
mod comparison;
mod copies;
mod crashes;
#[cfg(test)]
mod finding_tests;
mod follow_up;
pub mod host;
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
pub use self::prepare::{Prepared, protect, rehearse};
pub use self::reboot::{RebootNote, check_backup_restore, check_stop, export_for_reboot};
pub use self::save::Purpose;
pub use self::start::{abandon, before_start};
pub use self::verify::{confirm_reported, verify};
