//! Tests which pauses let a failed node be rolled back (R23), and the record of crashes (R24).

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report, UnsavedExit};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, FailNode, PausePlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, name, new_binary};

/// Returns a plan that has updated `n2`, and is paused for a loss on it.
fn paused_for_loss() -> TestCluster {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    let loss = LostData::new("vault", Some(1), LossCause::Restart);
    notice(&mut cluster, Notice::DataLost(loss));
    assert!(is_paused(&cluster));
    assert_eq!(
        cluster.plan().detail.as_deref(),
        Some("a loss of data was reported on n2")
    );
    cluster
}

fn notice(cluster: &mut TestCluster, notice: Notice) {
    cluster.report(2, Report::Noticed(notice)).unwrap();
}

fn is_paused(cluster: &TestCluster) -> bool {
    matches!(cluster.status(), Status::Paused { .. })
}

fn fail(cluster: &mut TestCluster) {
    cluster.node(2).database = healthy(new_binary());
    cluster.node(2).database.healthy = false;
    let failed = FailNode {
        plan: PLAN,
        node: name(2),
        expected_generation: cluster.generation(2),
        class: Class::HealthGateFailed,
        detail: "it keeps crashing".to_owned(),
        last_progress_run_ms: Some(cluster.progress(2).since_run_ms),
    };
    cluster.apply_as_leader(Command::FailNode(failed));
}

#[test]
fn node_that_fails_in_a_pause_for_a_loss_is_rolled_back() {
    let mut cluster = paused_for_loss();
    fail(&mut cluster);
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn plan_pause_makes_the_pause_the_operators() {
    let mut cluster = paused_for_loss();
    let pause = PausePlan { plan: PLAN };
    cluster.apply_as_operator(pause.into()).unwrap();
    fail(&mut cluster);
    assert!(is_paused(&cluster));
}

#[test]
fn external_change_makes_the_pause_hold() {
    let mut cluster = paused_for_loss();
    let detail = "the installed binary changed".to_owned();
    notice(&mut cluster, Notice::ExternalChange { detail });
    fail(&mut cluster);
    assert!(is_paused(&cluster));
}

#[test]
fn only_a_crash_counts_as_one_but_any_unsaved_exit_is_recorded() {
    let mut cluster = paused_for_loss();
    notice(&mut cluster, Notice::Exited(UnsavedExit::Unconfirmed));
    assert!(cluster.progress(2).has_unsaved_exit);
    assert_eq!(cluster.progress(2).crashes, 0);
    notice(&mut cluster, Notice::Exited(UnsavedExit::Crash));
    assert_eq!(cluster.progress(2).crashes, 1);
}
