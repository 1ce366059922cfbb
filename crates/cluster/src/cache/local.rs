//! The in-memory LRU cache behind the cache API. Each member has its own, which is lost when the
//! daemon stops.
//!
//! Every value carries a cache epoch, a version number used for invalidation. The cluster
//! replicates only each key's minimum valid epoch, and a value from an earlier epoch is never
//! returned.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The capacity, counting keys and values. Beyond it, the least recently used entries are evicted.
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub struct Cache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<String, Entry>,
    bytes: usize,
    /// A counter that increases with every access, used to order entries by recency.
    access_counter: u64,
    read_count: u64,
    hits: u64,
}

#[derive(Debug)]
struct Entry {
    value: Vec<u8>,
    epoch: u64,
    last_used: u64,
}

/// A cached value and the cache epoch in which it was valid.
pub type CachedValue = (Vec<u8>, u64);

impl Cache {
    /// Returns the value for `key`. If its epoch is below `min_epoch`, evicts it and returns
    /// `None`.
    pub fn get(&self, key: &str, min_epoch: u64) -> Option<CachedValue> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.access_counter += 1;
        entries.read_count += 1;
        let access_number = entries.access_counter;
        if entries.by_key.get(key)?.epoch < min_epoch {
            entries.remove(key);
            return None;
        }
        entries.hits += 1;
        let entry = entries.by_key.get_mut(key)?;
        entry.last_used = access_number;
        Some((entry.value.clone(), entry.epoch))
    }

    /// Stores a value. Returns `false` without storing it if the key has a value from a later
    /// epoch.
    pub fn set(&self, key: String, value: Vec<u8>, epoch: u64) -> bool {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries
            .by_key
            .get(&key)
            .is_some_and(|existing| existing.epoch > epoch)
        {
            return false;
        }
        entries.remove(&key);
        entries.access_counter += 1;
        entries.bytes += key.len() + value.len();
        let access_number = entries.access_counter;
        entries.by_key.insert(
            key,
            Entry {
                value,
                epoch,
                last_used: access_number,
            },
        );
        while entries.bytes > BYTES_MAX {
            let oldest = entries
                .by_key
                .iter()
                .min_by_key(|(_, entry)| entry.last_used);
            let Some(oldest) = oldest.map(|(key, _)| key.clone()) else {
                break;
            };
            entries.remove(&oldest);
        }
        true
    }

    /// Returns the fraction of reads that were hits.
    pub fn hit_ratio(&self) -> f64 {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.hits as f64 / entries.read_count.max(1) as f64
    }
}

impl Entries {
    fn remove(&mut self, key: &str) {
        if let Some(entry) = self.by_key.remove(key) {
            self.bytes -= key.len() + entry.value.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_epochs_are_evicted_and_never_overwrite_newer() {
        let cache = Cache::default();
        assert!(cache.set("row".to_owned(), b"old".to_vec(), 4));
        assert_eq!(cache.get("row", 4), Some((b"old".to_vec(), 4)));
        assert_eq!(cache.get("row", 5), None);
        assert_eq!(cache.hit_ratio(), 0.5);
        assert_eq!(cache.get("row", 0), None, "an invalidated value is evicted");
        assert!(cache.set("row".to_owned(), b"new".to_vec(), 6));
        assert!(!cache.set("row".to_owned(), b"old".to_vec(), 5));
        assert_eq!(cache.get("row", 5), Some((b"new".to_vec(), 6)));
    }

    #[test]
    fn evicts_least_recently_used_at_capacity() {
        let cache = Cache::default();
        // Insert 70 MiB into the 64 MiB cache, while reading key "0" to keep it recently used.
        for number in 0..70 {
            cache.set(format!("{number}"), vec![0; 1 << 20], 1);
            cache.get("0", 0);
        }
        assert!(cache.get("0", 0).is_some() && cache.get("69", 0).is_some());
        assert!(
            cache.get("1", 0).is_none(),
            "the least recently used entry is evicted"
        );
    }
}
