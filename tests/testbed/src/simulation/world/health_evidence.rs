//! Simulates second-hand health information: what the leader has received about each database, and
//! when a database's peers last saw it. Checks that leaders and hosts draw only justified
//! conclusions from it. Violations are recorded under the name `hearsay`.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::commands::{Command, FailNode};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::observation::Rejoin;

use super::World;
use crate::simulation::invariants::health_reports;
use crate::simulation::invariants::quorum_loss::HealthReport;

/// Interval between a database's heartbeats to its peers.
const HEARTBEAT_MS: u64 = 500;

impl World {
    /// Returns what this leader has received about the health of each database.
    pub fn health_evidence(&self, id: MemberId) -> Vec<HealthReport> {
        let member = self.member(id);
        let reports = member.leader_state.iter().flat_map(|leadership| {
            let names = member.state.nodes.keys();
            names.map(|name| leadership.evidence(name, self.now))
        });
        reports.collect()
    }

    /// Checks that the leader has evidence when it fails a node for being unhealthy.
    pub fn check_unhealthy_evidence(&mut self, id: MemberId, command: &Command) {
        let Command::FailNode(FailNode {
            node,
            class: Class::HealthGateFailed,
            detail,
            ..
        }) = command
        else {
            return;
        };
        let leadership = self.member(id).leader_state.as_ref();
        if let (true, Some(leadership)) = (detail.starts_with("unhealthy for"), leadership)
            && let Err(detail) =
                health_reports::check_reported_unhealthy(&leadership.evidence(node, self.now))
        {
            self.oracle
                .record_violation("hearsay", format!("{node}: {detail}"));
        }
    }

    /// Returns when each reachable, healthy peer last saw this host's database, rounded down to a
    /// heartbeat.
    pub fn peer_reports(&self, id: MemberId) -> BTreeMap<String, Option<u64>> {
        let last_seen_ms = self.truth.stopped_and_seen_ms(id).1 / HEARTBEAT_MS * HEARTBEAT_MS;
        self.members
            .iter()
            .filter(|other| other.id != id && !other.removed && other.has_power())
            .filter(|other| {
                self.links.is_connected(other.id, id) && self.links.is_connected(id, other.id)
            })
            .filter(|other| other.host.is_healthy(self.now))
            .map(|other| (other.name.to_string(), Some(last_seen_ms)))
            .collect()
    }

    /// Returns whether the host's current update uses its peers' reports as proof that the
    /// restarted database has rejoined them.
    pub fn relies_on_peers(&self, id: MemberId) -> bool {
        let machine = self.member(id).agent.machine.as_ref();
        let work = machine.and_then(|machine| machine.ledger.work.as_ref());
        work.is_some_and(|work| work.peers.rejoin == Some(Rejoin::Peers))
    }

    /// Called when a host accepts its peers' reports. Checks that they saw its database after it
    /// was stopped.
    pub fn check_rejoin_evidence(&mut self, id: MemberId) {
        let (stopped_ms, seen_ms) = self.truth.stopped_and_seen_ms(id);
        let result = health_reports::check_seen_after_restart(stopped_ms, seen_ms);
        self.truth.record_check("hearsay", id, result);
    }
}
