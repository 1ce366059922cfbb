//! Commands about the cluster itself: membership, leadership, settings, scopes and the cache.

pub(crate) mod advance_ca_rotation;
pub(crate) mod change_settings;
pub(crate) mod close_membership;
pub(crate) mod drop_scope;
pub(crate) mod edit_scope;
pub(crate) mod form_cluster;
pub(crate) mod invalidate_cache;
pub(crate) mod join_cluster;
pub mod open_membership;
pub(crate) mod open_term;
pub(crate) mod put_scope;
pub(crate) mod record_handoff_failure;
pub(crate) mod record_notified;
pub(crate) mod recover_cluster;
pub(crate) mod start_ca_rotation;
pub(crate) mod tick;
pub(crate) mod update_addresses;
