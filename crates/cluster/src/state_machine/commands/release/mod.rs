//! Commands about releases: the trusted repository, uploads, quarantine, and automatic updates and
//! rollbacks.

pub(crate) mod lift_quarantine;
pub(crate) mod publish_policy;
pub(crate) mod quarantine_release;
pub(crate) mod record_upload;
pub(crate) mod roll_back_revoked;
pub mod roll_newest;
pub(crate) mod schedule_rolls;
pub(crate) mod trust_repository;
pub(crate) mod update_metadata;
