//! Commands about releases: the trusted repository, uploads, quarantine, and automatic updates and
//! rollbacks.

pub mod lift_quarantine;
pub mod publish_policy;
pub mod quarantine_release;
pub mod record_upload;
pub mod roll_back_revoked;
pub mod roll_newest;
pub mod schedule_rolls;
pub mod trust_repository;
pub mod update_metadata;
