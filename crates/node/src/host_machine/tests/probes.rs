//! Tests a host's health probes: which ones are accepted, how old they may be, and how they are
//! counted, reported and described.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.
//!
//! A probe is outdated if it started before the last change on the host (`changed_ms`).

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::PROBE_AGE_MAX;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Report, UnsavedExit,
};
use aegis_updates_model::plans::progress::Step;

use super::harness::{CrashPoint, Harness, new, old, rollback, update};
use crate::host_machine::{
    Action, Failure, FailureKind, HealthProbe, Host, Input, Ledger, advance,
};

#[test]
fn outdated_probe_is_ignored() {
    let mut harness = Harness::new();
    harness.crash();
    let changed_ms = harness.host.memory.changed_ms;
    assert!(
        changed_ms + 1 >= harness.now.ms,
        "a daemon restart should count as a change"
    );
    // Returns whether a probe that started at `at_ms` replaces the stored one.
    let mut is_accepted = |at_ms: u64, stored_probe: Option<HealthProbe>| {
        harness.host.memory.probe = stored_probe;
        let mut probe = harness.probe();
        (probe.at_ms, probe.detail) = (at_ms, Some("this one".to_owned()));
        harness.send(Input::HealthProbe(probe.clone()));
        harness.host.memory.probe == Some(probe)
    };
    let mut stored_probe = Harness::new().probe();
    stored_probe.at_ms = changed_ms + 10;
    // A probe must not be older than the last change, or than the stored probe.
    assert!(!is_accepted(changed_ms - 1, None));
    assert!(is_accepted(changed_ms, None));
    assert!(!is_accepted(
        stored_probe.at_ms - 1,
        Some(stored_probe.clone())
    ));
    assert!(is_accepted(stored_probe.at_ms, Some(stored_probe.clone())));
    assert!(!is_accepted(changed_ms - 1, Some(stored_probe)));
}

#[test]
fn startup_requests_one_probe_at_a_time() {
    let harness = Harness::new();
    let ledger = Ledger::new("node-1".parse().expect("a valid node name"));
    let mut host = Host::new(ledger);
    let mut probe_requests = |input: Input| {
        let actions = advance(&mut host, input, harness.now);
        actions
            .into_iter()
            .filter(|action| *action == Action::HealthProbe)
            .count()
    };
    assert_eq!(probe_requests(Input::Restarted), 1);
    assert_eq!(probe_requests(Input::Tick), 0);
    let mut outdated_probe = harness.probe();
    outdated_probe.at_ms = harness.now.ms - 1;
    assert_eq!(
        probe_requests(Input::HealthProbe(outdated_probe)),
        1,
        "a probe from before the daemon started should be requested again"
    );
    assert_eq!(probe_requests(Input::Tick), 0);
    assert_eq!(probe_requests(Input::HealthProbe(harness.probe())), 0);
    assert_eq!(probe_requests(Input::Tick), 0);
}

#[test]
fn permit_request_needs_recent_probe() {
    for (age_ms, expected_requests) in [(PROBE_AGE_MAX.0, 1), (PROBE_AGE_MAX.0 + 1, 0)] {
        let mut harness = Harness::new();
        harness.send(Input::HealthProbe(harness.probe()));
        harness.now.ms += age_ms;
        // A drain has no files to prepare before it requests its permit.
        harness.commit_intent(Goal::Drain);
        let actions = advance(
            &mut harness.host,
            Input::AppliedState(harness.applied),
            harness.now,
        );
        let is_permit_request = |action: &&Action| matches!(action, Action::RequestPermit(_));
        assert_eq!(
            actions.iter().filter(is_permit_request).count(),
            expected_requests,
            "{age_ms}"
        );
        let requests_probe = actions.contains(&Action::HealthProbe);
        assert_eq!(requests_probe, expected_requests == 0, "{age_ms}");
    }
}

#[test]
fn old_version_counts_as_healthy_before_restart() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        assert!(harness.host.memory.health.healthy_since_ms().is_some());
        harness.run_for(250);
    }
    assert!(harness.host.memory.health.healthy_since_ms().is_some());
}

#[test]
fn report_after_restart_omits_old_process() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Verifying) {
        harness.run_for(250);
    }
    let reported = Database {
        digest: Some(new().digest),
        installed: Some(new().digest),
        version: None,
        healthy: false,
        drained: true,
    };
    assert_eq!(harness.host.ledger.reports.database, Some(reported));
}

#[test]
fn unready_node_is_reported_as_drained() {
    let mut harness = Harness::new();
    let reported = harness.host.ledger.reports.database.as_ref();
    assert_eq!(reported.map(|database| database.drained), Some(false));
    harness.apply_intent(update());
    while harness.ready {
        harness.run_for(250);
    }
    assert!(
        !harness.model.drained,
        "the adapter drains only after the grace period"
    );
    // An external change triggers a report, which includes the database's state.
    harness.model.installed = Digest::of(b"unknown binary");
    harness.send(Input::HealthProbe(harness.probe()));
    let reported = harness.host.ledger.outbox.last().expect("a notice");
    let is_external_change =
        |report: &Report| matches!(report, Report::Noticed(Notice::ExternalChange { .. }));
    assert!(is_external_change(&reported.report) && reported.database.drained);
    assert_eq!(reported.database.installed, Some(harness.model.installed));
}

#[test]
fn own_start_is_not_an_external_change() {
    // The process appears although the start effect reports a failure.
    let mut harness = Harness::new();
    harness.supervised = false;
    harness.revives_before = Some("start");
    harness.failures = vec![("start", Failure::new(FailureKind::TimedOut, "no"))];
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    assert_eq!(harness.notices(), Vec::<&Notice>::new());
    // The daemon crashes after it starts the process.
    let mut harness = Harness::new();
    harness.supervised = false;
    harness.contact = false;
    harness.run_for(15_000);
    harness.model.running = None;
    harness.crash_at = Some(("start", CrashPoint::After));
    harness.run_for(1_000);
    assert_eq!((harness.start_count, harness.crash_at), (1, None));
    harness.contact = true;
    harness.run_for(5_000);
    assert_eq!(harness.notices(), [&Notice::Exited(UnsavedExit::Crash)]);
}

#[test]
fn version_without_health_is_not_serving() {
    let mut probe = Harness::new().probe();
    assert_eq!(probe.healthy_binary(), Some(old()));
    assert!(probe.serves(&old()) && !probe.serves(&new()));
    probe.database.healthy = false;
    assert_eq!(probe.healthy_binary(), None);
    assert!(!probe.serves(&old()));
}

#[test]
fn describe_summarizes_probe() {
    let mut probe = Harness::new().probe();
    assert!(probe.describe().contains("healthy with version 1.0.0"));
    probe.database.healthy = false;
    probe.detail = Some("connection refused".to_owned());
    let unhealthy = "the database is not healthy (connection refused)";
    assert_eq!(probe.describe(), unhealthy);
    probe.process = None;
    let down = "the database is not running (connection refused)";
    assert_eq!(probe.describe(), down);
}

#[test]
fn database_whose_probes_time_out_is_rolled_back() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.response_ms = 2_000;
    harness.run_for(5_000);
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
}
