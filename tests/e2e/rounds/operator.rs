//! The operator's actions in a randomized fault-injection test (a round): publishing a release,
//! starting the plan that updates the cluster to it, and requesting the rollback. `Script` holds
//! the round's parameters.

use std::fs;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::scenarios;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::trace::Plan;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::approvals;
use super::fault_cluster::FaultCluster;
use super::script::{ReleaseKind, Script};

/// Describes the plan for the round's trace.
pub fn trace_plan(plan: PlanId, release: &Release, script: &Script) -> Plan {
    Plan {
        id: plan.to_string(),
        sha256: release.sha256.clone(),
        version: release.version.clone(),
        release_works: script.release.is_sound(),
        harms_clients: script.release.harms_clients(),
    }
}

/// Publishes the round's release at the origin, and damages the file there if the script says so.
/// Returns the release and the plan's request body.
pub async fn publish(test_cluster: &FaultCluster, script: &Script) -> (Release, Value) {
    // Derive the version from the newest plan's number, which only grows, so that no round is a
    // downgrade of an earlier one.
    let newest_plans = test_cluster
        .cluster
        .api
        .get("/plans?limit=1", WAIT_TIMEOUT)
        .await;
    let newest_plan_id = newest_plans.unwrap()["plans"][0]["id"]
        .as_str()
        .map(str::to_owned);
    let plan_number = newest_plan_id.map_or(0, |id| id.parse::<PlanId>().unwrap().0);
    let version = format!("1.{}.{}", plan_number + 1, script.seed);
    let recipe = match script.release.fault() {
        Some(fault) => Recipe::faulty(&version, fault),
        None => Recipe::healthy(&version),
    };
    let name = format!("database-{version}");
    let (release, url) = test_cluster.cluster.publish(&recipe, &name).await.unwrap();
    let path = test_cluster.cluster.origin.as_ref().unwrap().path(&name);
    // Delete, truncate or corrupt the published file.
    match script.release {
        ReleaseKind::OriginMissing => fs::remove_file(&path).unwrap(),
        ReleaseKind::OriginShort => {
            let bytes = fs::read(&path).unwrap();
            fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
        }
        ReleaseKind::OriginOther => {
            let mut bytes = fs::read(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(&path, bytes).unwrap();
        }
        _ => {}
    }
    // Build the request, with deadlines that make expected failures happen quickly.
    let mut body = scenarios::plan_body(
        &test_cluster.cluster,
        &release,
        &url,
        OnNodeFailure::RollbackAll,
    );
    let deadlines = &mut body["strategy"]["deadlines"];
    deadlines["staging_retries"] = json!(1);
    deadlines["stop"] = match script.release {
        ReleaseKind::IgnoreTerm => json!("3s"),
        _ => json!("20s"),
    };
    if !script.release.is_sound() {
        // Use short deadlines for a release that will not become healthy.
        deadlines["start"] = json!("6s");
        deadlines["verify"] = json!("6s");
    }
    body["strategy"]["rollback_notice"] = json!("1s");
    body["irreversible"] = json!(script.irreversible);
    (release, body)
}

/// Starts the plan. Rounds with background activity also test approvals, so their plan is approved
/// first.
pub async fn execute(
    test_cluster: &FaultCluster,
    script: &Script,
    release: &Release,
    body: &Value,
) -> PlanId {
    let idempotency_key = format!("round-{}-{}", script.seed, body["version"]);
    if script.with_background_activity {
        approvals::start_approved_plan(&test_cluster.cluster, release, body, &idempotency_key).await
    } else {
        test_cluster
            .api()
            .start_plan(body, &idempotency_key)
            .await
            .unwrap()
    }
}

/// Requests a rollback, and returns its plan or the error. Retries rejections that may be
/// transient.
pub async fn request_rollback(
    test_cluster: &FaultCluster,
    script: &Script,
    plan: PlanId,
) -> Result<PlanId, String> {
    let (mut tries, deadline) = (0, Instant::now() + WAIT_TIMEOUT);
    wait_for(
        2 * WAIT_TIMEOUT,
        "the rollback request is accepted or finally rejected",
        async || {
            tries += 1;
            let idempotency_key = format!("round-{}-{plan}-back-{tries}", script.seed);
            match test_cluster
                .api()
                .start_rollback(plan, &idempotency_key)
                .await
            {
                Ok(rollback_plan) => Some(Ok(rollback_plan)),
                // An irreversible release is past its point of no return, so this rejection is final.
                Err(error) if error.0.ends_with("(past_no_return)") => {
                    Some(Err("past_no_return".to_owned()))
                }
                Err(error) => (Instant::now() >= deadline).then_some(Err(error.0)),
            }
        },
    )
    .await
}
