//! Commands that manage tokens and administrators.

pub mod advance_epoch;
pub mod create_token;
pub mod replace_admin;
pub mod revoke_token;
pub mod rotate_token;
