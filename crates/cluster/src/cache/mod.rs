//! The cache: replicated invalidations, and the values that one member stores (`local`).
//!
//! Each member holds cached values in its own memory. Only the minimum valid cache epoch of each
//! key is replicated, so an invalidation reaches every member through the Raft log.
//!
//! A *cache epoch* is a version number that a cached value carries. A key's *floor* is the lowest
//! epoch that may still be served.

pub mod local;

use serde::{Deserialize, Serialize};

/// The oldest cache epoch from which a value for `key` may be served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheFloor {
    pub key: String,
    /// Never decreases.
    pub epoch: u64,
}
