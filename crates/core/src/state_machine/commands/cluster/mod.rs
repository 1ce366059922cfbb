//! Commands about the cluster itself: membership, leadership, settings, scopes and the cache.

pub mod advance_authority;
pub mod change_settings;
pub mod close_membership;
pub mod drop_scope;
pub mod fail_handoff;
pub mod form_cluster;
pub mod invalidate_cache;
pub mod join_cluster;
pub mod keep_notified;
pub mod keep_scope;
pub mod move_node;
pub mod open_membership;
pub mod open_term;
pub mod raise_version;
pub mod recover_cluster;
pub mod replace_authority;
pub mod tick;
