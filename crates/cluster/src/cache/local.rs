//! The in-memory LRU cache behind the cache API. Each member has its own, which is lost when the
//! daemon stops.
//!
//! Every value carries a cache epoch, a version number used for invalidation. The cluster
//! replicates only each key's minimum valid epoch, and a value from an earlier epoch is never
//! returned.

use std::sync::{Mutex, PoisonError};

use lru::LruCache;

/// The capacity, counting keys, values and overhead. Beyond it, the least recently used entries are
/// evicted.
const BYTES_MAX: usize = 64 << 20;
/// The approximate memory that an entry needs besides its key and value. Without it, a cache of
/// tiny values would take many times its capacity.
const ENTRY_OVERHEAD: usize = 128;

#[derive(Debug, Default)]
pub struct Cache(Mutex<Entries>);

#[derive(Debug)]
struct Entries {
    by_key: LruCache<String, CachedValue>,
    bytes: usize,
    read_count: u64,
    hits: u64,
}

/// A cached value and the cache epoch in which it was valid.
pub type CachedValue = (Vec<u8>, u64);

impl Cache {
    /// Returns the value for `key`. If its epoch is below `min_epoch`, evicts it and returns
    /// `None`.
    pub fn get(&self, key: &str, min_epoch: u64) -> Option<CachedValue> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.read_count += 1;
        let (value, epoch) = entries.by_key.get(key)?;
        if *epoch < min_epoch {
            entries.remove(key);
            return None;
        }
        let hit = (value.clone(), *epoch);
        entries.hits += 1;
        Some(hit)
    }

    /// Stores a value. Returns `false` without storing it if the key has a value from a later
    /// epoch.
    pub fn set(&self, key: String, value: Vec<u8>, epoch: u64) -> bool {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let existing = entries.by_key.peek(&key);
        if existing.is_some_and(|(_, existing_epoch)| *existing_epoch > epoch) {
            return false;
        }
        entries.remove(&key);
        entries.bytes += entry_size(&key, &value);
        entries.by_key.put(key, (value, epoch));
        while entries.bytes > BYTES_MAX
            && let Some((key, (value, _))) = entries.by_key.pop_lru()
        {
            entries.bytes -= entry_size(&key, &value);
        }
        true
    }

    /// Returns the fraction of reads that were hits.
    pub fn hit_ratio(&self) -> f64 {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.hits as f64 / entries.read_count.max(1) as f64
    }
}

impl Default for Entries {
    fn default() -> Self {
        Self {
            by_key: LruCache::unbounded(),
            bytes: 0,
            read_count: 0,
            hits: 0,
        }
    }
}

impl Entries {
    fn remove(&mut self, key: &str) {
        if let Some((value, _)) = self.by_key.pop(key) {
            self.bytes -= entry_size(key, &value);
        }
    }
}

const fn entry_size(key: &str, value: &[u8]) -> usize {
    key.len() + value.len() + ENTRY_OVERHEAD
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

    /// If each eviction scanned the entries, this test would take minutes.
    #[test]
    fn large_value_evicts_many_small_ones() {
        let cache = Cache::default();
        for number in 0..100_000 {
            cache.set(format!("{number:05}"), vec![0], 1);
        }
        // Leave room for ten small entries.
        let room = 10 * entry_size("00000", &[0]) + entry_size("large", &[]);
        cache.set("large".to_owned(), vec![0; BYTES_MAX - room], 1);
        assert!(cache.get("99989", 0).is_none());
        assert!(cache.get("99990", 0).is_some());
    }
}
