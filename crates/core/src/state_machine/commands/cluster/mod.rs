//! Commands about the cluster itself: membership, leadership, settings, scopes and the cache.

pub mod advance_ca_rotation;
pub mod change_settings;
pub mod close_membership;
pub mod drop_scope;
pub mod form_cluster;
pub mod invalidate_cache;
pub mod join_cluster;
pub mod open_membership;
pub mod open_term;
pub mod put_scope;
pub mod raise_version;
pub mod record_handoff_failure;
pub mod record_notified;
pub mod recover_cluster;
pub mod start_ca_rotation;
pub mod tick;
pub mod update_addresses;
