//! Checks `replication::Watch` against every short history of a database and its listener.

use aegis_updates_node::data::outage::{Outage, SharedReboot};
use aegis_updates_node::data::replication::{Receivers, Sample, Watch};

const EVENTS: u32 = 9;

#[test]
fn every_outage_without_a_listener_is_reported() {
    // Each ternary digit starts or ends the database, starts or ends the listener, or is a sample.
    for history in 0..3_u64.pow(EVENTS) {
        let events = (0..EVENTS).map(|index| history / 3_u64.pow(index) % 3);
        let events: Vec<u64> = [2].into_iter().chain(events).chain([2]).collect();
        let (mut watch, mut processes) = (Watch::default(), [Some(0); 2]);
        let (mut has_missed, mut is_reported) = (false, false);
        for (at_ms, &event) in (0..).zip(&events) {
            if let Some(process) = processes.get_mut(event as usize) {
                *process = process.xor(Some(at_ms));
                has_missed |= processes == [None; 2];
                continue;
            }
            let [database, listener] = processes;
            let note = watch.observe(Sample {
                at_ms,
                receivers: Receivers { database, listener },
                is_diverted: false,
                unanswered_ms: None,
            });
            is_reported |= note.is_some_and(|note| note.loss(false).is_some());
            assert!(is_reported || !has_missed, "R6: no report in {events:?}");
        }
        let has_one_lasted = processes.contains(&Some(0));
        assert!(
            !(is_reported && has_one_lasted),
            "R10: false alarm in {events:?}"
        );
    }
}

/// A daemon samples every second until `daemon_stop`, and again from `BOOT`.
fn outage_of(database_stop: u64, daemon_stop: u64) -> Outage {
    match database_stop < daemon_stop {
        true => Outage::found((database_stop + 1) * 1000, database_stop * 1000),
        false => Outage::found(BOOT * 1000, daemon_stop * 1000),
    }
}

/// This time and all others are in seconds.
const BOOT: u64 = 100;

#[test]
fn reboot_in_a_plan_raises_no_alarm_if_every_peer_was_down_too() {
    // The database starts 10 s after the boot, and the daemon stops at 30.
    for (database_stop, booted, peer_start, is_reported) in [
        (30, BOOT, Some(BOOT + 10), false),
        (28, BOOT, Some(BOOT + 9), false),
        (30, BOOT, None, false),
        (30, BOOT, Some(BOOT + 1), true),
        (20, BOOT, Some(BOOT + 10), true),
        (30, 600, None, true),
        (30, 0, Some(BOOT + 10), true),
    ] {
        let reboot = SharedReboot {
            sampled_unix_ms: 30_000,
            booted_unix_ms: booted * 1000,
            database_started_unix_ms: (BOOT + 10) * 1000,
            first_peer_started_unix_ms: peer_start.map(|it| it * 1000),
        };
        let is_shared = outage_of(database_stop, 30).is_shared_with_peers(reboot);
        assert_eq!(!is_shared, is_reported, "{database_stop} {reboot:?}");
    }
}
