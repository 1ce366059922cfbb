//! Tests the endpoints that do in one request what the CLI does in several (drain, supersede,
//! continue and scope operations), and those for holds, artifacts and journal export.

use aegis_updates_core::access::principal::Role;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::state_machine::commands::{HoldRolls, NoteCutOff};
use aegis_updates_core::state_machine::held;
use aegis_updates_testbed::in_process::rig::{ME, PROGRAM, Rig};
use aegis_updates_testbed::in_process::scene::{PLAN, name};
use serde_json::{Value, json};

use super::everyday::answered;
use super::http::{Ask, ask_for_approvals, plan, steer};

/// Builds a request for the binary that the rig's stub host serves.
pub fn program() -> Ask {
    Ask::get(&format!("/artifacts/{}", Digest::of(PROGRAM)))
}

/// Builds a POST of a valid release to `path`, with the given fields overridden.
fn release_to(path: &str, changed: Value) -> Ask {
    Ask::post(path, plan(changed).body.unwrap())
}

/// Asserts that the request is rejected with this status and code, and changes nothing.
async fn refused(rig: &Rig, ask: Ask, status: u16, code: &str) {
    let before = rig.print();
    assert_eq!(answered(rig, ask, status).await["code"], code);
    assert_eq!(rig.print(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_begins_at_once_and_once_or_leaves_nothing() {
    let rig = Rig::of(3).await;
    rig.hear();
    let drain = |node| Ask::post(&format!("/nodes/{node}/drain"), json!({ "ttl": "2h" }));
    let once = drain("node-2").header("idempotency-key", "once");
    let made = answered(&rig, once.clone(), 201).await;
    assert_eq!(made["plan"]["status"], "InProgress");
    assert_eq!(made["plan"]["kind"], "drain");
    assert_eq!(answered(&rig, once, 200).await["plan"]["id"], "p-1");
    refused(&rig, drain("node-3"), 409, "plan_live").await;
    let instead = release_to("/plans/p-1/supersede", json!({}));
    refused(&rig, instead, 409, "wrong_status").await;
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_takes_the_nodes_and_the_way_and_a_bad_one_cancels_nothing() {
    let rig = Rig::of(3).await;
    rig.hear();
    let first = json!({ "nodes": ["node-2"], "strategy": { "deadlines": { "soak": "7s" } } });
    answered(&rig, plan(first), 201).await;
    rig.execute().await;
    refused(&rig, steer("continue"), 409, "wrong_status").await;
    let instead = |changed| release_to("/plans/p-1/supersede", changed);
    let elsewhere = json!({ "binary_url": "https://other.example/x" });
    refused(&rig, instead(elsewhere), 422, "url_not_allowed").await;
    let once = instead(json!({ "version": "1.2.0" })).header("idempotency-key", "once");
    answered(&rig, once.clone(), 201).await;
    assert_eq!(rig.state().plans[&PLAN].status, Status::Cancelled);
    let second = answered(&rig, once, 200).await;

    answered(&rig, Ask::post("/plans/p-2/cancel", json!({})), 200).await;
    let third = answered(&rig, Ask::post("/plans/p-2/continue", json!({})), 201).await;
    for plan in [&second["plan"], &third["plan"]] {
        assert_eq!(
            (&plan["status"], &plan["version"]),
            (&json!("InProgress"), &json!("1.2.0"))
        );
        assert_eq!(plan["asked_nodes"], json!(["node-2"]));
        assert_eq!(plan["strategy"]["deadlines"]["soak"], "7s");
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_waits_while_a_node_of_the_plan_before_is_in_hand() {
    let rig = Rig::permitted().await;
    rig.hear();
    let instead = release_to("/plans/p-1/supersede", json!({ "version": "1.2.0" }));
    assert_eq!(
        answered(&rig, instead, 201).await["plan"]["status"],
        "Pending"
    );
    assert!(rig.state().plans[&PLAN].cancelling);
    let why = answered(&rig, Ask::get("/plans/p-2/explain"), 200).await;
    assert!(why.to_string().contains("after p-1 ends"), "{why}");
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scope_is_cut_over_watched_and_taken_back_by_its_name() {
    let rig = Rig::of(3).await;
    rig.hear();
    answered(
        &rig,
        Ask::put("/scopes/west", json!({ "nodes": ["node-2"] })),
        200,
    )
    .await;
    let cutover = || release_to("/scopes/west/cutovers", json!({}));
    let made = answered(&rig, cutover(), 201).await;
    assert_eq!(made["plan"]["asked_nodes"], json!(["node-2"]));
    for is_heard in [false, true] {
        let (plan, node) = (PLAN, name(2));
        rig.must(
            ME,
            NoteCutOff {
                plan,
                node,
                is_heard,
            }
            .into(),
        )
        .await;
    }
    let found = answered(&rig, Ask::get("/scopes/west/partitions"), 200).await;
    let facts = found["records"].as_array().unwrap().iter();
    assert!(
        facts
            .map(|record| &record["fact"]["fact"])
            .eq(["heard_again", "cut_off"])
    );
    answered(&rig, Ask::post("/scopes/west/rollback", json!({})), 200).await;
    assert_eq!(rig.state().plans[&PLAN].status, Status::RolledBack);

    ask_for_approvals(&rig).await;
    assert_eq!(
        answered(&rig, cutover(), 201).await["plan"]["status"],
        "Pending"
    );
    let asked = answered(&rig, Ask::get("/plans/p-2/approvals"), 200).await;
    assert_eq!(
        (&asked["needed"], &asked["approved_by"]),
        (&json!(1), &json!([]))
    );
    assert!(
        asked["statement"]
            .as_str()
            .unwrap()
            .contains("\nplan p-2\nrevision 1\n")
    );
    // The scope's endpoint resolves to the plan, so both endpoints reject this token, the plan's
    // author, alike.
    let yes = Ask::post(
        "/scopes/west/approvals",
        json!({ "revision": 1, "signature": "AA==" }),
    );
    let direct = Ask::post("/plans/p-2/approvals", yes.body.clone().unwrap());
    assert_eq!(
        yes.send(&rig.api).await.json(),
        direct.send(&rig.api).await.json()
    );
    answered(&rig, cutover(), 201).await;
    refused(&rig, yes, 409, "no_plan_meant").await;
    assert_eq!(rig.state().plans[&PlanId(3)].status, Status::Pending);
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scope_does_not_take_back_what_others_run_too() {
    let rig = Rig::running().await;
    answered(
        &rig,
        Ask::put("/scopes/west", json!({ "nodes": ["node-2"] })),
        200,
    )
    .await;
    refused(
        &rig,
        Ask::post("/scopes/west/rollback", json!({})),
        409,
        "no_plan_meant",
    )
    .await;
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_hold_ends_and_the_other_stays() {
    let rig = Rig::of(1).await;
    rig.must(ME, HoldRolls { ttl_ms: 60_000 }.into()).await;
    let hold = Ask {
        role: Some(Role::Operator),
        ..Ask::post("/holds", json!({ "ttl": "1h" })).header("x-reason", "incident")
    };
    answered(&rig, hold, 200).await;
    let told = held::hold(&rig.state()).unwrap_err().detail;
    assert!(
        told.starts_with("rolls are held by operator-1 for another "),
        "{told}"
    );
    let both = ": incident (also held by the cluster)";
    assert!(told.ends_with(both), "{told}");
    for changed in [true, false] {
        let ended = answered(&rig, Ask::delete("/holds/operator-1"), 200).await;
        assert_eq!(ended["changed"], changed);
        let left = answered(&rig, Ask::get("/holds"), 200).await;
        assert_eq!(left["holds"].as_array().unwrap().len(), 1);
        assert_eq!(left["holds"][0]["by"], "member node-1");
    }
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_is_sent_whole_or_in_part() {
    let rig = Rig::of(1).await;
    let whole = program().send(&rig.api).await;
    assert_eq!((whole.status, whole.text().as_bytes()), (200, PROGRAM));
    let part = program().header("range", "bytes=2-8").send(&rig.api).await;
    assert_eq!(
        (part.status, part.text().as_bytes()),
        (206, &PROGRAM[2..=8])
    );
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_of_several_pages_is_exported_and_verified() {
    let rig = Rig::of(1).await;
    let hold = || {
        aegis_updates_testbed::in_process::scene::submission(
            ME,
            HoldRolls { ttl_ms: 60_000 }.into(),
        )
    };
    rig.must_all((0..1_500).map(|_| hold())).await;
    let head = rig.state().head.journal.clone();
    let found = answered(&rig, Ask::get("/journal/verify"), 200).await;
    assert_eq!(
        (&found["intact"], &found["records"]),
        (&json!(true), &json!(head.count))
    );
    let export = Ask::get("/journal/export").send(&rig.api).await.text();
    assert!(head.count > 1_500 && export.lines().count() as u64 == head.count);
    let last: Value = serde_json::from_str(export.lines().last().unwrap()).unwrap();
    assert_eq!(last["chain"], json!(head.chain));
    rig.end().await;
}
