//! Tests what a node keeps if it is removed and joins again. The node is `n2`, which the active
//! plan has updated.

use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::Scope;

use super::members::{create_token, join, open, remove};
use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::commands::{CloseMembership, InheritNode, PutScope, RollBackPlan};
use crate::state_machine::removed_nodes::RECORDS_MAX;
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, name, new_binary, old_binary};
use crate::state_machine::{approvals, invariants};

fn updated_canary() -> TestCluster {
    let mut cluster = TestCluster::rolling(4, Strategy::default());
    cluster.update(2);
    cluster
}

fn remove_node(cluster: &mut TestCluster, number: u64) {
    cluster.apply_as_leader(open(remove(number, false)));
    cluster.apply_as_leader(CloseMembership { done: true }.into());
}

fn rejoin(cluster: &mut TestCluster) {
    // The harness derives a node's member ID from its number.
    cluster.state.head.next_member = 2;
    let token = format!("join-{}", cluster.state.head.applied);
    let create = create_token(&token, Permission::Join);
    cluster.apply_as_operator(create).unwrap();
    cluster.apply_as_leader(join(&token, 2, &token));
}

fn rejoined_canary() -> TestCluster {
    let mut cluster = updated_canary();
    remove_node(&mut cluster, 2);
    rejoin(&mut cluster);
    cluster
}

fn report_running(cluster: &mut TestCluster, binary: Binary) {
    cluster.node(2).database = healthy(binary);
    cluster.report(2, Report::Noticed(Notice::Changed)).unwrap();
}

fn roll_back(cluster: &mut TestCluster) {
    let command = RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    };
    cluster.apply_as_operator(command.into()).unwrap();
}

fn assert_rollback_includes_canary(cluster: &TestCluster) {
    let targets = targets(&cluster.state, &cluster.state.plans[&PLAN]);
    assert_eq!(targets.get(&name(2)), Some(&old_binary()));
    assert!(cluster.state.head.removed_nodes.is_empty());
    assert!(invariants::check(&cluster.state).is_empty());
}

#[test]
fn labels_losses_and_progress_survive() {
    let mut cluster = updated_canary();
    cluster.node(2).labels.insert(name(7), name(8));
    cluster.node(2).losses.push(LostData {
        model: "vault".to_owned(),
        records: Some(3),
        cause: LossCause::Restart,
    });
    // The first repair fails before the daemon reports anything.
    for _ in 0..2 {
        remove_node(&mut cluster, 2);
        assert!(!cluster.state.head.removed_nodes.is_empty());
        rejoin(&mut cluster);
    }
    report_running(&mut cluster, new_binary());
    assert_eq!(cluster.node(2).labels.len(), 1);
    assert_eq!(cluster.node(2).losses.len(), 1);
    roll_back(&mut cluster);
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn rollback_fails_if_rejoined_node_has_not_reported_or_is_not_armed() {
    let mut unarmed = rejoined_canary();
    unarmed.node(2).observe_only = true;
    report_running(&mut unarmed, new_binary());
    for mut cluster in [rejoined_canary(), unarmed] {
        roll_back(&mut cluster);
        assert_eq!(cluster.status(), Status::Failed);
        report_running(&mut cluster, new_binary());
        assert_rollback_includes_canary(&cluster);
    }
}

#[test]
fn rollback_that_begins_and_ends_in_one_entry_counts_a_rejoined_node() {
    let mut cluster = rejoined_canary();
    cluster.node(2).observe_only = true;
    report_running(&mut cluster, new_binary());
    // `n3` fails on its old binary, so it has nothing to roll back.
    cluster.start_update(3);
    cluster.node(3).database = healthy(old_binary());
    let failed = IntentResult::Failed {
        step: Step::Swapping,
        class: Class::HealthGateFailed,
        detail: "the swap failed".to_owned(),
    };
    cluster.report_result(3, failed, true).unwrap();
    assert_eq!(cluster.status(), Status::Failed);
    assert_rollback_includes_canary(&cluster);
}

#[test]
fn node_can_be_rolled_back_if_its_update_ended_before_the_rejoin() {
    let mut rolled_back = updated_canary();
    remove_node(&mut rolled_back, 2);
    let mut completed = rolled_back.fork();
    roll_back(&mut rolled_back);
    for number in [3, 4, 1] {
        completed.progress(number).status = aegis_updates_model::plans::progress::Status::Updated;
        completed.node(number).database = healthy(new_binary());
    }
    for (mut cluster, status) in [
        (rolled_back, Status::RolledBack),
        (completed, Status::Completed),
    ] {
        rejoin(&mut cluster);
        assert_eq!(cluster.status(), status);
        report_running(&mut cluster, new_binary());
        assert_rollback_includes_canary(&cluster);
    }
}

#[test]
fn replacement_host_on_another_binary_does_not_fail_the_update() {
    let mut cluster = rejoined_canary();
    report_running(&mut cluster, old_binary());
    assert_eq!(cluster.status(), Status::InProgress);
    assert!(!cluster.plan().nodes.contains_key(&name(2)));
    assert!(cluster.state.head.removed_nodes.is_empty());
}

#[test]
fn oldest_record_is_dropped_at_the_limit() {
    let last = RECORDS_MAX as u64 + 2;
    let mut cluster = TestCluster::with_nodes(last);
    for number in 2..=last {
        cluster.node(number).labels.insert(name(7), name(8));
        remove_node(&mut cluster, number);
    }
    rejoin(&mut cluster);
    assert!(cluster.node(2).labels.is_empty());
    assert_eq!(cluster.state.head.removed_nodes.len(), RECORDS_MAX);
}

#[test]
fn replacement_and_returning_node_need_the_scope_approver() {
    let mut cluster = updated_canary();
    cluster.state.scopes.insert(Scope {
        name: name(9),
        nodes: [name(2)].into(),
        approvers: ["lead".to_owned()].into(),
        rollback: None,
    });
    cluster.node(2).labels = [(name(7), name(2)), (name(8), name(2))].into();
    cluster.node(4).labels = [(name(8), name(4))].into();
    let inherit = InheritNode {
        old: name(2),
        new: name(4),
    };
    cluster.apply_as_operator(inherit.into()).unwrap();
    remove_node(&mut cluster, 2);
    rejoin(&mut cluster);
    assert_eq!(
        Vec::from_iter(cluster.node(4).labels.values().cloned()),
        [name(2), name(4)]
    );
    for (number, needed) in [(2, 1), (3, 0), (4, 1)] {
        let mut plan = cluster.plan().clone();
        plan.requested_nodes = Some([name(number)].into());
        assert_eq!(approvals::required_for(&cluster.state, &plan), needed);
    }
}

#[test]
fn edited_scope_keeps_its_removed_node() {
    let mut cluster = updated_canary();
    let put = |number| {
        PutScope::whole(Scope {
            name: name(9),
            nodes: [name(number)].into(),
            approvers: [].into(),
            rollback: None,
        })
    };
    cluster.apply_as_operator(put(2).into()).unwrap();
    remove_node(&mut cluster, 2);
    for number in [3, 4] {
        cluster.apply_as_operator(put(number).into()).unwrap();
        assert_eq!(
            cluster.state.scopes[&name(9)].nodes,
            [name(2), name(number)].into()
        );
    }
}
