//! Tests a host's health probes: which ones are accepted, how old they may be, and how they are
//! counted, reported and described.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.
//!
//! A *permit* is a short lease that a host needs from the leader before it drains or restarts its
//! database. A probe is outdated if it started before the last change on the host (`changed_ms`).

use super::harness::{CrashPoint, Harness, new, old, update};
use crate::base::digest::Digest;
use crate::base::limits::PROBE_AGE_MAX;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{Database, IntentResult, Notice, Report};
use crate::host_machine::{
    Action, Failure, FailureKind, HealthProbe, Host, Input, Ledger, advance,
};
use crate::plans::progress::Step;

#[test]
fn outdated_probe_is_ignored() {
    let mut rig = Harness::new();
    rig.crash();
    let changed_ms = rig.host.memory.changed_ms;
    assert!(
        changed_ms + 1 >= rig.now.ms,
        "a daemon restart should count as a change"
    );
    // Returns whether a probe that started at `at_ms` replaces the stored one.
    let mut is_accepted = |at_ms: u64, known: Option<HealthProbe>| {
        rig.host.memory.probe = known;
        let mut probe = rig.probe();
        (probe.at_ms, probe.detail) = (at_ms, Some("this one".to_owned()));
        rig.send(Input::HealthProbe(probe.clone()));
        rig.host.memory.probe == Some(probe)
    };
    let mut known = Harness::new().probe();
    known.at_ms = changed_ms + 10;
    // A probe must not be older than the last change, or than the stored probe.
    assert!(!is_accepted(changed_ms - 1, None));
    assert!(is_accepted(changed_ms, None));
    assert!(!is_accepted(known.at_ms - 1, Some(known.clone())));
    assert!(is_accepted(known.at_ms, Some(known.clone())));
    assert!(!is_accepted(changed_ms - 1, Some(known)));
}

#[test]
fn startup_requests_one_probe_at_a_time() {
    let rig = Harness::new();
    let ledger = Ledger::new("node-1".parse().expect("a valid node name"));
    let mut host = Host::new(ledger);
    let mut probe_requests = |input: Input| {
        let actions = advance(&mut host, input, rig.now);
        actions
            .into_iter()
            .filter(|it| *it == Action::HealthProbe)
            .count()
    };
    assert_eq!(probe_requests(Input::Restarted), 1);
    assert_eq!(probe_requests(Input::Tick), 0);
    let mut early = rig.probe();
    early.at_ms = rig.now.ms - 1;
    assert_eq!(
        probe_requests(Input::HealthProbe(early)),
        1,
        "a probe from before the daemon started should be requested again"
    );
    assert_eq!(probe_requests(Input::Tick), 0);
    assert_eq!(probe_requests(Input::HealthProbe(rig.probe())), 0);
    assert_eq!(probe_requests(Input::Tick), 0);
}

#[test]
fn permit_request_needs_recent_probe() {
    for (age_ms, asks) in [(PROBE_AGE_MAX.0, 1), (PROBE_AGE_MAX.0 + 1, 0)] {
        let mut rig = Harness::new();
        rig.send(Input::HealthProbe(rig.probe()));
        rig.now.ms += age_ms;
        // A drain has no files to prepare before it requests its permit.
        rig.commit_intent(Goal::Drain);
        let actions = advance(&mut rig.host, Input::AppliedState(rig.applied), rig.now);
        let permits = |action: &&Action| matches!(action, Action::RequestPermit(_));
        assert_eq!(actions.iter().filter(permits).count(), asks, "{age_ms}");
        let probes = actions.contains(&Action::HealthProbe);
        assert_eq!(probes, asks == 0, "{age_ms}");
    }
}

#[test]
fn old_version_counts_as_healthy_before_restart() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        assert!(rig.host.memory.healthy_since_ms.is_some());
        rig.run_for(250);
    }
    assert!(rig.host.memory.healthy_since_ms.is_some());
}

#[test]
fn report_after_restart_omits_old_process() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Verifying) {
        rig.run_for(250);
    }
    let reported = Database {
        digest: Some(new().digest),
        installed: Some(new().digest),
        version: None,
        healthy: false,
        drained: true,
    };
    assert_eq!(rig.host.ledger.reported, Some(reported));
}

#[test]
fn unready_node_is_reported_as_drained() {
    let mut rig = Harness::new();
    let reported = rig.host.ledger.reported.as_ref();
    assert_eq!(reported.map(|database| database.drained), Some(false));
    rig.apply_intent(update());
    while rig.ready {
        rig.run_for(250);
    }
    assert!(
        !rig.drained,
        "the adapter drains only after the grace period"
    );
    // An external change triggers a report, which includes the database's state.
    rig.installed = Digest::of(b"unknown binary");
    rig.send(Input::HealthProbe(rig.probe()));
    let reported = rig.host.ledger.outbox.last().expect("a notice");
    let noticed =
        |report: &Report| matches!(report, Report::Noticed(Notice::ExternalChange { .. }));
    assert!(noticed(&reported.report) && reported.database.drained);
}

#[test]
fn own_start_is_not_an_external_change() {
    // The process appears although the start effect reports a failure.
    let mut rig = Harness::new();
    rig.supervised = false;
    rig.revives_before = Some("start");
    rig.failures = vec![("start", Failure::new(FailureKind::TimedOut, "no"))];
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    assert_eq!(rig.notices(), Vec::<&Notice>::new());
    // The daemon crashes after it starts the process.
    let mut rig = Harness::new();
    rig.supervised = false;
    rig.contact = false;
    rig.run_for(15_000);
    rig.running = None;
    rig.crash_at = Some(("start", CrashPoint::After));
    rig.run_for(1_000);
    assert_eq!((rig.starts, rig.crash_at), (1, None));
    rig.contact = true;
    rig.run_for(5_000);
    assert_eq!(rig.notices(), Vec::<&Notice>::new());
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
