//! Tests host reports: which are accepted, how they change a node's status, and which free its slot
//! in the disruption budget.
//!
//! A generation is the version of a node's intent (desired state). In `report_result`, the last
//! argument is whether the host acted on its permit to restart.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::fleet::observation::{Database, IntentResult, Notice, Observation, Rejoin, Report};
use crate::journal::fact::Fact;
use crate::plans::plan::Status as PlanStatus;
use crate::plans::progress::Step;
use crate::plans::strategy::{OnNodeFailure, Strategy};
use crate::state_machine::commands::{Command, Purpose, RollBackPlan};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{
    PLAN, TestCluster, healthy, name, new_binary, old_binary, updated,
};

/// A strategy that pauses on a failure, so that the failed node's status can be inspected.
fn pausing() -> Strategy {
    Strategy {
        on_node_failure: OnNodeFailure::Pause,
        ..Strategy::default()
    }
}

/// Returns a plan in which `n2` is being updated and may restart its database.
fn granted() -> TestCluster {
    let mut log = TestCluster::rolling(3, pausing());
    log.start_update(2);
    log
}

/// Returns a plan in which `n2` was updated and has been told to roll back.
fn rolling_back() -> TestCluster {
    let mut log = TestCluster::rolling(3, pausing());
    log.update(2);
    let (plan, nodes) = (PLAN, None);
    log.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    let marked = false;
    log.apply_as_leader(log.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: marked,
        },
        &[],
    ));
    log
}

/// The result with which a host gives up an update that it has not started.
fn returned() -> IntentResult {
    let reason = "no permit".to_owned();
    IntentResult::GrantReturned { reason }
}

#[test]
fn foreign_and_stale_reports_are_rejected() {
    let mut log = granted();
    let node = log.node(2).clone();
    let observe = |sequence, generation, report| {
        Command::Observe(Observation {
            node: name(2),
            generation,
            sequence,
            database: node.database.clone(),
            report,
        })
    };
    let changed = || Report::Noticed(Notice::Changed);
    let entered = || Report::Entered(Step::Draining);
    let (next, newest) = (node.sequence + 1, node.generation);
    let older = crate::base::ids::Generation {
        number: newest.number - 1,
        ..newest
    };
    let foreign = Refusal::ForeignReport { node: name(2) };
    assert_eq!(
        log.rejection(3, observe(next, newest, entered())),
        Some(foreign)
    );
    let stale = Refusal::StaleReport { node: name(2) };
    let repeated = log.rejection(2, observe(node.sequence, newest, entered()));
    assert_eq!(repeated, Some(stale));
    let is_stale_generation = |generation, report| {
        let refused = log.rejection(2, observe(next, generation, report));
        matches!(refused, Some(Refusal::StaleGeneration { .. }))
    };
    // No report may come from a future generation. Only a notice may come from an older one.
    assert!(
        is_stale_generation(newest.next(), entered())
            && is_stale_generation(newest.next(), changed())
    );
    assert!(is_stale_generation(older, entered()) && !is_stale_generation(older, changed()));
    assert!(!is_stale_generation(newest, entered()) && !is_stale_generation(newest, changed()));
}

#[test]
fn step_report_must_match_intent() {
    let mut log = TestCluster::staging(3, Strategy::default());
    log.report(2, Report::Entered(Step::Draining)).unwrap();
    assert_eq!(log.node_status(2), "Pending");
    assert!(matches!(log.facts[..], [Fact::StepEntered { .. }]));
    log.report(2, Report::Entered(Step::Staging)).unwrap();
    assert_eq!(log.node_status(2), "Staging");
    // A step that is reported after the result is ignored.
    let mut answered = granted();
    answered.report_result(2, returned(), false).unwrap();
    answered.report(2, Report::Entered(Step::Draining)).unwrap();
    assert_eq!(
        (answered.node_status(2).as_str(), answered.facts.len()),
        ("Staged", 0)
    );
}

#[test]
fn answer_for_wrong_goal_fails_node() {
    let other = Class::VersionMismatch;
    let rejoin = Rejoin::SelfCheck;
    let back = || IntentResult::RolledBack { rejoin };
    let status_after = |mut log: TestCluster, answer| {
        log.report_result(2, answer, true).unwrap();
        log.node_status(2)
    };
    let staging = || TestCluster::staging(3, pausing());
    // Results during an update.
    assert_eq!(
        status_after(granted(), IntentResult::Staged),
        format!("Failed {other}")
    );
    assert_eq!(status_after(granted(), back()), format!("Failed {other}"));
    assert_eq!(status_after(granted(), returned()), "Staged");
    assert_eq!(status_after(granted(), IntentResult::Reverted), "Staged");
    // A result during staging.
    let mut log = staging();
    log.report_result(2, returned(), false).unwrap();
    assert_eq!(
        log.status().name(),
        "Failed",
        "the plan should fail because no node has started its update"
    );
    assert_eq!(log.node_status(2), format!("Failed {other}"));
    // Results during a rollback.
    let needs = format!("NeedsOperator {other}");
    assert_eq!(status_after(rolling_back(), updated()), needs);
    assert_eq!(status_after(rolling_back(), IntentResult::Staged), needs);
    assert_eq!(status_after(rolling_back(), returned()), "RollingBack");
    assert_eq!(
        status_after(rolling_back(), IntentResult::Reverted),
        "RollingBack"
    );
    assert_eq!(
        status_after(rolling_back(), IntentResult::Recovered),
        "RollingBack"
    );
}

#[test]
fn answer_detail_is_journaled() {
    let journaled_detail = |answer| {
        let mut log = granted();
        log.report_result(2, answer, true).unwrap();
        let recorded = log.facts.into_iter().find_map(|fact| match fact {
            Fact::Answered { detail, .. } => Some(detail),
            _ => None,
        });
        recorded.expect("the result should be journaled")
    };
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "no answer".to_owned(),
    };
    let class = Class::HealthGateFailed;
    let recorded = format!("{class} in {}: no answer", Step::Verifying);
    assert_eq!(journaled_detail(failed), Some(recorded));
    assert_eq!(journaled_detail(returned()), Some("no permit".to_owned()));
    assert_eq!(journaled_detail(IntentResult::Reverted), None);
}

#[test]
fn success_requires_healthy_target_digest_and_version() {
    let new = healthy(new_binary());
    let invalid = [
        Database {
            healthy: false,
            ..new.clone()
        },
        Database {
            version: Some("1.0.0".to_owned()),
            ..new.clone()
        },
        Database {
            digest: Some(old_binary().digest),
            ..new.clone()
        },
    ];
    let status_after = |database| {
        let mut log = granted();
        log.node(2).database = database;
        log.report_result(2, updated(), true).unwrap();
        log.node_status(2)
    };
    let with_v = Database {
        version: Some("v1.1.0+build5".to_owned()),
        ..new.clone()
    };
    assert_eq!(
        (status_after(new), status_after(with_v)),
        ("Updated".into(), "Updated".into())
    );
    for database in invalid {
        let failed = format!("Failed {}", Class::HealthGateFailed);
        assert_eq!(status_after(database.clone()), failed, "{database:?}");
    }
    // A rollback succeeds only if the old binary is running.
    let rejoin = Rejoin::SelfCheck;
    let mut back = rolling_back();
    back.report_result(2, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(
        back.node_status(2),
        format!("NeedsOperator {}", Class::HealthGateFailed)
    );
    let mut back = rolling_back();
    back.node(2).database = healthy(old_binary());
    back.report_result(2, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(back.node_status(2), "RolledBack");
}

#[test]
fn slot_is_freed_if_serving_or_untouched() {
    let old = healthy(old_binary());
    let unhealthy = Database {
        healthy: false,
        ..old.clone()
    };
    // Each case is (database, whether the host acted on its restart permit, whether the slot stays
    // held).
    let cases = [
        (old.clone(), true, false),
        (
            Database {
                drained: true,
                ..old.clone()
            },
            true,
            true,
        ),
        (
            Database {
                drained: true,
                ..old.clone()
            },
            false,
            true,
        ),
        (unhealthy.clone(), false, false),
        (unhealthy.clone(), true, true),
        (
            Database {
                digest: None,
                ..unhealthy.clone()
            },
            false,
            true,
        ),
        (
            Database {
                digest: Some(Digest::of(b"new")),
                ..unhealthy
            },
            false,
            true,
        ),
    ];
    for (database, acted, held) in cases {
        let mut log = granted();
        log.node(2).database = database.clone();
        log.report_result(2, returned(), acted).unwrap();
        assert_eq!(log.holds_slot(2), held, "{database:?}, acted: {acted}");
        // A later report for the same generation can still free the slot.
        log.node(2).database = old.clone();
        log.report_result(2, returned(), acted).unwrap();
        assert!(!log.holds_slot(2));
    }
}

#[test]
fn external_change_pauses_plan_once() {
    let detail = || "another file".to_owned();
    let notice = || Report::Noticed(Notice::ExternalChange { detail: detail() });
    let mut log = granted();
    log.report(3, notice()).unwrap();
    assert_eq!(log.node(3).drift, Some(detail()));
    assert!(matches!(
        log.status(),
        PlanStatus::Paused {
            quorum_lost: false,
            ..
        }
    ));
    log.report(2, notice()).unwrap();
    assert_eq!(log.node(2).drift, Some(detail()));
    // If a quorum loss has scheduled a rollback, the pause remembers that loss.
    let mut noticed = TestCluster::rolling(3, pausing());
    noticed.plan().rollback_notice_until_run_ms = Some(9_000);
    noticed.report(3, notice()).unwrap();
    assert!(matches!(
        noticed.status(),
        PlanStatus::Paused {
            quorum_lost: true,
            ..
        }
    ));
    // A host that acted on its own without a quorum is journaled, but does not pause the plan.
    let mut log = granted();
    let acted = Notice::ActedIsolated { detail: detail() };
    log.report(3, Report::Noticed(acted)).unwrap();
    assert!(matches!(log.facts[..], [Fact::ActedIsolated { .. }]));
    assert_eq!(log.status(), PlanStatus::InProgress);
}
