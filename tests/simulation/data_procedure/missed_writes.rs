//! Checks `replication::Watch` against every short history of a database and its listener.

use aegis_updates_core::data::replication::{Receivers, Sample, Watch};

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
