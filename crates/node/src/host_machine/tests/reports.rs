//! Tests the outbox in which a host queues its reports for the Raft log: ordering, resending,
//! dropping and debouncing.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` cuts the host off from the cluster,
//! so reports stay in the outbox.

use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Observation, Report};

use super::harness::{Harness, new, old, stage, update};
use crate::host_machine::Input;

fn outbox(harness: &Harness) -> &[Observation] {
    &harness.host.ledger.outbox
}

/// Makes the database unhealthy for `ms`, then healthy for three seconds.
fn flap(harness: &mut Harness, ms: u64) {
    harness.unhealthy.insert(old().digest);
    harness.run_for(ms);
    harness.unhealthy.clear();
    harness.run_for(3_000);
}

#[test]
fn oldest_report_is_resent_every_second() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.proposed.clear();
    harness.apply_intent(stage(None));
    harness.run_for(5_000);
    let oldest = outbox(&harness)[0].sequence;
    assert!(outbox(&harness).len() > 1);
    assert!(
        harness
            .proposed
            .iter()
            .all(|(sequence, _)| *sequence == oldest)
    );
    let gaps = harness
        .proposed
        .windows(2)
        .map(|pair| pair[1].1 - pair[0].1);
    let gaps: Vec<u64> = gaps.collect();
    assert!(gaps.len() >= 3, "{gaps:?}");
    assert!(
        gaps.iter().all(|gap| (1_000..1_250).contains(gap)),
        "{gaps:?}"
    );
}

#[test]
fn health_changes_are_debounced() {
    let mut harness = Harness::new();
    let report_count = harness.reports.len();
    // Only a change that lasts for a second is reported.
    flap(&mut harness, 750);
    assert_eq!(harness.reports.len(), report_count);
    flap(&mut harness, 1_000);
    assert_eq!(
        harness.reports.len(),
        report_count + 2,
        "one report for unhealthy and one for healthy"
    );
}

#[test]
fn rejected_report_is_dropped_unless_awaited() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.apply_intent(stage(None));
    harness.run_for(5_000);
    let find_report = |harness: &Harness, predicate: fn(&Report) -> bool| {
        let matching = outbox(harness)
            .iter()
            .find(|pending| predicate(&pending.report));
        matching.map(|pending| pending.sequence)
    };
    let is_step_report = |report: &Report| matches!(report, Report::Entered(_));
    let is_answer = |report: &Report| matches!(report, Report::Finished { .. });
    // A rejected step report is dropped.
    let pending = outbox(&harness).len();
    let sequence = find_report(&harness, is_step_report).expect("a step");
    harness.send(Input::ReportRefused { sequence });
    assert_eq!(outbox(&harness).len(), pending - 1);
    // A rejected answer stays while the leader is waiting for it.
    let sequence = find_report(&harness, is_answer).expect("an answer");
    harness.send(Input::ReportRefused { sequence });
    assert_eq!(find_report(&harness, is_answer), Some(sequence));
    // It is dropped once the work is withdrawn.
    harness.applied.intent = None;
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.send(Input::ReportRefused { sequence });
    assert_eq!(find_report(&harness, is_answer), None);
}

#[test]
fn change_in_a_rejected_answer_is_reported_again() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(None));
    harness.finish();
    harness.unhealthy.insert(old().digest);
    harness.run_for(3_000);
    // The recovery is reported by repeating the answer, just as the leader withdraws the work.
    harness.contact = false;
    harness.unhealthy.clear();
    harness.run_for(3_000);
    let sequence = outbox(&harness)[0].sequence;
    harness.send(Input::ReportRefused { sequence });
    assert!(outbox(&harness).is_empty());
    harness.commit_intent(Goal::Revert);
    harness.applied.intent = None;
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.run_for(3_000);
    assert!(outbox(&harness).iter().any(|it| it.database.healthy));
}

#[test]
fn state_in_a_notice_is_corrected_after_an_answer() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(None));
    harness.finish();
    harness.run_for(3_000);
    // A daemon that has just started sends a notice before its first probe.
    harness.contact = false;
    harness.host.memory.probe = None;
    let detail = "repaired a file".to_owned();
    harness.send(Input::Repaired { detail });
    assert_eq!(outbox(&harness)[0].database.version, None);
    harness.run_for(3_000);
    let last = outbox(&harness).last().expect("a report");
    assert!(last.database.version.is_some());
}

#[test]
fn new_generation_drops_old_reports_but_keeps_notices() {
    let mut harness = Harness::new();
    harness.contact = false;
    flap(&mut harness, 2_000);
    let is_notice = |pending: &Observation| matches!(pending.report, Report::Noticed(_));
    assert_eq!(outbox(&harness).len(), 2);
    harness.apply_intent(stage(None));
    harness.run_for(5_000);
    assert!(outbox(&harness).len() > 2);
    harness.apply_intent(Goal::Revert);
    let newest = harness.applied.generation;
    assert_eq!(
        outbox(&harness)
            .iter()
            .filter(|pending| is_notice(pending))
            .count(),
        2
    );
    assert!(
        outbox(&harness)
            .iter()
            .all(|pending| pending.generation == newest)
    );
    harness.contact = true;
    assert_eq!(harness.finish(), IntentResult::Reverted);
    harness.run_for(3_000);
    assert!(outbox(&harness).is_empty());
}

fn loss() -> LostData {
    LostData::new("vault", None, LossCause::Restart)
}

/// Removes the host from the cluster and joins it again, so the log has no report from it.
fn rejoin(harness: &mut Harness) {
    harness.disk = harness.disk.clone().reset_for_new_member();
    let losses = std::mem::take(&mut harness.applied.losses);
    harness.applied = Harness::new().applied;
    harness.applied.losses = losses;
    harness.reports.clear();
    harness.contact = true;
    harness.crash();
}

#[test]
fn only_an_undelivered_loss_survives_a_rejoin() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    harness.contact = false;
    let detail = "restarted PM2".to_owned();
    harness.send(Input::Repaired { detail });
    harness.send(Input::DataLost(loss()));

    rejoin(&mut harness);
    assert_eq!(outbox(&harness)[0].database.digest, None);
    harness.run_for(5_000);
    let expected = [Notice::DataLost(loss()), Notice::Changed].map(Report::Noticed);
    assert_eq!(harness.reports, expected);
}

#[test]
fn delivered_loss_is_not_repeated_after_a_rejoin() {
    let mut harness = Harness::new();
    harness.run_for(3_000);
    harness.send(Input::DataLost(loss()));
    harness.run_for(3_000);
    assert_eq!(harness.notices(), [&Notice::DataLost(loss())]);

    rejoin(&mut harness);
    harness.run_for(5_000);
    assert_eq!(harness.reports, [Report::Noticed(Notice::Changed)]);
}

#[test]
fn loss_that_a_recovery_discarded_is_repeated_unless_it_was_acknowledged() {
    for is_acknowledged in [false, true] {
        let mut harness = Harness::new();
        harness.run_for(3_000);
        harness.send(Input::DataLost(loss()));
        harness.run_for(3_000);
        harness.applied.losses.clear();
        if is_acknowledged {
            harness.send(Input::AppliedState(harness.applied.clone()));
        }
        rejoin(&mut harness);
        harness.run_for(5_000);
        assert_eq!(harness.applied.losses.len(), usize::from(!is_acknowledged));
    }
}

#[test]
fn loss_is_delivered_although_a_restored_ledger_reused_its_number() {
    for later_reports in [1, 5] {
        let mut harness = Harness::new();
        harness.run_for(3_000);
        harness.contact = false;
        harness.send(Input::DataLost(loss()));
        let sequence = outbox(&harness)[0].sequence;
        harness.send(Input::ReportRefused { sequence });
        harness.applied.sequence += later_reports;
        harness.contact = true;
        harness.send(Input::AppliedState(harness.applied.clone()));
        harness.run_for(5_000);
        assert_eq!(harness.applied.losses, [loss()]);
    }
}

#[test]
fn outbox_is_bounded_during_isolation() {
    let mut harness = Harness::new();
    harness.contact = false;
    harness.run_for(1_000);
    // Each flap adds two notices, and the outbox holds 64 reports.
    for _ in 0..31 {
        flap(&mut harness, 2_000);
    }
    assert_eq!(outbox(&harness).len(), 62);
    let first = outbox(&harness)[0].sequence;
    flap(&mut harness, 2_000);
    assert_eq!(
        (outbox(&harness).len(), outbox(&harness)[0].sequence),
        (64, first)
    );
    flap(&mut harness, 2_000);
    assert_eq!(
        (outbox(&harness).len(), outbox(&harness)[0].sequence),
        (64, first + 2)
    );
}

#[test]
fn health_notices_are_suppressed_except_during_staging() {
    // Returns the notices that a brief outage produces while the named operation is blocked.
    let notices_during = |blocked_effect: &'static str, goal: Goal| {
        let mut harness = Harness::new();
        harness.hold(blocked_effect);
        harness.allowed_permits.remove(&PermitKind::Restart);
        harness.apply_intent(goal);
        while !harness.effects.contains(&blocked_effect) {
            harness.run_for(250);
        }
        let reported = harness.reports.len();
        flap(&mut harness, 2_000);
        let mut reported = harness.reports.split_off(reported);
        reported.retain(|report| matches!(report, Report::Noticed(_)));
        reported
    };
    assert_eq!(notices_during("flush", update()), []);
    assert_eq!(notices_during("remove_prepared", update()), []);
    let changed = || Report::Noticed(Notice::Changed);
    let stage = stage(Some("http://origin/db"));
    assert_eq!(notices_during("stage", stage), [changed(), changed()]);
}

#[test]
fn repeated_answer_replaces_pending_one() {
    let mut harness = Harness::new();
    harness.apply_intent(stage(None));
    harness.contact = false;
    harness.applied.sequence = 0;
    harness.run_for(2_000);
    harness.apply_intent(stage(None));
    harness.run_for(2_000);
    let answers = |harness: &Harness| {
        let is_answer = |pending: &&Observation| matches!(pending.report, Report::Finished { .. });
        let answers = outbox(harness).iter().filter(is_answer);
        answers.map(|pending| pending.sequence).collect::<Vec<_>>()
    };
    let first = answers(&harness);
    assert_eq!(first.len(), 1);
    flap(&mut harness, 2_000);
    let repeated = answers(&harness);
    assert!(
        repeated.len() == 1 && repeated > first,
        "{first:?} {repeated:?}"
    );
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation without any work.
#[test]
fn change_after_slot_release_uses_newest_generation() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    harness.applied.generation = harness.applied.generation.next();
    (harness.applied.intent, harness.applied.result) = (None, None);
    harness.run_for(1_000);
    let report_count = harness.reports.len();
    harness.unhealthy.insert(new().digest);
    harness.run_for(3_000);
    let changed = Report::Noticed(Notice::Changed);
    assert_eq!(harness.reports.split_off(report_count), [changed]);
}
