//! Builds a trace from the observer's data and the journal.

use super::journal;
use super::record::{Health, Record};
use super::tape::{Line, Process, Tape, Written};

impl Tape {
    /// Adds the observed processes, health changes and longest scan gap.
    pub fn add_seen(&mut self, seen: &Record) {
        let processes = seen.processes.iter().map(|process| {
            Line::Process(Process {
                database: process.database.clone(),
                pid: process.life.pid,
                started_ms: process.started_at_ms,
                ended_ms: process.ended_at_ms,
                sha256: process.digest.clone(),
            })
        });
        self.lines.extend(processes);
        let changes = seen.changes.iter().map(|change| Line::Health {
            at_ms: change.at_ms,
            database: change.database.clone(),
            version: match &change.health {
                Health::Healthy { version } => Some(version.clone()),
                Health::Sick { .. } | Health::Silent => None,
            },
        });
        self.lines.extend(changes);
        self.lines.push(Line::Gap {
            ms: seen.scan_gap_ms_max,
        });
    }

    /// Adds journal records. Pass the journal from its beginning, because the rules need the early
    /// facts about members and their rollback targets.
    pub fn add_facts(&mut self, records: &[journal::Record]) {
        let written = records.iter().map(|record| {
            Line::Fact(Written {
                at_ms: record.at_ms,
                index: record.place.0,
                ordinal: record.place.1,
                term: record.term,
                run_ms: record.run_ms,
                actor: record.actor.clone(),
                fact: record.fact.clone(),
            })
        });
        self.lines.extend(written);
    }
}
