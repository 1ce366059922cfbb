//! Remembers the digest of the operator-managed state. It covers every plan and cache floor, and
//! clients poll the list of state snapshots that reports it.

use std::sync::{Arc, Mutex, Weak};

use aegis_updates_cluster::state_machine::managed_state;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::digest::Digest;

/// The last state and its digest. The weak reference keeps a later state from getting the same address.
#[derive(Default)]
pub(crate) struct DigestCache(Mutex<(Weak<State>, Option<Digest>)>);

impl DigestCache {
    /// Returns `None` if the state cannot be encoded.
    pub(crate) fn digest_of(&self, state: &Arc<State>) -> Option<Digest> {
        let (last_state, last_digest) = self.0.locked().clone();
        if last_state.as_ptr() == Arc::as_ptr(state) {
            return last_digest;
        }
        let digest = managed_state::digest(state).ok();
        *self.0.locked() = (Arc::downgrade(state), digest);
        digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_follows_a_changed_state() {
        let cache = DigestCache::default();
        let mut state = Arc::new(State::default());
        let before = cache.digest_of(&state).unwrap();
        assert_eq!(cache.digest_of(&state), Some(before));
        Arc::make_mut(&mut state).head.cache_floor = 1;
        let after = managed_state::digest(&state).unwrap();
        assert_ne!(after, before);
        assert_eq!(cache.digest_of(&state), Some(after));
    }
}
