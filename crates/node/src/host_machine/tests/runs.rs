//! Tests the crash counts that a host derives from its record of the database's runs.
//!
//! The helpers set `Harness::manager` to what systemd and PM2 report in each situation.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Notice;
use serde_json::json;

use super::harness::{Harness, new, old, update};
use crate::host_machine::Ledger;

/// The ways in which probes can see a restart: not at all, or with the database down in between.
const DOWNTIMES_MS: [u64; 2] = [0, 2_000];

fn replace_process(harness: &mut Harness, downtime_ms: u64, is_requested: bool) {
    let binary = harness.model.running.take();
    harness.run_for(downtime_ms);
    harness.model.running = binary.or(Some(harness.model.installed));
    harness.model.pid += 1;
    harness.manager.stopped_by_operator = false;
    harness.manager.started_on_request = is_requested;
    // As under PM2, which also counts requested restarts.
    harness.manager.restarts += 1;
    harness.run_for(1_000);
}

fn kill(harness: &mut Harness) {
    replace_process(harness, 0, false);
}

fn recent_crashes(harness: &Harness) -> u32 {
    harness.disk.recent_crashes(harness.now.ms)
}

#[test]
fn crashes_after_a_plan_count_for_an_hour() {
    for downtime_ms in DOWNTIMES_MS {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        harness.finish();
        harness.applied.is_plan_active = false;
        harness.manager.started_on_request = true;
        for count in 1..=2 {
            harness.run_for(70_000);
            replace_process(&mut harness, downtime_ms, false);
            assert_eq!(recent_crashes(&harness), count);
        }
        harness.crash();
        assert_eq!(recent_crashes(&harness), 2);
        harness.now.ms += 3_550_000;
        assert_eq!(recent_crashes(&harness), 1);
        harness.now.ms += 50_000;
        assert_eq!(recent_crashes(&harness), 0);
        assert_eq!(harness.disk.crash_count(), 2);
    }
}

#[test]
fn requested_restart_is_no_recent_crash() {
    for downtime_ms in DOWNTIMES_MS {
        let mut harness = Harness::new();
        replace_process(&mut harness, downtime_ms, true);
        assert_eq!(recent_crashes(&harness), 0);
    }
}

#[test]
fn requested_stop_is_no_recent_crash_however_the_database_returns() {
    let mut harness = Harness::new();
    harness.manager.stopped_by_operator = true;
    replace_process(&mut harness, 2_000, false);
    assert_eq!(recent_crashes(&harness), 0);
}

#[test]
fn exit_during_a_drain_is_no_crash() {
    let mut harness = Harness::new();
    harness.apply_intent(Goal::Drain);
    harness.run_for(5_000);
    kill(&mut harness);
    assert_eq!(recent_crashes(&harness), 0);
    assert_eq!(harness.disk.crash_count(), 0);
}

#[test]
fn reboot_is_no_crash_and_ends_the_hour() {
    let mut harness = Harness::new();
    kill(&mut harness);
    harness.now.boot = Digest::of(b"next boot");
    harness.model.pid += 1;
    harness.crash();
    harness.run_for(1_000);
    assert_eq!(recent_crashes(&harness), 0);
    assert_eq!(harness.disk.crash_count(), 1);
    kill(&mut harness);
    assert_eq!(recent_crashes(&harness), 1);
}

#[test]
fn restart_without_evidence_is_only_a_possible_crash() {
    let cases: [fn(&mut Harness); 2] = [
        // Configured commands report neither requests nor restarts.
        |harness| harness.model.pid += 1,
        // Only a daemon that has seen both processes recognizes a `pm2 restart`.
        |harness| {
            harness.model.pid += 1;
            harness.manager.restarts += 1;
            harness.crash();
        },
    ];
    for restart in cases {
        let mut harness = Harness::new();
        restart(&mut harness);
        harness.run_for(1_000);
        assert_eq!(recent_crashes(&harness), 0);
        assert_eq!(harness.disk.crash_count(), 1);
    }
}

#[test]
fn restart_plan_resets_both_counts() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    kill(&mut harness);
    assert_eq!(recent_crashes(&harness), 1);
    harness.is_restart_plan = true;
    harness.apply_intent(update());
    harness.finish();
    assert_eq!(harness.start_count, 2);
    assert_eq!(harness.model.running, Some(new().digest));
    assert_eq!(recent_crashes(&harness), 0);
    assert_eq!(harness.disk.crash_count(), 0);
}

#[test]
fn start_by_an_isolated_host_keeps_the_recent_crashes() {
    let mut harness = Harness::new();
    kill(&mut harness);
    harness.contact = false;
    harness.model.running = None;
    harness.run_for(15_000);
    assert_eq!(harness.start_count, 1);
    assert_eq!(recent_crashes(&harness), 1);
    assert_eq!(harness.disk.crash_count(), 0);
}

#[test]
fn crashes_of_another_binary_are_not_recent() {
    let mut harness = Harness::new();
    kill(&mut harness);
    harness.model.installed = new().digest;
    harness.model.running = Some(new().digest);
    kill(&mut harness);
    assert_eq!(recent_crashes(&harness), 0);
}

#[test]
fn crash_count_outgrows_the_record() {
    let mut harness = Harness::new();
    (0..40).for_each(|_| kill(&mut harness));
    assert_eq!(harness.disk.crash_count(), 40);
    assert_eq!(recent_crashes(&harness), 15);
}

/// Release 0.7.0 stored only the count, and the last process that it had counted.
#[test]
fn count_stored_without_runs_continues() {
    for is_exit_counted in [false, true] {
        let mut harness = Harness::new();
        let pid = harness.model.pid + if is_exit_counted { 0 } else { 100 };
        let mut stored = json!(harness.disk);
        let mut latest = stored["known"]["process"].clone();
        latest["pid"] = json!(pid);
        stored["crashes"] = json!({ "binary": old().digest, "count": 3, "latest": latest });
        stored.as_object_mut().unwrap().remove("runs").unwrap();
        harness.disk = serde_json::from_value::<Ledger>(stored).unwrap();
        assert_eq!(harness.disk.crash_count(), 3);

        // An exit is reported only once the restarted daemon knows that a plan is active.
        harness.applied.is_plan_active = true;
        harness.crash();
        harness.run_for(500);
        harness.model.pid += 1;
        harness.run_for(1_000);
        let notices = harness.notices().into_iter();
        let exits = notices.filter(|it| matches!(it, Notice::Exited(_))).count();
        assert_eq!(exits, usize::from(!is_exit_counted));
        assert_eq!(harness.disk.crash_count(), 3 + u32::from(!is_exit_counted));
    }
}
