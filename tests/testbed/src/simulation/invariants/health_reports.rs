//! Simulation checks on decisions that rely on another host's report of a database's health.
//!
//! The leader must not treat a missing report as an unhealthy database. A host must not treat a
//! peer's report from before a restart as proof that the restarted database has rejoined.

use super::quorum_loss::HealthReport;

/// Checks that a leader that fails an updated node as unhealthy has a current report that its
/// database is not serving.
pub fn check_reported_unhealthy(report: &HealthReport) -> Result<(), String> {
    match report.lost_for_ms {
        Some(_) => Ok(()),
        None => Err(format!(
            "failed as unhealthy without an unhealthy report; last reported healthy {} ms ago",
            report.healthy_ago_ms
        )),
    }
}

/// Checks that a host counts its database as rejoined only if its peers saw the database after it
/// was stopped.
pub fn check_seen_after_restart(stopped_ms: u64, seen_ms: u64) -> Result<(), String> {
    if seen_ms > stopped_ms {
        return Ok(());
    }
    Err(format!(
        "counted as rejoined, but its peers last saw it {} ms before it was stopped",
        stopped_ms - seen_ms
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catches_missing_and_stale_health_reports() {
        let report = |lost_for_ms| HealthReport {
            healthy_ago_ms: 9_000,
            lost_for_ms,
        };
        assert_eq!(check_reported_unhealthy(&report(Some(9_000))), Ok(()));
        assert!(check_reported_unhealthy(&report(None)).is_err());
        assert_eq!(check_seen_after_restart(5_000, 6_000), Ok(()));
        assert!(check_seen_after_restart(5_000, 4_500).is_err());
    }
}
