//! Models the clients that cache and invalidate values on the members of the simulated cluster
//! (`World`), and the leader's cache barrier.
//!
//! Invariant I20 requires that no member serves an invalidated value. Each value carries a cache
//! epoch, and an invalidation sets the minimum epoch that may be served. The barrier delays a
//! restart permit until the other members have applied the latest invalidation.

use aegis_updates_cluster::decision::permit::cache_barrier;
use aegis_updates_cluster::state_machine::commands::InvalidateCache;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::intent::{Goal, Permit, PermitKind};

use super::World;
use crate::simulation::invariants::cache_freshness;

/// How long a permit request waits at the barrier for new health samples, as in the real daemon.
const NEXT_SAMPLES_MS: u64 = 1_300;

/// The time and the leader's log indexes when a permit request arrived.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub at_ms: u64,
    pub applied: u64,
    /// The index of the newest cache invalidation, or 0 if there has been none.
    pub invalidation_index: u64,
}

/// The cache barrier's decision on a permit request.
pub enum Barrier {
    Open,
    Waits,
    Rejected(String),
}

impl World {
    /// Reads one key on every member and caches it on a miss. Sometimes invalidates it afterwards.
    pub fn use_caches(&mut self) {
        let key = format!("row {}", self.actor_random.between(1, 3));
        // The cache epoch is the current second, so a value read now is up to date.
        let epoch = self.now / 1_000;
        for member in self.members.iter().filter(|member| member.is_awake()) {
            let min_epoch = member.state.cache_floor(&key);
            let Some((_, cached_epoch)) = member.cache.get(&key, min_epoch) else {
                member.cache.set(key.clone(), Vec::new(), epoch);
                continue;
            };
            self.coverage.record_situation("a cached value is served");
            let result = cache_freshness::check_served_value(
                &self.oracle.history,
                member.applied as u64,
                &key,
                cached_epoch,
            );
            self.truth.record_check("I20", member.id, result);
        }
        if !self.actor_random.percent(40) {
            return;
        }
        // An empty list of keys invalidates all of them.
        let keys = self
            .actor_random
            .percent(80)
            .then_some(key)
            .into_iter()
            .collect();
        self.submit("invalidate", InvalidateCache { keys, epoch }.into());
        // Sometimes make a member lag, so that the barrier has to wait for it.
        let lagging_member = self.actor_random.pick(&self.member_ids()).copied();
        if let Some(lagging_member) =
            lagging_member.filter(|_| self.in_fault_phase() && self.actor_random.percent(30))
        {
            self.member_mut(lagging_member).lags_until_ms =
                self.now + self.actor_random.between(2, 14) * 1_000;
        }
    }

    /// Captures the `Arrival` of a permit request that reaches `leader` now.
    pub fn arrival(&self, leader: MemberId) -> Arrival {
        let head = &self.member(leader).state.head;
        Arrival {
            at_ms: self.now,
            applied: head.applied,
            invalidation_index: head.last_invalidation_index,
        }
    }

    /// Applies the product's cache barrier to a permit request. A blocked request waits for
    /// `NEXT_SAMPLES_MS` and is then rejected.
    pub fn evaluate_barrier(
        &mut self,
        leader: MemberId,
        (node, permit): (&NodeName, &Permit),
        arrival: Arrival,
    ) -> Barrier {
        if permit.kind != PermitKind::Restart || arrival.invalidation_index == 0 {
            return Barrier::Open;
        }
        let (state, view) = (&self.member(leader).state, self.view(leader));
        match cache_barrier(state, &view, node, arrival.invalidation_index) {
            Ok(()) => Barrier::Open,
            Err(_) if self.now < arrival.at_ms + NEXT_SAMPLES_MS => Barrier::Waits,
            Err(refusal) => {
                self.coverage
                    .record_situation("the cache barrier rejects a permit");
                Barrier::Rejected(format!("{refusal:?}"))
            }
        }
    }

    /// Checks I20 for a permit that is about to be appended. Rollbacks are exempt from the barrier.
    pub fn check_barrier_passed(
        &mut self,
        leader: MemberId,
        (node, permit): (&NodeName, &Permit),
        arrival: Arrival,
    ) {
        let member = self.member(leader);
        let requester = &member.state.nodes[node];
        let update_intent = requester.intent.as_ref().filter(|intent| {
            permit.kind == PermitKind::Restart
                && matches!(
                    intent.goal,
                    Goal::Update {
                        is_rollback_plan: false,
                        ..
                    }
                )
        });
        let leader_memory = member.leader_state.as_ref().filter(|_| self.leads(leader));
        let (Some(intent), Some(leader_memory)) = (update_intent, leader_memory) else {
            return;
        };
        // Collect the true applied index of every other host with a recent health sample.
        let is_reachable = |name: &NodeName| {
            let newest = leader_memory
                .host_evidence
                .get(name)
                .and_then(|known| known.newest.as_ref());
            newest.is_some_and(|(at_ms, _)| self.now - at_ms <= HEALTH_AGE_MAX.0)
        };
        let others = self.members.iter();
        let others = others.filter(|other| member.state.nodes.contains_key(&other.name));
        let reachable: Vec<(NodeName, u64)> = others
            .filter(|other| other.name != *node && is_reachable(&other.name))
            .map(|other| (other.name.clone(), other.applied as u64))
            .collect();
        let since = self
            .oracle
            .times
            .node_status_since
            .get(&(intent.plan, node.clone()));
        let waited_ms = since.map_or(0, |(since_ms, _)| self.now - since_ms);
        let result = cache_freshness::check_barrier(
            &self.oracle.history,
            arrival.applied,
            waited_ms,
            &reachable,
        );
        let id = requester.member;
        self.truth.record_check("I20", id, result);
    }
}
