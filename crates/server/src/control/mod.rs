//! The control floor: what stands between the replicated core and whoever asks something of it.

pub mod service;
pub mod snapshots;
pub mod watcher;

pub mod cache;
pub mod clock;
pub mod evidence;
pub mod machine;
pub mod member_service;
pub mod notifier;
pub mod own_host;
pub mod peers;
mod recent;
pub mod reconciler;
pub mod releases;
pub mod replica;
pub mod term;
