//! Tests an operator's drain, which keeps a node out of client rotation during host maintenance.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, and `finish` runs until it reports a
//! result.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::group::Group;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, old, rollback, update};
use crate::host_machine::{Failure, FailureKind, Input};

/// Returns a host that an operator has drained.
fn drained() -> Harness {
    let mut harness = Harness::new();
    harness.apply_intent(Goal::Drain);
    while !harness.entered_steps().contains(&Step::Drained) {
        harness.run_for(250);
    }
    assert!(harness.model.drained && !harness.ready);
    harness
}

#[test]
fn drain_expires_without_restart() {
    let mut harness = drained();
    harness.run_for(3_600_000);
    assert!(harness.model.drained && !harness.ready && harness.applied.result.is_none());
    // The cluster reports that the drain's duration has elapsed.
    harness.applied.drain_over = true;
    assert_eq!(harness.finish(), IntentResult::Undrained);
    // The database was never restarted, and its binary was never swapped.
    assert_eq!(
        (harness.start_count, harness.passed_commit_point()),
        (0, false)
    );
    harness.assert_clean();
}

#[test]
fn drain_exports_last_and_imports_before_the_undrain() {
    let mut harness = drained();
    assert_eq!(harness.effects.last(), Some(&"flush"));
    harness.crash();
    harness.hold("compare_data");
    harness.applied.drain_over = true;
    harness.run_for(10_000);
    assert!(harness.model.drained && !harness.ready);
    harness.release();
    assert_eq!(harness.finish(), IntentResult::Undrained);
    harness.assert_clean();
}

#[test]
fn failed_export_fails_only_the_drain_of_a_healthy_database() {
    for is_healthy in [true, false] {
        let mut harness = Harness::new();
        harness
            .unhealthy
            .extend((!is_healthy).then(|| old().digest));
        let failure = Failure::new(FailureKind::Transient, "no response");
        harness.failures.push(("flush", failure));
        harness.apply_intent(Goal::Drain);
        harness.run_for(30_000);
        assert_eq!(
            harness.entered_steps().contains(&Step::Drained),
            !is_healthy
        );
        assert_eq!(harness.ready, is_healthy);
        assert!(
            harness
                .reports
                .iter()
                .any(|it| matches!(it, Report::Data { .. }))
        );
    }
}

#[test]
fn refused_stop_fails_the_drain_of_any_database() {
    for is_healthy in [true, false] {
        let mut harness = Harness::new();
        harness
            .unhealthy
            .extend((!is_healthy).then(|| old().digest));
        let refusal = Failure {
            is_refusal: true,
            ..Failure::new(FailureKind::Permanent, "would lose data")
        };
        harness.failures.push(("flush", refusal));
        harness.apply_intent(Goal::Drain);
        assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
        assert!(!harness.entered_steps().contains(&Step::Drained));
        assert!(!harness.model.drained);
    }
}

#[test]
fn drain_accepts_only_the_named_losses_and_only_while_it_lasts() {
    let lost = |model| LostData::new(model, None, LossCause::Restart);
    let mut harness = Harness::new();
    harness.commit_intent(Goal::Drain);
    let policy = DataPolicy::new(&["keys".to_owned()], false).unwrap();
    harness.applied.intent.as_mut().unwrap().data_policy = Some(policy);
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.run_for(30_000);
    harness.send(Input::DataLost(lost("keys")));
    harness.send(Input::DataLost(lost("vault")));
    harness.applied.drain_over = true;
    assert_eq!(harness.finish(), IntentResult::Undrained);
    harness.send(Input::DataLost(lost("keys")));
    harness.run_for(3_000);
    let mut notices = harness.notices();
    notices.retain(|it| matches!(it, Notice::DataLost(_)));
    let expected = ["vault", "keys"].map(|model| Notice::DataLost(lost(model)));
    assert_eq!(notices, expected.each_ref());
}

/// Maintenance such as a kernel update reboots the host and stops the database.
#[test]
fn drain_survives_reboot_and_quorum_loss() {
    let mut harness = drained();
    // The database stops, the host loses contact with the cluster, and then it reboots.
    harness.model.running = None;
    harness.contact = false;
    harness.run_for(60_000);
    harness.now.boot = Digest::of(b"the next boot");
    harness.now.ms = 10_000;
    harness.crash();
    harness.run_for(60_000);
    assert_eq!(
        harness.start_count, 0,
        "only the operator may start a drained database"
    );
    // The operator starts the database, with a new PID. The node stays drained.
    (harness.model.running, harness.model.pid) = (Some(old().digest), 7);
    harness.run_for(60_000);
    assert!(!harness.ready);
    harness.contact = true;
    harness.applied.drain_over = true;
    assert_eq!(harness.finish(), IntentResult::Undrained);
    // None of this is reported as an external change. `Notice::Changed` is only a routine health
    // update.
    let is_unexpected_notice = |report: &Report| match report {
        Report::Noticed(notice) => *notice != Notice::Changed,
        _ => false,
    };
    assert!(
        !harness.reports.iter().any(is_unexpected_notice),
        "{:?}",
        harness.reports
    );
    harness.assert_clean();
}

#[test]
fn drain_of_stopped_database_disables_readiness() {
    let mut harness = Harness::new();
    harness.model.running = None;
    harness.apply_intent(Goal::Drain);
    while !harness.entered_steps().contains(&Step::Drained) {
        harness.run_for(250);
    }
    assert!(!harness.ready);
}

#[test]
fn failed_handover_blocks_a_rollback_only_while_the_database_responds() {
    for (effect, responds) in [("drain", true), ("flush", true), ("drain", false)] {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        harness.finish();
        harness.unhealthy.extend((!responds).then(|| new().digest));
        let refusal = Failure {
            is_refusal: true,
            ..Failure::new(FailureKind::Transient, "no successor")
        };
        harness.failures.push((effect, refusal));
        harness.apply_intent(rollback(false));
        harness.finish();
        let expected = if responds { new() } else { old() };
        assert_eq!(harness.model.running, Some(expected.digest), "{effect}");
    }
}

#[test]
fn database_that_leads_after_its_drain_is_not_stopped() {
    let mut harness = Harness::new();
    harness.replication = Some(Replication {
        is_leader: true,
        caught_up: Ok(()),
        group: Box::new(Group {
            handover: Some(Default::default()),
            ..Group::default()
        }),
    });
    harness.apply_intent(update());
    assert!(matches!(
        harness.finish(),
        IntentResult::GrantReturned { .. }
    ));
    assert_eq!(harness.start_count, 0);
}

#[test]
fn restarts_of_a_drained_database_are_no_crash_loop() {
    let mut harness = drained();
    for _ in 0..2 {
        harness.model.pid += 1;
        harness.run_for(2_000);
    }
    assert!(harness.host.memory.probe.unwrap().database.healthy);
}
