//! Invalidates cached values by raising the minimum cache epoch (the floor) of their keys. Each
//! cached value carries an epoch, and no member serves one whose epoch is below its key's floor.
//!
//! If more than `CACHE_FLOORS_MAX` keys have their own floor, the lowest are merged into the global
//! floor. That invalidates more values than requested, but never serves a stale one.

use aegis_updates_model::base::limits::CACHE_FLOORS_MAX;
use serde::{Deserialize, Serialize};

use crate::cache::CacheFloor;
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidateCache {
    /// The keys to invalidate. An empty list means all keys.
    pub keys: Vec<String>,
    /// The new floor: values with a lower epoch become invalid.
    pub epoch: u64,
}

impl Apply for InvalidateCache {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let epoch = self.epoch;
        let raises_key_floor = |key: &&String| state.cache_floor(key) < epoch;
        let keys: Vec<String> = self.keys.iter().filter(raises_key_floor).cloned().collect();
        let raises_global_floor = self.keys.is_empty() && state.head.cache_floor < epoch;
        if keys.is_empty() && !raises_global_floor {
            return Ok(Reply::Unchanged);
        }
        if raises_global_floor {
            raise_global_floor(state, epoch);
        }
        for key in keys.clone() {
            state.floors.insert(CacheFloor { key, epoch });
        }
        // Too many per-key floors: raise the global floor far enough to absorb the lowest ones.
        if state.floors.len() > CACHE_FLOORS_MAX {
            let mut epochs: Vec<u64> = state.floors.values().map(|floor| floor.epoch).collect();
            epochs.sort_unstable();
            let excess = epochs.len() - CACHE_FLOORS_MAX;
            raise_global_floor(state, epochs.get(excess).copied().unwrap_or(epoch));
        }
        state.head.last_invalidation_index = context.position.index;
        context.facts.push(Fact::CacheInvalidated { keys, epoch });
        Ok(Reply::Done)
    }
}

/// Raises the floor of all keys, and deletes the per-key floors that it covers.
fn raise_global_floor(state: &mut State, epoch: u64) {
    state.head.cache_floor = state.head.cache_floor.max(epoch);
    let global_floor = state.head.cache_floor;
    state.floors.retain(|floor| floor.epoch > global_floor);
}
