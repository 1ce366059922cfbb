//! Commands that manage tokens and administrators.

pub(crate) mod advance_epoch;
pub(crate) mod create_token;
pub(crate) mod replace_admin;
pub(crate) mod revoke_token;
pub(crate) mod rotate_token;
