//! Models clients that cache and invalidate values on members, and the leader's cache barrier
//! (I20). The barrier delays a restart permit until the other members have applied the latest
//! invalidation.

use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::HEALTH_AGE_MAX;
use aegis_updates_core::decision::permit::cache_barrier;
use aegis_updates_core::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_core::state_machine::commands::InvalidateCache;

use super::World;
use crate::simulation::invariants::i20;

/// How long a permit request waits at the barrier for new health samples, as in `control`.
const NEXT_SAMPLES_MS: u64 = 1_300;

/// The time and the leader's log indexes when a permit request arrived.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub at_ms: u64,
    pub applied: u64,
    pub invalidated: u64,
}

/// The cache barrier's decision on a permit request.
pub enum Barrier {
    Open,
    Waits,
    Shut(String),
}

impl World {
    /// Reads one key on every member and caches it on a miss. Sometimes invalidates it afterwards.
    pub fn use_caches(&mut self) {
        let key = format!("row {}", self.chance.between(1, 3));
        // The cache epoch is the current second, so a value read now is up to date.
        let epoch = self.now / 1_000;
        for member in self.members.iter().filter(|member| member.is_awake()) {
            let floor = member.state.cache_floor(&key);
            let Some((_, of)) = member.cache.get(&key, floor) else {
                member.cache.set(key.clone(), Vec::new(), epoch);
                continue;
            };
            self.coverage.meets("a cached value is served");
            let judged = i20::served(&self.oracle.orders, member.applied as u64, &key, of);
            self.truth.judged("I20", member.id, judged);
        }
        if !self.chance.percent(40) {
            return;
        }
        let keys = self.chance.percent(80).then_some(key).into_iter().collect();
        self.says("invalidate", InvalidateCache { keys, epoch }.into());
        let slow = self.chance.pick(&self.present()).copied();
        if let Some(slow) = slow.filter(|_| self.faulty() && self.chance.percent(30)) {
            self.member_mut(slow).lags_until_ms = self.now + self.chance.between(2, 14) * 1_000;
        }
    }

    pub fn arrival(&self, leader: MemberId) -> Arrival {
        let head = &self.member(leader).state.head;
        Arrival {
            at_ms: self.now,
            applied: head.applied,
            invalidated: head.invalidated,
        }
    }

    pub fn barrier(
        &mut self,
        leader: MemberId,
        (node, permit): (&NodeName, &Permit),
        arrival: Arrival,
    ) -> Barrier {
        if permit.kind != PermitKind::Restart || arrival.invalidated == 0 {
            return Barrier::Open;
        }
        let (state, view) = (&self.member(leader).state, self.view(leader));
        match cache_barrier(state, &view, node, arrival.invalidated) {
            Ok(()) => Barrier::Open,
            Err(_) if self.now < arrival.at_ms + NEXT_SAMPLES_MS => Barrier::Waits,
            Err(refusal) => {
                self.coverage.meets("the cache barrier refuses a permit");
                Barrier::Shut(format!("{refusal:?}"))
            }
        }
    }

    /// Checks I20 for a permit that is about to be appended. Rollbacks are exempt from the barrier.
    pub fn passed_barrier(
        &mut self,
        leader: MemberId,
        (node, permit): (&NodeName, &Permit),
        arrival: Arrival,
    ) {
        let member = self.member(leader);
        let asks = &member.state.nodes[node];
        let forward = asks.intent.as_ref().filter(|intent| {
            permit.kind == PermitKind::Restart
                && matches!(intent.goal, Goal::Update { returns: false, .. })
        });
        let lead = member.lead.as_ref().filter(|_| self.leads(leader));
        let (Some(intent), Some(lead)) = (forward, lead) else {
            return;
        };
        let is_heard = |name: &NodeName| {
            let newest = lead.known.get(name).and_then(|known| known.newest.as_ref());
            newest.is_some_and(|(at_ms, _)| self.now - at_ms <= HEALTH_AGE_MAX.0)
        };
        let others = self.members.iter();
        let others = others.filter(|other| member.state.nodes.contains_key(&other.name));
        let heard: Vec<(NodeName, u64)> = others
            .filter(|other| other.name != *node && is_heard(&other.name))
            .map(|other| (other.name.clone(), other.applied as u64))
            .collect();
        let since = self.oracle.times.since.get(&(intent.plan, node.clone()));
        let waited_ms = since.map_or(0, |(since_ms, _)| self.now - since_ms);
        let judged = i20::barrier(&self.oracle.orders, arrival.applied, waited_ms, &heard);
        let id = asks.member;
        self.truth.judged("I20", id, judged);
    }
}
