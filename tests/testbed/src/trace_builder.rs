//! Builds a trace, the record of a test run on which the invariants are checked. The inputs are the
//! observer's data about database processes, and the facts (events) in the journal, the cluster's
//! audit log.

use super::journal;
use crate::observations::{Health, Observations};
use crate::trace::{FactEntry, Process, Trace, TraceEvent};

impl Trace {
    /// Adds the observed processes, health changes and longest scan gap.
    pub fn add_observations(&mut self, observations: &Observations) {
        let processes = observations.processes.iter().map(|process| {
            TraceEvent::Process(Process {
                database: process.database.clone(),
                pid: process.instance.pid,
                started_ms: process.started_at_ms,
                ended_ms: process.ended_at_ms,
                sha256: process.digest.clone(),
            })
        });
        self.events.extend(processes);
        let changes = observations
            .changes
            .iter()
            .map(|change| TraceEvent::Health {
                at_ms: change.at_ms,
                database: change.database.clone(),
                version: match &change.health {
                    Health::Healthy { version } => Some(version.clone()),
                    Health::Unhealthy { .. } | Health::Unreachable => None,
                },
            });
        self.events.extend(changes);
        self.events.push(TraceEvent::ScanGap {
            ms: observations.scan_gap_ms_max,
        });
    }

    /// Adds journal records. Pass the journal from its beginning, because the checks need the early
    /// facts about members and the binaries that they saved for rollback.
    pub fn add_facts(&mut self, records: &[journal::Record]) {
        let entries = records.iter().map(|record| {
            TraceEvent::Fact(FactEntry {
                at_ms: record.at_ms,
                index: record.position.0,
                ordinal: record.position.1,
                term: record.term,
                run_ms: record.run_ms,
                actor: record.actor.clone(),
                fact: record.fact.clone(),
            })
        });
        self.events.extend(entries);
    }
}
