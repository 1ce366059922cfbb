//! Tests that a restriction survives other changes, and that the journal names its removal (R27).

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::hold::Hold;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::{RollbackPreference, Scope};

use super::quarantine::trust_repository;
use crate::journal::fact::Fact;
use crate::restrictions::Restriction;
use crate::state_machine::commands::release::roll_newest;
use crate::state_machine::commands::{
    ChangeSettings, Command, CreateToken, DropScope, EditScope, PutScope, RestoreState,
    ScheduleRolls,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster, name, release, spec};
use crate::state_machine::{attempts, managed_state, no_return, persistence, table};

const ALWAYS: &str = "daily 00:00-00:00";

fn nodes(numbers: &[u64]) -> BTreeSet<NodeName> {
    numbers.iter().copied().map(name).collect()
}

fn payments() -> Scope {
    Scope {
        name: "payments".parse().unwrap(),
        nodes: nodes(&[1, 2]),
        approvers: ["dba".to_owned()].into(),
        rollback: Some(RollbackPreference::Manual),
    }
}

/// Returns both restrictions of `payments`, for these nodes.
fn restrictions_of(numbers: &[u64]) -> [Restriction; 2] {
    let approver = Restriction::ScopeApprover {
        scope: payments().name,
        approver: "dba".to_owned(),
        nodes: nodes(numbers),
    };
    let rollback = Restriction::ScopeRollback {
        scope: payments().name,
        rollback: RollbackPreference::Manual,
        nodes: nodes(numbers),
    };
    [approver, rollback]
}

/// Returns a new cluster with the approver `dba`.
fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(3);
    let create = CreateToken {
        id: "dba".to_owned(),
        hash: Digest::of(b"dba"),
        grants: Permission::Role(Role::Approver),
        ttl_ms: 60_000,
        key: Some(vec![1; 32].into()),
    };
    cluster.apply_as_operator(create.into()).unwrap();
    cluster
}

fn with_scope() -> TestCluster {
    let mut cluster = new_cluster();
    assert_eq!(lifted_by(&mut cluster, PutScope::whole(payments())), []);
    cluster
}

/// Applies the command, and returns the restrictions that the journal names.
fn lifted_by(cluster: &mut TestCluster, command: impl Into<Command>) -> Vec<Restriction> {
    assert_eq!(cluster.apply_as_operator(command.into()), Ok(Reply::Done));
    let lifted = cluster.facts.iter().filter_map(|fact| match fact {
        Fact::RestrictionLifted { restriction } => Some(restriction.clone()),
        _ => None,
    });
    lifted.collect()
}

fn edit(add: &[u64], remove: &[u64]) -> Command {
    let edit = EditScope {
        name: payments().name,
        add: nodes(add),
        remove: nodes(remove),
    };
    edit.into()
}

fn unrestricted() -> PutScope {
    let scope = Scope {
        nodes: nodes(&[1, 2, 3]),
        approvers: BTreeSet::new(),
        rollback: None,
        ..payments()
    };
    PutScope::whole(scope)
}

fn approvals(count: usize) -> ChangeSettings {
    ChangeSettings {
        approvals: Some(count),
        ..ChangeSettings::default()
    }
}

fn schedule(window: Option<&str>, cohorts: &[&str]) -> ScheduleRolls {
    ScheduleRolls {
        window: Some(window.map(|it| it.parse().unwrap())),
        cohorts: Some(cohorts.iter().map(ToString::to_string).collect()),
    }
}

/// Returns a cluster with an open window, in which the release on offer is due.
fn with_offer() -> TestCluster {
    let mut cluster = new_cluster();
    let mut repository = trust_repository(&mut cluster);
    repository.metadata.offers.push(release());
    cluster.state.repositories.insert(repository);
    lifted_by(&mut cluster, schedule(Some(ALWAYS), &[]));
    assert_eq!(blockers(&cluster), [""; 0]);
    cluster
}

fn with_rejected_offer() -> TestCluster {
    let mut cluster = with_offer();
    let create = Command::CreatePlan(spec(Strategy::default()));
    cluster.apply_as_operator(create).unwrap();
    cluster.plan().status = Status::RolledBack;
    cluster
}

fn blockers(cluster: &TestCluster) -> Vec<&'static str> {
    let (_, reasons) = roll_newest::blockers(&cluster.state).unwrap();
    reasons.iter().map(|reason| reason.code()).collect()
}

/// Returns the command that `cluster restore` sends for a backup of `source`.
fn backup_of(source: &TestCluster) -> RestoreState {
    let rows = managed_state::rows(&source.state).unwrap().into_iter();
    let rows = rows.map(|(key, value)| (String::from_utf8(key).unwrap(), value.into()));
    RestoreState {
        cluster: "lost".to_owned(),
        epoch: 1,
        rows: rows.filter(|(key, _)| !key.starts_with("plan/")).collect(),
    }
}

fn restored(source: &TestCluster) -> TestCluster {
    let mut target = new_cluster();
    assert_eq!(lifted_by(&mut target, backup_of(source)), []);
    target
}

#[test]
fn replacing_or_deleting_a_scope_names_its_restrictions() {
    let name = payments().name;
    for command in [Command::from(unrestricted()), DropScope { name }.into()] {
        let lifted = lifted_by(&mut with_scope(), command);
        assert_eq!(lifted, restrictions_of(&[1, 2]));
    }
}

#[test]
fn omitted_restrictions_of_a_scope_keep_their_values() {
    let keeping = |keeps_approvers, keeps_rollback| PutScope {
        keeps_approvers,
        keeps_rollback,
        ..unrestricted()
    };
    let [approver, rollback] = restrictions_of(&[1, 2]);
    assert_eq!(
        lifted_by(&mut with_scope(), keeping(true, false)),
        [rollback]
    );
    assert_eq!(
        lifted_by(&mut with_scope(), keeping(false, true)),
        [approver]
    );
    let mut cluster = with_scope();
    // An approver whose token is gone still binds the scope.
    cluster.state.tokens.remove(&"dba".to_owned());
    assert_eq!(lifted_by(&mut cluster, keeping(true, true)), []);
    let expected = Scope {
        nodes: nodes(&[1, 2, 3]),
        ..payments()
    };
    assert_eq!(cluster.state.scopes[&expected.name], expected);
    let repeated = cluster.apply_as_operator(keeping(true, true).into());
    assert_eq!(repeated, Ok(Reply::Unchanged));
}

#[test]
fn log_entry_tells_an_omitted_window_from_a_removed_one() {
    for window in [None, Some(None), Some(ALWAYS.parse().ok())] {
        let command = ScheduleRolls {
            window,
            cohorts: None,
        };
        let bytes = table::encode(&command).unwrap();
        let decoded: ScheduleRolls = table::decode("entry", &bytes).unwrap();
        assert_eq!(decoded, command);
    }
}

#[test]
fn editing_a_scope_lifts_restrictions_only_for_the_removed_nodes() {
    let mut cluster = with_scope();
    assert_eq!(lifted_by(&mut cluster, edit(&[3], &[])), []);
    assert_eq!(
        lifted_by(&mut cluster, edit(&[], &[1])),
        restrictions_of(&[1])
    );
    let expected = Scope {
        nodes: nodes(&[2, 3]),
        ..payments()
    };
    assert_eq!(cluster.state.scopes[&expected.name], expected);
    let mut apply = |command| cluster.apply_as_operator(command);
    assert_eq!(apply(edit(&[3], &[1])), Ok(Reply::Unchanged));
    assert_eq!(apply(edit(&[], &[2, 3])), Err(Refusal::EmptyNodes));
    for unknown in [edit(&[9], &[]), edit(&[], &[9])] {
        assert!(matches!(apply(unknown), Err(Refusal::UnknownNode { .. })));
    }
}

#[test]
fn replacing_the_policy_names_the_window_and_removed_cohorts() {
    let mut cluster = with_offer();
    assert_eq!(
        lifted_by(&mut cluster, schedule(Some(ALWAYS), &["a", "b"])),
        []
    );
    let window = ALWAYS.parse().unwrap();
    let cohort = "a".to_owned();
    assert_eq!(
        lifted_by(&mut cluster, schedule(None, &["b"])),
        [
            Restriction::Window { window },
            Restriction::Cohort { cohort }
        ]
    );
}

#[test]
fn lowering_approvals_is_named() {
    let mut cluster = new_cluster();
    let snapshot_approvals = |count| ChangeSettings {
        snapshot_approvals: Some(count),
        ..ChangeSettings::default()
    };
    assert_eq!(lifted_by(&mut cluster, approvals(1)), []);
    assert_eq!(lifted_by(&mut cluster, snapshot_approvals(3)), []);
    assert_eq!(
        lifted_by(&mut cluster, approvals(0)),
        [Restriction::Approvals { from: 1, to: 0 }]
    );
    assert_eq!(
        lifted_by(&mut cluster, snapshot_approvals(0)),
        [Restriction::SnapshotApprovals { from: 3, to: None }]
    );
}

#[test]
fn rejected_release_stays_rejected_after_two_restores() {
    let first = restored(&with_rejected_offer());
    assert_eq!(blockers(&first), ["tried"]);
    assert_eq!(blockers(&restored(&first)), ["tried"]);
    let untried = restored(&with_offer());
    assert_eq!(blockers(&untried), [""; 0]);
}

#[test]
fn point_of_no_return_holds_after_two_restores() {
    for has_passed in [false, true] {
        let mut source = with_rejected_offer();
        source.plan().past_point_of_no_return = has_passed;
        let cluster = restored(&restored(&source));
        let is_irreversible = no_return::is_inherited(&cluster.state, &release(), None);
        assert_eq!(is_irreversible, has_passed);
    }
}

#[test]
fn rejected_release_stays_rejected_after_its_plan_is_pruned() {
    let mut state = with_rejected_offer().state;
    attempts::prune_plans(&mut state, |_| false);
    let rows = persistence::all_rows(&state).unwrap();
    let state = persistence::restore(rows.into_iter()).unwrap();
    assert_eq!(attempts::plan_of(&state, &release().sha256), Some(PLAN));
}

#[test]
fn older_backup_holds_automatic_rolls_until_the_policy_is_repeated() {
    let mut first = new_cluster();
    let rows = managed_state::rows_without_attempts(&with_rejected_offer().state).unwrap();
    managed_state::import(&mut first.state, &rows).unwrap();
    // A backup of the restored cluster must not end the wait.
    let mut cluster = restored(&first);
    assert_eq!(blockers(&cluster), ["policy_unconfirmed"]);
    let manual = Command::CreatePlan(spec(Strategy::default()));
    assert!(cluster.fork().apply_as_operator(manual).is_ok());
    let only_cohorts = ScheduleRolls {
        window: None,
        cohorts: Some(["early".to_owned()].into()),
    };
    assert_eq!(lifted_by(&mut cluster.fork(), only_cohorts), []);
    assert_eq!(
        lifted_by(&mut cluster, schedule(Some(ALWAYS), &[])),
        [Restriction::RestoredPolicyWait]
    );
    assert_eq!(blockers(&cluster), [""; 0]);
}

#[test]
fn restore_names_what_it_overrides_and_shortens_no_hold() {
    let hold = |until_wall_ms| Hold {
        reason: "freeze".to_owned(),
        until_wall_ms,
        since_wall_ms: None,
    };
    let mut source = with_scope();
    source.state.head.holds.insert("anna".to_owned(), hold(1));
    let mut target = new_cluster();
    lifted_by(&mut target, approvals(1));
    lifted_by(&mut target, unrestricted());
    let later = hold(target.wall_ms + 60_000);
    target
        .state
        .head
        .holds
        .insert("anna".to_owned(), later.clone());
    let mut expected = vec![Restriction::Approvals { from: 1, to: 0 }];
    expected.extend(restrictions_of(&[1, 2]));
    assert_eq!(lifted_by(&mut target, backup_of(&source)), expected);
    assert_eq!(target.state.head.holds["anna"], later);
}
