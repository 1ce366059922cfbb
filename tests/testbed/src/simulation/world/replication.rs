//! Simulates a database that replicates: it lags for a while after each start, and its leadership
//! moves from member to member.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::fleet::view::Replication;

use super::World;

/// Longer than verification takes, so that a host that ignores the lag finishes too early.
const CATCH_UP_MS: u64 = 4_000;
const LEADER_TENURE_MS: u64 = 40_000;

impl World {
    /// Returns what the database's replication probes report, or `None` if it has none.
    pub fn replication(&self, id: MemberId) -> Option<Replication> {
        if let Some(replicas) = &self.replicas {
            return Some(replicas.replication(self, id));
        }
        let process = self.member(id).host.model.running.as_ref();
        let is_caught_up = process.is_some_and(|process| {
            process.works(self.now) && self.now >= process.started_ms + CATCH_UP_MS
        });
        let leader = (self.now / LEADER_TENURE_MS) as usize % self.members.len();
        self.config.replicates.then(|| Replication {
            group: Box::new(self.group(id)),
            is_leader: is_caught_up && self.index_of(id) == leader,
            caught_up: is_caught_up
                .then_some(())
                .ok_or_else(|| "it lags".to_owned()),
        })
    }

    /// Checks that a host reports an update only after the new binary has caught up (invariant I3).
    /// The report frees the node's slot, so the next node may then stop.
    pub fn check_caught_up(&mut self, id: MemberId, observation: &Observation) {
        let Report::Finished {
            outcome: IntentResult::Updated { .. },
            ..
        } = observation.report
        else {
            return;
        };
        // A repeated report can belong to an earlier restart.
        let work = self.member(id).agent.disk.work.as_ref();
        if work.is_none_or(|work| work.intent.generation != observation.generation) {
            return;
        }
        let history = self.truth.host(id);
        if self.config.replicates && history.caught_up_ms < history.stopped_ms {
            let detail = "reports an update although its database has not caught up".to_owned();
            self.truth.record_check("I3", id, Err(detail));
        }
    }
}
