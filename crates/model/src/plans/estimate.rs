//! Estimates how long a plan takes, for its preview, its progress and its rollback.

use std::collections::BTreeSet;

use super::balancer_waits::BalancerWait;
use super::deadlines::Deadlines;
use super::strategy::Strategy;
use crate::base::duration::Millis;
use crate::fleet::view::Remarks;

/// The typical time to stop, start and verify a database, and for its peers to see it again.
const TYPICAL_RESTART: Millis = Millis::seconds(5);

/// What is known about the update of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pace {
    /// The forecast of its last rehearsal.
    pub restart_ms: Option<u64>,
    pub skips_balancer_waits: bool,
    /// The load balancers acknowledge a change of readiness, which ends each wait for them.
    pub balancers_acknowledge: bool,
}

/// Returns the time for these nodes, `at_once` at a time, if nothing blocks or fails. `optional` are
/// the waits that a host may skip.
pub fn duration(
    nodes: &[Pace],
    at_once: u32,
    deadlines: &Deadlines,
    optional: &BTreeSet<BalancerWait>,
) -> Millis {
    let node_ms = |pace: &Pace| {
        let restart_ms = pace.restart_ms.unwrap_or(0).max(TYPICAL_RESTART.0);
        [BalancerWait::DrainGrace, BalancerWait::ReadySettle]
            .into_iter()
            .filter(|_| !pace.balancers_acknowledge)
            .filter(|wait| !(pace.skips_balancer_waits && optional.contains(wait)))
            .map(|wait| wait.duration(deadlines).0)
            .chain([deadlines.soak.0])
            .fold(restart_ms, u64::saturating_add)
    };
    let batches = nodes.chunks(at_once.max(1) as usize);
    let slowest = batches.filter_map(|batch| batch.iter().map(node_ms).max());
    Millis(slowest.fold(0, u64::saturating_add))
}

/// Returns the time to roll back an update with this `strategy`, from each host's report, if it has
/// one. The hosts rehearse at the same time, before the first restart.
pub fn rollback_duration(
    reports: &[Option<&Remarks>],
    strategy: &Strategy,
    optional: &BTreeSet<BalancerWait>,
) -> Millis {
    let rehearsals = reports
        .iter()
        .flatten()
        .filter_map(|it| it.rollback_rehearsal_ms);
    let paces = reports
        .iter()
        .map(|it| it.map_or_else(Pace::default, Remarks::rollback_pace));
    let deadlines = strategy.deadlines.for_rollback();
    let restarts = duration(
        &Vec::from_iter(paces),
        strategy.max_unavailable,
        &deadlines,
        optional,
    );
    Millis(restarts.0.saturating_add(rehearsals.max().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledging_balancers_end_even_the_waits_that_a_plan_sets() {
        let deadlines = Deadlines::default();
        let estimate = |balancers_acknowledge| {
            let pace = Pace {
                balancers_acknowledge,
                ..Pace::default()
            };
            duration(&[pace], 1, &deadlines, &BTreeSet::new()).0
        };
        let waits_ms = deadlines.drain_grace.0 + deadlines.ready_settle.0;
        assert_eq!(estimate(true), TYPICAL_RESTART.0 + deadlines.soak.0);
        assert_eq!(estimate(false), estimate(true) + waits_ms);
    }
}
