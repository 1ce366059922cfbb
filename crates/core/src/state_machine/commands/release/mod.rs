//! Commands about releases: the trusted repository, uploads, quarantine and scheduled rolls.

pub mod keep_metadata;
pub mod keep_upload;
pub mod leave_revoked;
pub mod lift_quarantine;
pub mod quarantine_release;
pub mod roll_newest;
pub mod schedule_rolls;
pub mod trust_repository;
