//! The data that `observer` collects about database processes and their health, with queries on it.

use std::collections::BTreeMap;

use super::process::ProcessInstance;

/// One process that ran on a database's data directory.
#[derive(Debug, Clone)]
pub struct Process {
    pub database: String,
    pub instance: ProcessInstance,
    /// The kernel's start time, with a resolution of 10 ms.
    pub started_at_ms: u64,
    /// When the observer first noticed that the process had exited.
    pub ended_at_ms: Option<u64>,
    /// SHA-256 of `/proc/PID/exe`. `None` until it has been hashed, or if the file could not be
    /// read.
    pub digest: Option<String>,
}

/// The result of probing a database's `/health`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The database returned 200 with the status `healthy` and this version.
    Healthy {
        version: String,
    },
    /// The database returned any other response.
    Unhealthy {
        response: String,
    },
    Unreachable,
}

/// A database's health from `at_ms` until its next change.
#[derive(Debug, Clone)]
pub struct HealthChange {
    pub at_ms: u64,
    pub database: String,
    pub health: Health,
}

/// Everything that the observer has recorded so far.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    pub processes: Vec<Process>,
    pub changes: Vec<HealthChange>,
    /// The number of scans of the process list.
    pub scans: u64,
    /// The longest time between two scans. A process that lived for less than this may have been
    /// missed.
    pub scan_gap_ms_max: u64,
}

impl Observations {
    /// Counts the processes of `database` that started at or after `from_ms`.
    pub fn starts(&self, database: &str, from_ms: u64) -> usize {
        let matching = self
            .processes
            .iter()
            .filter(|process| process.database == database);
        matching
            .filter(|process| process.started_at_ms >= from_ms)
            .count()
    }

    /// Returns the running process of `database`, if there is exactly one.
    pub fn running(&self, database: &str) -> Option<&Process> {
        let mut running = self
            .processes
            .iter()
            .filter(|process| process.database == database && process.ended_at_ms.is_none());
        let first = running.next()?;
        running.next().is_none().then_some(first)
    }

    /// Returns the health of `database` at `at_ms`.
    pub fn health_at(&self, database: &str, at_ms: u64) -> Option<&Health> {
        let mut changes = self.changes.iter();
        let last = changes.rfind(|change| change.database == database && change.at_ms <= at_ms)?;
        Some(&last.health)
    }

    /// Returns the largest number of databases that were down at once in `from_ms..=to_ms`, and
    /// when that first happened. A database counts only after it has been healthy once.
    pub fn max_unavailable(&self, from_ms: u64, to_ms: u64) -> (usize, u64) {
        let mut healthy: BTreeMap<&str, bool> = BTreeMap::new();
        let mut peak = (0, from_ms);
        let mut changes = self.changes.iter().peekable();
        while let Some(change) = changes.next_if(|change| change.at_ms <= to_ms) {
            let is_healthy = matches!(change.health, Health::Healthy { .. });
            if is_healthy || healthy.contains_key(change.database.as_str()) {
                healthy.insert(&change.database, is_healthy);
            }
            let next_ms = changes.peek().map_or(to_ms, |next| next.at_ms);
            let down = healthy.values().filter(|healthy| !**healthy).count();
            if down > peak.0 && next_ms >= from_ms {
                peak = (down, change.at_ms.max(from_ms));
            }
        }
        peak
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(at_ms: u64, database: &str, up: bool) -> HealthChange {
        let health = if up {
            Health::Healthy {
                version: "1.0.0".to_owned(),
            }
        } else {
            Health::Unreachable
        };
        HealthChange {
            at_ms,
            database: database.to_owned(),
            health,
        }
    }

    #[test]
    fn max_unavailable_counts_previously_healthy_databases_in_window() {
        let mut observations = Observations::default();
        assert_eq!(observations.max_unavailable(0, 100), (0, 0));
        // n3 was never healthy, so it does not count as down.
        observations.changes = vec![
            change(1, "n3", false),
            change(2, "n1", true),
            change(3, "n2", true),
            change(10, "n1", false),
            change(20, "n2", false),
            change(25, "n1", true),
            change(30, "n2", true),
        ];
        assert_eq!(observations.max_unavailable(0, 100), (2, 20));
        assert_eq!(observations.max_unavailable(26, 100), (1, 26));
        assert_eq!(observations.max_unavailable(30, 100), (1, 30));
        assert_eq!(observations.max_unavailable(31, 100), (0, 31));
        assert_eq!(observations.max_unavailable(0, 15), (1, 10));
    }
}
