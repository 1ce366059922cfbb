//! Tests of the explanations and suggested commands that `explain` gives an operator.

use super::table::{Table, name};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::decision::attention::explain;
use crate::decision::waiting::{Wait, WaitKind};
use crate::fleet::view::Heard;
use crate::plans::plan::{Direction, Status};
use crate::plans::progress::{self, Step};
use crate::plans::spec::{Binary, Kind};
use crate::plans::strategy::OnNodeFailure;

fn said(table: &Table) -> Vec<Wait> {
    explain(&table.state, &table.view)
}

fn only(table: &Table) -> Wait {
    let waits = said(table);
    let [wait] = waits.try_into().expect("exactly one wait");
    wait
}

fn commands(wait: &Wait) -> Vec<&str> {
    wait.help.iter().map(|help| help.command.as_str()).collect()
}

fn at_work(step: Step) -> Table {
    let mut table = Table::of(3);
    table.give_slot(2);
    table.progress(2).status = progress::Status::Updating { step: Some(step) };
    table
}

fn runs(table: &mut Table, number: u64, version: &str, digest: &[u8]) {
    let digest = Digest::of(digest);
    let database = &mut table.node(number).database;
    (database.digest, database.installed) = (Some(digest), Some(digest));
    let Heard::Lately { sample, .. } = &mut table.host(number).heard else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    (sample.version, sample.digest) = (Some(version.to_owned()), Some(digest));
}

/// The checks that block the next node all mean only that another node is in progress.
#[test]
fn explain_running_names_the_node_at_work_and_no_gate() {
    assert_eq!(only(&at_work(Step::Restarting)).detail, "n2 is restarting");
}

#[test]
fn explain_silent_says_since_when_and_what_follows() {
    let mut table = at_work(Step::Draining);
    table.silence(2, 120_000);
    let wait = only(&table);
    assert_eq!((wait.for_ms, wait.left_ms), (Some(120_000), Some(180_000)));
    assert_eq!(wait.next.as_deref(), Some("the plan pauses"));
    assert!(commands(&wait).contains(&"aegis-updates cluster remove n2"));
}

/// In a three-node cluster, the two remaining nodes have none to spare, so skipping would not help.
#[test]
fn a_silent_node_is_offered_to_be_skipped_where_that_is_enough() {
    for (nodes, is_enough) in [(3, false), (5, true)] {
        let mut table = Table::of(nodes);
        table.silence(2, 20_000);
        let wait = only(&table);
        let offered = commands(&wait).contains(&"aegis-updates node skip n2");
        assert_eq!(
            (&*wait.code, offered),
            ("host_silent", is_enough),
            "{nodes}"
        );
    }
}

#[test]
fn explain_sick_has_the_last_answer_and_when_it_goes_back() {
    let mut table = at_work(Step::Verifying);
    table.sicken(2, 20_000);
    answers(&mut table, 2, "it answered 503");
    let wait = only(&table);
    assert!(wait.detail.ends_with("not healthy yet: it answered 503"));
    assert_eq!(
        wait.next.as_deref(),
        Some("the node is rolled back to 1.0.0, unless it recovers first")
    );
    assert_eq!(wait.left_ms, Some(120_000));
    table.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    let next = only(&table).next.unwrap();
    assert!(
        next.starts_with("the plan pauses for an operator"),
        "{next}"
    );
}

#[test]
fn explain_silent_also_of_the_node_that_is_next() {
    let mut table = Table::of(3);
    table.silence(2, 20_000);
    let wait = only(&table);
    assert_eq!(
        (wait.code.as_str(), wait.left_ms),
        ("host_silent", Some(280_000))
    );
}

fn answers(table: &mut Table, number: u64, unwell: &str) {
    let Heard::Lately { sample, .. } = &mut table.host(number).heard else {
        panic!("the host should have a recent sample");
    };
    let sample = std::sync::Arc::make_mut(sample);
    sample.remarks.unwell = Some(unwell.to_owned());
}

#[test]
fn why_unhealthy_is_said_with_since_when() {
    let mut table = Table::of(3);
    table.plan().status = Status::Cancelled;
    table.sicken(3, 90_000);
    answers(&mut table, 3, "connection refused");
    let wait = only(&table);
    assert_eq!(wait.kind, WaitKind::NeedsPerson);
    assert!(wait.detail.ends_with("connection refused"), "{wait:?}");
    assert_eq!(wait.for_ms, Some(90_000));
}

#[test]
fn mixed_after_rollback_offers_the_way_back_and_the_way_on() {
    let mut table = Table::of(3);
    for number in 1..=3 {
        runs(&mut table, number, "1.0.0", b"old");
    }
    runs(&mut table, 2, "1.1.0", b"new");
    table.update([2]);
    table.plan().status = Status::Failed;
    let wait = only(&table);
    assert!(wait.detail.contains("1.1.0 on n2"), "{wait:?}");
    let both = ["aegis-updates rollback p-1", "aegis-updates roll 1.1.0"];
    assert_eq!(commands(&wait), both);
}

/// While a host is unreachable, resuming would have no effect.
#[test]
fn resume_in_vain_is_offered_only_when_it_helps() {
    let mut table = Table::of(3);
    table.plan().status = Status::Paused {
        of: Direction::Forward,
        quorum_lost: false,
    };
    let resume = "aegis-updates plan resume p-1";
    assert!(commands(&only(&table)).contains(&resume));
    let well = table.host(3).clone();
    table.silence(3, 400_000);
    let wait = only(&table);
    assert!(!commands(&wait).contains(&resume), "{wait:?}");
    *table.host(3) = well;
    assert!(commands(&only(&table)).contains(&resume));
}

/// An unreachable host may still be running. If it were declared off, it could restart its database
/// while another is down.
#[test]
fn host_is_off_is_suggested_to_nobody() {
    let mut table = at_work(Step::Restarting);
    table.silence(2, 400_000);
    table.silence(3, 400_000);
    let waits = said(&table);
    let mut all = waits.iter().flat_map(commands);
    assert!(all.all(|command| !command.contains("is-off")), "{waits:?}");
}

/// In a rollback plan, `--forward` would misleadingly mean the old version.
#[test]
fn resume_forward_is_no_word_of_a_plan_that_leads_back() {
    let mut table = Table::of(3);
    let plan = table.plan();
    (plan.kind, plan.release) = (Kind::Rollback, None);
    plan.status = Status::Paused {
        of: Direction::Forward,
        quorum_lost: false,
    };
    for number in 1..=3 {
        table.progress(number).target = Some(Binary {
            version: "1.0.0".to_owned(),
            digest: Digest::of(b"old"),
        });
    }
    let wait = only(&table);
    assert!(wait.detail.starts_with("the rollback to 1.0.0 is paused"));
    assert_eq!(wait.help[0].when, "to continue to 1.0.0");
    assert_eq!(commands(&wait), ["aegis-updates plan resume p-1"]);
}

/// A new leader has no samples yet, and must not report every host as unreachable.
#[test]
fn a_young_leader_calls_nobody_silent() {
    let mut table = Table::of(3);
    table.plan().status = Status::Completed;
    *table.host(2) = Default::default();
    assert_eq!(said(&table), []);
    table.host(2).silent_for = Millis(10_000);
    assert_eq!(only(&table).subject.as_deref(), Some(name(2).as_str()));
}
