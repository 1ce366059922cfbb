//! Tests the outbox in which a host queues its reports for the Raft log: ordering, resending,
//! dropping and debouncing.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `contact = false` cuts the host off from the cluster,
//! so reports stay in the outbox.
//!
//! A *generation* numbers the work that the leader assigns, and an *answer* is the reported result
//! of that work. A *notice* reports a change outside any work.

use super::harness::{Harness, new, old, stage, update};
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{IntentResult, Notice, Observation, Report};
use crate::host_machine::Input;

fn outbox(rig: &Harness) -> &[Observation] {
    &rig.host.ledger.outbox
}

/// Makes the database unhealthy for `ms`, then healthy for three seconds.
fn flap(rig: &mut Harness, ms: u64) {
    rig.unhealthy.insert(old().digest);
    rig.run_for(ms);
    rig.unhealthy.clear();
    rig.run_for(3_000);
}

#[test]
fn oldest_report_is_resent_every_second() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.proposed.clear();
    rig.apply_intent(stage(None));
    rig.run_for(5_000);
    let oldest = outbox(&rig)[0].sequence;
    assert!(outbox(&rig).len() > 1);
    assert!(rig.proposed.iter().all(|(sequence, _)| *sequence == oldest));
    let gaps = rig.proposed.windows(2).map(|pair| pair[1].1 - pair[0].1);
    let gaps: Vec<u64> = gaps.collect();
    assert!(gaps.len() >= 3, "{gaps:?}");
    assert!(
        gaps.iter().all(|gap| (1_000..1_250).contains(gap)),
        "{gaps:?}"
    );
}

#[test]
fn health_changes_are_debounced() {
    let mut rig = Harness::new();
    let reported = rig.reports.len();
    // Only a change that lasts for a second is reported.
    flap(&mut rig, 750);
    assert_eq!(rig.reports.len(), reported);
    flap(&mut rig, 1_000);
    assert_eq!(
        rig.reports.len(),
        reported + 2,
        "one report for unhealthy and one for healthy"
    );
}

#[test]
fn rejected_report_is_dropped_unless_awaited() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.apply_intent(stage(None));
    rig.run_for(5_000);
    let find_report = |rig: &Harness, wanted: fn(&Report) -> bool| {
        let found = outbox(rig).iter().find(|pending| wanted(&pending.report));
        found.map(|pending| pending.sequence)
    };
    let entered = |report: &Report| matches!(report, Report::Entered(_));
    let answered = |report: &Report| matches!(report, Report::Finished { .. });
    // A rejected step report is dropped.
    let pending = outbox(&rig).len();
    let sequence = find_report(&rig, entered).expect("a step");
    rig.send(Input::ReportRefused { sequence });
    assert_eq!(outbox(&rig).len(), pending - 1);
    // A rejected answer stays while the leader is waiting for it.
    let sequence = find_report(&rig, answered).expect("an answer");
    rig.send(Input::ReportRefused { sequence });
    assert_eq!(find_report(&rig, answered), Some(sequence));
    // It is dropped once the work is withdrawn.
    rig.applied.intent = None;
    rig.send(Input::AppliedState(rig.applied.clone()));
    rig.send(Input::ReportRefused { sequence });
    assert_eq!(find_report(&rig, answered), None);
}

#[test]
fn new_generation_drops_old_reports_but_keeps_notices() {
    let mut rig = Harness::new();
    rig.contact = false;
    flap(&mut rig, 2_000);
    let noticed = |pending: &Observation| matches!(pending.report, Report::Noticed(_));
    assert_eq!(outbox(&rig).len(), 2);
    rig.apply_intent(stage(None));
    rig.run_for(5_000);
    assert!(outbox(&rig).len() > 2);
    rig.apply_intent(Goal::Revert);
    let newest = rig.applied.generation;
    assert_eq!(
        outbox(&rig)
            .iter()
            .filter(|pending| noticed(pending))
            .count(),
        2
    );
    assert!(
        outbox(&rig)
            .iter()
            .all(|pending| pending.generation == newest)
    );
    rig.contact = true;
    assert_eq!(rig.finish(), IntentResult::Reverted);
    rig.run_for(3_000);
    assert!(outbox(&rig).is_empty());
}

#[test]
fn outbox_is_bounded_during_isolation() {
    let mut rig = Harness::new();
    rig.contact = false;
    rig.run_for(1_000);
    // Each flap adds two notices, and the outbox holds 64 reports.
    for _ in 0..31 {
        flap(&mut rig, 2_000);
    }
    assert_eq!(outbox(&rig).len(), 62);
    let first = outbox(&rig)[0].sequence;
    flap(&mut rig, 2_000);
    assert_eq!((outbox(&rig).len(), outbox(&rig)[0].sequence), (64, first));
    flap(&mut rig, 2_000);
    assert_eq!(
        (outbox(&rig).len(), outbox(&rig)[0].sequence),
        (64, first + 2)
    );
}

#[test]
fn health_notices_are_suppressed_except_during_staging() {
    // Returns the notices that a brief outage produces while the named operation is blocked.
    let notices_during = |held: &'static str, goal: Goal| {
        let mut rig = Harness::new();
        rig.hold(held);
        rig.allowed_permits.remove(&PermitKind::Restart);
        rig.apply_intent(goal);
        while !rig.effects.contains(&held) {
            rig.run_for(250);
        }
        let reported = rig.reports.len();
        flap(&mut rig, 2_000);
        let mut reported = rig.reports.split_off(reported);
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
    let mut rig = Harness::new();
    rig.apply_intent(stage(None));
    rig.contact = false;
    rig.applied.sequence = 0;
    rig.run_for(2_000);
    rig.apply_intent(stage(None));
    rig.run_for(2_000);
    let answers = |rig: &Harness| {
        let find_report =
            |pending: &&Observation| matches!(pending.report, Report::Finished { .. });
        let answers = outbox(rig).iter().filter(find_report);
        answers.map(|pending| pending.sequence).collect::<Vec<_>>()
    };
    let first = answers(&rig);
    assert_eq!(first.len(), 1);
    flap(&mut rig, 2_000);
    let repeated = answers(&rig);
    assert!(
        repeated.len() == 1 && repeated > first,
        "{first:?} {repeated:?}"
    );
}

/// An operator can make the leader stop counting a node as being updated (release its slot). The
/// host then sees a new generation without any work.
#[test]
fn change_after_slot_release_uses_newest_generation() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    rig.finish();
    rig.applied.generation = rig.applied.generation.next();
    (rig.applied.intent, rig.applied.result) = (None, None);
    rig.run_for(1_000);
    let reported = rig.reports.len();
    rig.unhealthy.insert(new().digest);
    rig.run_for(3_000);
    let changed = Report::Noticed(Notice::Changed);
    assert_eq!(rig.reports.split_off(reported), [changed]);
}
