//! Tests host reports: which are accepted, how they change a node's status, and which free its slot
//! in the disruption budget.
//!
//! A generation is the version of a node's intent. In `report_result`, the last argument is whether
//! the host acted on its permit to restart.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Rejoin, Report,
};
use aegis_updates_model::plans::plan::Status as PlanStatus;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};

use crate::journal::fact::Fact;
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
    let mut cluster = TestCluster::rolling(3, pausing());
    cluster.start_update(2);
    cluster
}

/// Returns a plan in which `n2` was updated and has been told to roll back.
fn rolling_back() -> TestCluster {
    let mut cluster = TestCluster::rolling(3, pausing());
    cluster.update(2);
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }))
        .unwrap();
    let marked = false;
    cluster.apply_as_leader(cluster.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: marked,
        },
        &[],
    ));
    cluster
}

/// The result with which a host gives up an update that it has not started.
fn returned() -> IntentResult {
    let reason = "no permit".to_owned();
    IntentResult::GrantReturned { reason }
}

#[test]
fn foreign_and_stale_reports_are_rejected() {
    let mut cluster = granted();
    let node = cluster.node(2).clone();
    let observe = |sequence, generation, report| {
        Command::Observe(Observation {
            node: name(2),
            generation,
            sequence,
            database: node.database.clone(),
            report,
            outlook: None,
        })
    };
    let changed = || Report::Noticed(Notice::Changed);
    let entered = || Report::Entered(Step::Draining);
    let (next, newest) = (node.sequence + 1, node.generation);
    let older = aegis_updates_model::base::ids::Generation {
        number: newest.number - 1,
        ..newest
    };
    let foreign = Refusal::ForeignReport { node: name(2) };
    assert_eq!(
        cluster.rejection(3, observe(next, newest, entered())),
        Some(foreign)
    );
    let stale = Refusal::StaleReport { node: name(2) };
    let repeated = cluster.rejection(2, observe(node.sequence, newest, entered()));
    assert_eq!(repeated, Some(stale));
    let is_stale_generation = |generation, report| {
        let refused = cluster.rejection(2, observe(next, generation, report));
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
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster.report(2, Report::Entered(Step::Draining)).unwrap();
    assert_eq!(cluster.node_status(2), "Pending");
    assert!(matches!(cluster.facts[..], [Fact::StepEntered { .. }]));
    cluster.report(2, Report::Entered(Step::Staging)).unwrap();
    assert_eq!(cluster.node_status(2), "Staging");
    // A step that is reported after the result is ignored.
    let mut finished = granted();
    finished.report_result(2, returned(), false).unwrap();
    finished.report(2, Report::Entered(Step::Draining)).unwrap();
    assert_eq!(
        (finished.node_status(2).as_str(), finished.facts.len()),
        ("Staged", 0)
    );
}

#[test]
fn answer_for_wrong_goal_fails_node() {
    let mismatch = Class::VersionMismatch;
    let rejoin = Rejoin::SelfCheck;
    let rolled_back = || IntentResult::RolledBack { rejoin };
    let status_after = |mut cluster: TestCluster, intent_result| {
        cluster.report_result(2, intent_result, true).unwrap();
        cluster.node_status(2)
    };
    let staging = || TestCluster::staging(3, pausing());
    // Results during an update.
    assert_eq!(
        status_after(granted(), IntentResult::Staged),
        format!("Failed {mismatch}")
    );
    assert_eq!(
        status_after(granted(), rolled_back()),
        format!("Failed {mismatch}")
    );
    assert_eq!(status_after(granted(), returned()), "Staged");
    assert_eq!(status_after(granted(), IntentResult::Reverted), "Staged");
    // A result during staging.
    let mut cluster = staging();
    cluster.report_result(2, returned(), false).unwrap();
    assert_eq!(
        cluster.status().name(),
        "Failed",
        "the plan should fail because no node has started its update"
    );
    assert_eq!(cluster.node_status(2), format!("Failed {mismatch}"));
    // Results during a rollback.
    let needs_operator = format!("NeedsOperator {mismatch}");
    assert_eq!(status_after(rolling_back(), updated()), needs_operator);
    assert_eq!(
        status_after(rolling_back(), IntentResult::Staged),
        needs_operator
    );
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
    let journaled_detail = |intent_result| {
        let mut cluster = granted();
        cluster.report_result(2, intent_result, true).unwrap();
        let recorded = cluster.facts.into_iter().find_map(|fact| match fact {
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
        let mut cluster = granted();
        cluster.node(2).database = database;
        cluster.report_result(2, updated(), true).unwrap();
        cluster.node_status(2)
    };
    let with_version_prefix = Database {
        version: Some("v1.1.0+build5".to_owned()),
        ..new.clone()
    };
    assert_eq!(
        (status_after(new), status_after(with_version_prefix)),
        ("Updated".into(), "Updated".into())
    );
    for database in invalid {
        let failed = format!("Failed {}", Class::HealthGateFailed);
        assert_eq!(status_after(database.clone()), failed, "{database:?}");
    }
    // A rollback succeeds only if the old binary is running.
    let rejoin = Rejoin::SelfCheck;
    let mut rollback = rolling_back();
    rollback
        .report_result(2, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(
        rollback.node_status(2),
        format!("NeedsOperator {}", Class::HealthGateFailed)
    );
    let mut rollback = rolling_back();
    rollback.node(2).database = healthy(old_binary());
    rollback
        .report_result(2, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(rollback.node_status(2), "RolledBack");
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
        let mut cluster = granted();
        cluster.node(2).database = database.clone();
        cluster.report_result(2, returned(), acted).unwrap();
        assert_eq!(cluster.holds_slot(2), held, "{database:?}, acted: {acted}");
        // A later report for the same generation can still free the slot.
        cluster.node(2).database = old.clone();
        cluster.report_result(2, returned(), acted).unwrap();
        assert!(!cluster.holds_slot(2));
    }
}

#[test]
fn external_change_pauses_plan_once() {
    let detail = || "another file".to_owned();
    let notice = || Report::Noticed(Notice::ExternalChange { detail: detail() });
    let mut cluster = granted();
    cluster.report(3, notice()).unwrap();
    assert_eq!(cluster.node(3).drift, Some(detail()));
    assert!(matches!(
        cluster.status(),
        PlanStatus::Paused {
            quorum_lost: false,
            ..
        }
    ));
    cluster.report(2, notice()).unwrap();
    assert_eq!(cluster.node(2).drift, Some(detail()));
    // If a quorum loss has scheduled a rollback, the pause remembers that loss.
    let mut rollback_scheduled = TestCluster::rolling(3, pausing());
    rollback_scheduled.plan().rollback_notice_until_run_ms = Some(9_000);
    rollback_scheduled.report(3, notice()).unwrap();
    assert!(matches!(
        rollback_scheduled.status(),
        PlanStatus::Paused {
            quorum_lost: true,
            ..
        }
    ));
    // A host that acted on its own without a quorum is journaled, but does not pause the plan.
    let mut cluster = granted();
    let acted = Notice::ActedIsolated { detail: detail() };
    cluster.report(3, Report::Noticed(acted)).unwrap();
    assert!(matches!(cluster.facts[..], [Fact::ActedIsolated { .. }]));
    assert_eq!(cluster.status(), PlanStatus::InProgress);
}

#[test]
fn plan_clears_drift_if_it_chooses_the_binary_or_allows_drift() {
    for (kind, allow_drift, is_cleared) in [
        (Kind::Update, false, true),
        (Kind::Rollback, false, true),
        (Kind::Restart, false, false),
        (Kind::Restart, true, true),
    ] {
        let mut cluster = granted();
        cluster.plan().kind = kind;
        cluster.plan().strategy.allow_drift = allow_drift;
        let progress = cluster.plan().nodes.get_mut(&name(2)).unwrap();
        progress.target = Some(new_binary());
        cluster.node(2).drift = Some("replaced".to_owned());
        cluster.node(2).database = healthy(new_binary());
        let rejoin = Rejoin::SelfCheck;
        let result = IntentResult::Updated { rejoin };
        cluster.report_result(2, result, true).unwrap();
        assert_eq!(cluster.node_status(2), "Updated");
        let drift = &cluster.node(2).drift;
        assert_eq!(drift.is_none(), is_cleared, "{kind:?}");
    }
}

#[test]
fn rollback_clears_drift_only_if_the_running_binary_is_installed() {
    for (installed, is_cleared) in [(old_binary(), true), (new_binary(), false)] {
        let mut cluster = rolling_back();
        cluster.node(2).drift = Some("replaced".to_owned());
        cluster.node(2).database = healthy(old_binary());
        cluster.node(2).database.installed = Some(installed.digest);
        let rejoin = Rejoin::SelfCheck;
        let result = IntentResult::RolledBack { rejoin };
        cluster.report_result(2, result, true).unwrap();
        assert_eq!(cluster.node_status(2), "RolledBack");
        assert_eq!(cluster.node(2).drift.is_none(), is_cleared);
    }
}

#[test]
fn allowed_drift_that_is_reported_before_the_preflight_does_not_pause() {
    let pauses = |change: fn(&mut TestCluster)| {
        let mut cluster = TestCluster::staging(3, Strategy::default());
        cluster.plan().strategy.allow_drift = true;
        let mut database = cluster.node(2).database.clone();
        database.installed = Some(new_binary().digest);
        change(&mut cluster);
        let detail = "another file".to_owned();
        let observation = Observation {
            node: name(2),
            generation: cluster.generation(2),
            sequence: cluster.node(2).sequence + 1,
            database,
            report: Report::Noticed(Notice::ExternalChange { detail }),
            outlook: None,
        };
        let observe = Command::Observe(observation);
        cluster.apply_as_member(2, observe).unwrap();
        assert!(cluster.node(2).drift.is_some());
        matches!(cluster.status(), PlanStatus::Paused { .. })
    };
    assert!(!pauses(|_| {}));
    assert!(!pauses(|it| it.plan().kind = Kind::Restart));
    assert!(pauses(|it| it.plan().kind = Kind::Rollback));
    assert!(pauses(|it| it.plan().kind = Kind::Drain));
    assert!(pauses(|it| it.plan().strategy.allow_drift = false));
    assert!(pauses(|it| it.node(2).database = healthy(new_binary())));
    assert!(pauses(|it| {
        let rollback_target = old_binary();
        it.report(2, Report::Preflight { rollback_target }).unwrap();
    }));
}

#[test]
fn allowed_drift_pauses_if_the_running_binary_is_unknown() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster.plan().strategy.allow_drift = true;
    cluster.node(2).database.digest = None;
    let detail = "another file".to_owned();
    let notice = Report::Noticed(Notice::ExternalChange { detail });
    cluster.report(2, notice).unwrap();
    assert!(matches!(cluster.status(), PlanStatus::Paused { .. }));
}
