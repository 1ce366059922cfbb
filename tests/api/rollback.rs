//! Test cases for rejected requests to roll back a plan or restore its database backups, and one
//! test of the commands that the API suggests after a rollback.
//!
//! A function that returns `Case` prepares a cluster and a request that it must reject. `main.rs`
//! sends the request over HTTP. The cluster is a `Rig`: one real Raft member with the ID `ME`,
//! whose first plan is `PLAN` (`p-1`).

use aegis_updates_api::plan::Plan;
use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, CancelPlan, Command, ExecutePlan, RollBackPlan,
};
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{Database, IntentResult, Report};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::in_process::fixtures::{PLAN, node_name, old_binary, spec};
use aegis_updates_testbed::in_process::rig::{ME, Rig};

use crate::client_rejections::{ApiRequest, Case, plan_action};

/// The plan was cancelled before it changed any node.
pub async fn nothing_to_roll_back() -> Case {
    let rig = Rig::pending().await;
    rig.must_apply(ME, Command::CancelPlan(CancelPlan { plan: PLAN }))
        .await;
    (rig, plan_action("rollback"))
}

/// A cluster whose plan has completed, because every node already ran the new binary.
async fn rig_with_completed_plan() -> Rig {
    let rig = Rig::running().await;
    let new_binary = spec(None, Strategy::default()).release.unwrap().binary();
    let database = Database {
        digest: Some(new_binary.digest),
        installed: Some(new_binary.digest),
        version: Some(new_binary.version),
        healthy: true,
        drained: false,
    };
    // Each host reports its rollback target, and then that it has nothing to update.
    for number in 1..=3 {
        let rollback_target = old_binary();
        let preflight = Report::Preflight { rollback_target };
        rig.commit_report(number, database.clone(), preflight).await;
        let already_updated = Report::Finished {
            outcome: IntentResult::AlreadyOnTarget,
            used_restart_permit: false,
        };
        rig.commit_report(number, database.clone(), already_updated)
            .await;
    }
    rig
}

/// The plan made no database backups, so there is nothing to restore.
pub async fn no_backup() -> Case {
    (rig_with_completed_plan().await, plan_action("restore"))
}

/// A later plan rolled the same release again, so the first plan's backups would be out of date.
pub async fn rolled_again() -> Case {
    let rig = rig_with_completed_plan().await;
    rig.create_plan(spec(None, Strategy::default())).await;
    let execute = ExecutePlan {
        plan: "p-2".parse().unwrap(),
        revision: None,
        preview_digest: None,
    };
    rig.must_apply(ME, execute.into()).await;
    // The second node's host reports that it has started on the new plan.
    let rollback_target = old_binary();
    rig.commit_report(
        2,
        rig.node(2).database.clone(),
        Report::Preflight { rollback_target },
    )
    .await;
    (rig, plan_action("restore"))
}

/// Tries to roll back `p-2`, which is itself the cancelled rollback of a completed plan.
pub async fn took_back() -> Case {
    let rig = rig_with_completed_plan().await;
    let (plan, nodes) = (PLAN, None);
    rig.must_apply(
        ME,
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }),
    )
    .await;
    let plan = "p-2".parse().unwrap();
    rig.must_apply(ME, Command::CancelPlan(CancelPlan { plan }))
        .await;
    (
        rig,
        ApiRequest::post("/plans/p-2/rollback", serde_json::json!({})),
    )
}

/// An irreversible release cannot be rolled back once a node has received a restart permit, the
/// leader's lease to restart it. That is the plan's point of no return.
pub async fn past_no_return() -> Case {
    let rig = Rig::with_nodes(3).await;
    let mut plan_spec = spec(None, Strategy::default());
    plan_spec.release.as_mut().unwrap().irreversible = true;
    rig.create_plan(plan_spec).await;
    rig.execute_plan().await;
    rig.stage().await;
    // Grant the second node's update, with evidence that all three nodes are healthy.
    rig.must_apply(ME, rig.grant(2, &[1, 2, 3]).into()).await;
    for kind in [PermitKind::Drain, PermitKind::Restart] {
        let (node, permit) = (node_name(2), rig.permit(kind, 1));
        rig.must_apply(rig.node(2).member, AcceptPermit { node, permit }.into())
            .await;
    }
    (rig, plan_action("rollback"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finished_rollback_does_not_suggest_another_rollback() {
    let rig = rig_with_completed_plan().await;
    let state = rig.state();
    let mut plan = state.plans[&PLAN].clone();
    // `next` lists the commands that an operator can run on the plan.
    assert_eq!(Plan::from_state(&plan, &state).next, ["rollback p-1"]);
    plan.kind = Kind::Rollback;
    assert_eq!(Plan::from_state(&plan, &state).next, [""; 0]);
    rig.shutdown().await;
}
