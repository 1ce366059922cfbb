//! Tests the record of lost data, its acknowledgement, and plans that restore a copy.

use aegis_updates_model::base::limits::LOSSES_MAX;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::approval::maintenance_statement;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::{InvalidRestore, Kind, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::commands::{AcknowledgeLoss, CancelPlan, RollBackPlan};
use crate::state_machine::data_checks;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster, execute, name, release, spec};

fn loss(model: &str, records: Option<u64>) -> LostData {
    LostData {
        model: model.to_owned(),
        records,
        cause: LossCause::Restart,
    }
}

fn report(cluster: &mut TestCluster, loss: LostData) -> Result<Reply, Refusal> {
    cluster.report(2, Report::Noticed(Notice::DataLost(loss)))
}

fn rolling() -> TestCluster {
    TestCluster::rolling(3, Strategy::default())
}

fn restore() -> Spec {
    Spec {
        release: None,
        nodes: Some([name(2)].into()),
        data: DataPolicy {
            accept_loss: ["sql".to_owned()].into(),
            restore_copy: Some(CopyId::numbered(3)),
            ..DataPolicy::default()
        },
        ..spec(Strategy::default())
    }
}

#[test]
fn loss_pauses_the_update_and_lasts_until_acknowledged() {
    let mut cluster = rolling();
    let (node, loss) = (name(2), loss("vault", Some(23)));
    report(&mut cluster, loss.clone()).unwrap();
    let losses = vec![loss.clone()];
    assert_eq!(cluster.facts[0], Fact::DataLost { node, loss });
    assert_eq!(cluster.node(2).losses, losses);
    assert!(matches!(cluster.status(), Status::Paused { .. }));

    let acknowledge = || AcknowledgeLoss { node: name(2) }.into();
    assert_eq!(cluster.apply_as_operator(acknowledge()), Ok(Reply::Done));
    let node = name(2);
    assert_eq!(cluster.facts, [Fact::LossAcknowledged { node, losses }]);
    assert!(cluster.node(2).losses.is_empty());
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    assert_eq!(
        cluster.apply_as_operator(acknowledge()),
        Ok(Reply::Unchanged)
    );
}

#[test]
fn loss_does_not_pause_a_rollback() {
    let mut cluster = rolling();
    cluster.update(2);
    let rollback = RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: DataPolicy::default(),
    };
    cluster.apply_as_operator(rollback.into()).unwrap();
    report(&mut cluster, loss("vault", None)).unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
    assert_eq!(cluster.node(2).losses.len(), 1);
}

#[test]
fn losses_are_merged_and_bounded() {
    let mut cluster = TestCluster::with_nodes(3);
    for (records, total) in [(Some(2), Some(2)), (Some(3), Some(5)), (None, None)] {
        report(&mut cluster, loss("vault", records)).unwrap();
        assert_eq!(cluster.node(2).losses, [loss("vault", total)]);
    }
    for number in 0..2 * LOSSES_MAX {
        report(&mut cluster, loss(&format!("{number:x<999}"), None)).unwrap();
        assert!(matches!(cluster.facts[..], [Fact::DataLost { .. }]));
    }
    let losses = &cluster.node(2).losses;
    assert_eq!(losses.len(), LOSSES_MAX);
    assert!(losses.iter().all(|loss| loss.model.len() <= 40));
}

#[test]
fn restore_needs_a_restart_of_one_node_and_a_model() {
    let check = |change: fn(&mut Spec)| {
        let mut spec = restore();
        change(&mut spec);
        spec.check_restore().err()
    };
    assert_eq!(check(|_| {}), None);
    let not_a_restart = Some(InvalidRestore::NotARestart);
    assert_eq!(check(|it| it.release = Some(release())), not_a_restart);
    assert_eq!(check(|it| it.data.rehearse_only = true), not_a_restart);
    assert_eq!(
        check(|it| it.nodes = None),
        Some(InvalidRestore::NotOneNode)
    );
    let no_model = Some(InvalidRestore::NoModel);
    assert_eq!(check(|it| it.data.accept_loss.clear()), no_model);
}

#[test]
fn restore_reaches_the_host_but_not_the_rollback() {
    let mut cluster = TestCluster::with_nodes(3);
    cluster.apply_as_operator(restore().into()).unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    let intent = cluster.node(2).intent.clone().unwrap();
    assert_eq!(intent.data_policy, Some(restore().data));
    for is_manual in [false, true] {
        cluster.plan().is_manual_rollback = is_manual;
        let policy = data_checks::policy(cluster.plan(), &name(2), true).unwrap();
        assert!(policy.restore_copy.is_none() && policy.accept_loss.is_empty());
    }
}

#[test]
fn restore_needs_approval_of_the_copy_and_the_models() {
    let mut cluster = TestCluster::with_nodes(3);
    let settings = &mut cluster.state.head.cluster.as_mut().unwrap().settings;
    settings.approvals = 1;
    cluster.apply_as_operator(restore().into()).unwrap();
    let result = cluster.apply_as_operator(execute());
    assert!(matches!(result, Err(Refusal::NotApproved { .. })));

    let statement = |data| maintenance_statement("c", PLAN, 1, Kind::Restart, &[], Some(&data));
    let mut data = restore().data;
    assert!(statement(data.clone()).ends_with("restart\naccept-loss sql\nrestore-copy c-3\n"));
    data.restore_copy = None;
    assert!(statement(data).ends_with("action restart\n"));
}

/// Returns a cluster whose update has ended after nodes 2 and 3.
fn updated() -> TestCluster {
    let mut cluster = rolling();
    cluster.update(2);
    cluster.update(3);
    let cancel = CancelPlan { plan: PLAN };
    cluster.apply_as_operator(cancel.into()).unwrap();
    assert_eq!(cluster.status(), Status::Cancelled);
    cluster
}

fn roll_back(cluster: &mut TestCluster, data: DataPolicy) -> Result<Reply, Refusal> {
    let (plan, nodes) = (PLAN, None);
    cluster.apply_as_operator(RollBackPlan { plan, nodes, data }.into())
}

fn consent_on(number: u64) -> DataPolicy {
    DataPolicy {
        accept_loss: ["sql".to_owned()].into(),
        accept_loss_on: Some([name(number)].into()),
        ..DataPolicy::default()
    }
}

#[test]
fn narrowed_consent_reaches_only_its_nodes() {
    let mut ended = updated();
    roll_back(&mut ended, consent_on(2)).unwrap();
    let mut active = rolling();
    active.plan().data = Some(DataPolicy::default());
    active.update(2);
    active.update(3);
    roll_back(&mut active, consent_on(2)).unwrap();
    for number in [2, 3] {
        let staged = ended.node(number).intent.clone().unwrap().data_policy;
        let granted = data_checks::policy(active.plan(), &name(number), true);
        for policy in [staged, granted] {
            assert_eq!(policy.unwrap().accepts("sql"), number == 2);
        }
    }
}

#[test]
fn narrowed_consent_needs_a_node_of_the_plan() {
    let unknown = roll_back(&mut updated(), consent_on(4));
    assert!(matches!(unknown, Err(Refusal::NotInPlan { .. })));
}
