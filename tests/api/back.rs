//! Rejection cases and tests for rollbacks and backup restores. `main.rs` runs the cases over HTTP.

use aegis_updates_api::plan::Plan;
use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::fleet::observation::{Answer, Database, Report};
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_core::state_machine::commands::{
    AcceptPermit, CancelPlan, Command, ExecutePlan, RollBackPlan,
};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use aegis_updates_testbed::in_process::scene::{PLAN, name, old, spec};

use super::http::{Ask, Case, steer};

pub async fn nothing_to_roll_back() -> Case {
    let rig = Rig::pending().await;
    rig.must(ME, Command::CancelPlan(CancelPlan { plan: PLAN }))
        .await;
    (rig, steer("rollback"))
}

/// A cluster whose plan has completed, because every node already ran the new binary.
async fn completed() -> Rig {
    let rig = Rig::running().await;
    let new = spec(None, Strategy::default()).release.unwrap().binary();
    let runs = Database {
        digest: Some(new.digest),
        installed: Some(new.digest),
        version: Some(new.version),
        healthy: true,
        drained: false,
    };
    for number in 1..=3 {
        let rollback_target = old();
        let preflight = Report::Preflight { rollback_target };
        rig.see(number, runs.clone(), preflight).await;
        let there = Report::Answered {
            answer: Answer::AlreadyThere,
            acted: false,
        };
        rig.see(number, runs.clone(), there).await;
    }
    rig
}

pub async fn no_backup() -> Case {
    (completed().await, steer("restore"))
}

pub async fn rolled_again() -> Case {
    let rig = completed().await;
    rig.create(spec(None, Strategy::default())).await;
    let execute = ExecutePlan {
        plan: "p-2".parse().unwrap(),
        revision: None,
        basis: None,
    };
    rig.must(ME, execute.into()).await;
    let rollback_target = old();
    rig.see(
        2,
        rig.node(2).database.clone(),
        Report::Preflight { rollback_target },
    )
    .await;
    (rig, steer("restore"))
}

/// Tries to roll back `p-2`, which is itself the cancelled rollback of a completed plan.
pub async fn took_back() -> Case {
    let rig = completed().await;
    let (plan, nodes) = (PLAN, None);
    rig.must(
        ME,
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }),
    )
    .await;
    let plan = "p-2".parse().unwrap();
    rig.must(ME, Command::CancelPlan(CancelPlan { plan })).await;
    (rig, Ask::post("/plans/p-2/rollback", serde_json::json!({})))
}

pub async fn past_no_return() -> Case {
    let rig = Rig::of(3).await;
    let mut asked = spec(None, Strategy::default());
    asked.release.as_mut().unwrap().irreversible = true;
    rig.create(asked).await;
    rig.execute().await;
    rig.stage().await;
    rig.must(ME, rig.grant(2, &[1, 2, 3]).into()).await;
    for kind in [PermitKind::Drain, PermitKind::Restart] {
        let (node, permit) = (name(2), rig.permit(kind, 1));
        rig.must(rig.node(2).member, AcceptPermit { node, permit }.into())
            .await;
    }
    (rig, steer("rollback"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_way_back_that_has_ended_does_not_offer_its_own_rollback() {
    let rig = completed().await;
    let state = rig.state();
    let mut plan = state.plans[&PLAN].clone();
    assert_eq!(Plan::of(&plan, &state).next, ["rollback p-1"]);
    plan.kind = Kind::Rollback;
    assert_eq!(Plan::of(&plan, &state).next, [""; 0]);
    rig.end().await;
}
