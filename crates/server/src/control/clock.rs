//! Computes outage durations and timestamps from this host's clocks.
//!
//! The functions are pure. Their callers read the clocks through `HostClock`, so that tests can
//! make them jump.

use aegis_updates_cluster::state_machine::state::ClusterMeta;
use aegis_updates_raft::store::{AppendTime, ClockReading};

/// Returns the milliseconds since this host last appended an entry, counting only time during which
/// it was up.
///
/// Within one boot this uses the boot clock, which includes suspend and never jumps. After a reboot
/// it is the time since boot. Only the wall clock could measure more, and a wall-clock jump must
/// not look like an outage.
pub(crate) fn idle_ms(last_append: &AppendTime, now: &ClockReading) -> u64 {
    if last_append.boot_id == now.boot_id {
        return now.boottime_ms.saturating_sub(last_append.boottime_ms);
    }
    now.boottime_ms
}

/// Returns the longest interval without evidence of a quorum. `quorum_times` are the times at which
/// there was such evidence, and the last interval ends at `now`. Returns `None` if there are none.
///
/// An election is such evidence, even if its winner fails before it commits `OpenTerm`. This keeps
/// two short outages from being added together.
pub(crate) fn longest_outage_ms(quorum_times: &[AppendTime], now: &ClockReading) -> Option<u64> {
    let clock_reading = |quorum_time: &AppendTime| ClockReading {
        boot_id: quorum_time.boot_id.clone(),
        boottime_ms: quorum_time.boottime_ms,
        wall_ms: now.wall_ms,
    };
    let ends = quorum_times
        .iter()
        .skip(1)
        .map(clock_reading)
        .chain([now.clone()]);
    let gaps = quorum_times
        .iter()
        .zip(ends)
        .map(|(quorum_time, end)| idle_ms(quorum_time, &end));
    gaps.max()
}

/// Chooses the append from which `estimate_wall_ms` measures in `term`.
///
/// `OpenTerm` adds an outage to the state before `idle_since` counts that entry. Using both would
/// add the outage twice.
pub(crate) fn last_activity(
    meta: &ClusterMeta,
    term: u64,
    idle_since: Option<AppendTime>,
    last_append: Option<AppendTime>,
) -> Option<AppendTime> {
    if meta.term.opened && meta.term.number == term {
        last_append
    } else {
        idle_since
    }
}

/// Estimates the cluster's wall time when clock samples from a majority are unavailable: the log's
/// wall time, plus the time that has certainly passed since.
///
/// `elapsed_ms` is the time since this member applied its last entry. A frozen member may have
/// applied that entry only when it resumed, so the time since the last append is used if it is
/// longer.
pub(crate) fn estimate_wall_ms(
    meta: &ClusterMeta,
    last_append: Option<&AppendTime>,
    now: &ClockReading,
    elapsed_ms: u64,
) -> u64 {
    let is_same_boot = |last_append: &&AppendTime| last_append.boot_id == now.boot_id;
    let idle_ms = last_append
        .filter(is_same_boot)
        .map_or(0, |last_append| idle_ms(last_append, now));
    let since_ms = elapsed_ms.max(idle_ms);
    meta.clock.wall_ms.saturating_add(since_ms)
}

/// Returns the wall clock in Unix milliseconds, as stored in the log. Times before 1970 become 0.
pub(crate) fn wall_ms(now: &ClockReading) -> u64 {
    u64::try_from(now.wall_ms).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn appended(boot_id: &str, boottime_ms: u64) -> AppendTime {
        AppendTime {
            index: 7,
            boot_id: boot_id.to_owned(),
            boottime_ms,
        }
    }

    fn clock_reading(boot_id: &str, boottime_ms: u64, wall_ms: i64) -> ClockReading {
        ClockReading {
            boot_id: boot_id.to_owned(),
            boottime_ms,
            wall_ms,
        }
    }

    #[test]
    fn idle_time_ignores_wall_clock_jumps() {
        for wall_ms in [-1, 5_000, 9_000_000, i64::MAX] {
            let last_append = appended("a", 1_000);
            assert_eq!(
                idle_ms(&last_append, &clock_reading("a", 4_000, wall_ms)),
                3_000
            );
            assert_eq!(
                idle_ms(&last_append, &clock_reading("b", 400, wall_ms)),
                400
            );
        }
    }

    #[test]
    fn outage_counts_once_while_the_store_lags_behind_the_state() {
        // The outage lasted from 1 s to 10 s, when term 2 began.
        for (number, opened, wall_ms) in
            [(1, true, 501_000), (2, false, 501_000), (2, true, 510_000)]
        {
            let mut meta = ClusterMeta::default();
            (meta.term.number, meta.term.opened) = (number, opened);
            meta.clock.wall_ms = wall_ms;
            let (before, after) = (appended("a", 1_000), appended("a", 10_000));
            let since = last_activity(&meta, 2, Some(before), Some(after));
            let now = clock_reading("a", 10_000, 0);
            assert_eq!(estimate_wall_ms(&meta, since.as_ref(), &now, 0), 510_000);
        }
    }

    /// A leader that resumes after being frozen must not stamp entries with the time before the
    /// outage.
    #[test]
    fn late_apply_does_not_set_wall_time_back() {
        let mut meta = ClusterMeta::default();
        meta.clock.wall_ms = 1_000_000;
        let now = clock_reading("a", 10_000, 0);
        let estimate = |meta: &ClusterMeta, boot_id, elapsed_ms| {
            estimate_wall_ms(meta, Some(&appended(boot_id, 1_000)), &now, elapsed_ms)
        };
        assert_eq!(estimate(&meta, "a", 5), 1_009_000);
        assert_eq!(estimate(&meta, "a", 9_500), 1_009_500);
        assert_eq!(estimate(&meta, "b", 5), 1_000_005);
        assert_eq!(estimate_wall_ms(&meta, None, &now, 5), 1_000_005);
    }
}
