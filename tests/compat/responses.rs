//! Compares the API's responses with those that a fixture recorded from the released build.

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::fixture::{JOURNAL, Manifest, PENDING_PLAN, Scene};

/// Response fields that are not compared: display text, values derived from the current state, and
/// the removed fields `drain_then` and `accepts_limits`.
const NOT_COMPARED: [&str; 10] = [
    "told",
    "next",
    "for_ms",
    "in_hand",
    "quorum_lost",
    "waiting",
    "activation",
    "records",
    "drain_then",
    "accepts_limits",
];

/// The fields that follow the hosts' latest reports or the active plan, even in a plan that has ended.
/// `*` stands for each element of an array.
const LIVE_FIELDS: [&str; 11] = [
    "plan/nodes/*/digest",
    "plan/nodes/*/healthy",
    "plan/nodes/*/version",
    "plan/mixed",
    "plan/versions",
    "releases/*/not_for_us",
    "releases/*/runs_on",
    "scopes/*/failure",
    "scopes/*/residency",
    "scopes/*/transition",
    "scopes/*/versions",
];

/// Asserts that the node still reports everything that the released build reported.
pub async fn assert_kept(cluster: &Cluster, node: &str, manifest: &Manifest, scene: Scene) {
    let recorded = |route: &str| manifest.responses.get(route);
    for plan in recorded("/plans").unwrap()["plans"].as_array().unwrap() {
        let id = plan["id"].as_str().unwrap();
        let route = format!("/plans/{id}");
        // The paused scene ends with a cancellation that the followers had not applied. The active
        // plan is compared only while it is paused, because it otherwise advances.
        if id == PENDING_PLAN && scene == Scene::Paused {
            assert_eq!(
                cluster.get(node, &route).await["plan"]["status"],
                "Cancelled",
                "the unapplied entry is applied"
            );
        } else if id != manifest.open_plan || scene == Scene::Paused {
            assert_response(cluster, node, &route, json!({ "plan": plan }), scene).await;
        }
    }
    for route in ["/tokens", "/scopes", "/releases", "/snapshots"] {
        if let Some(recorded_value) = recorded(route) {
            assert_response(cluster, node, route, recorded_value.clone(), scene).await;
        }
    }
    let journal = cluster.get(node, JOURNAL).await;
    check_contains(
        &journal["records"],
        &recorded(JOURNAL).unwrap()["records"],
        "journal",
    )
    .unwrap();
}

/// Compares a response with the recorded one. `LIVE_FIELDS` are compared only while the plan is paused.
async fn assert_response(
    cluster: &Cluster,
    node: &str,
    route: &str,
    mut recorded: Value,
    scene: Scene,
) {
    if scene != Scene::Paused {
        for path in LIVE_FIELDS {
            remove_field(&mut recorded, path);
        }
    }
    let path = format!("{node} {route}");
    let compare = async || check_contains(&cluster.get(node, route).await, &recorded, &path);
    if let Err(difference) = compare().await {
        assert_eq!(scene, Scene::Paused, "{difference}");
        // The databases start with the daemons, and a slow one is briefly reported as down.
        let description = format!("this difference is gone: {difference}");
        cluster
            .wait_for(&description, async || compare().await.ok())
            .await;
    }
}

fn remove_field(value: &mut Value, path: &str) {
    match (value, path.split_once('/')) {
        (Value::Array(elements), Some(("*", rest))) => {
            for element in elements {
                remove_field(element, rest);
            }
        }
        (Value::Object(fields), Some((name, rest))) => {
            if let Some(field) = fields.get_mut(name) {
                remove_field(field, rest);
            }
        }
        (Value::Object(fields), None) => drop(fields.remove(path)),
        _ => {}
    }
}

/// Checks that `current` has every field and array element of `recorded_value`, with the same value.
fn check_contains(current: &Value, recorded_value: &Value, path: &str) -> Result<(), String> {
    match recorded_value {
        Value::Object(fields) => {
            // Released builds dropped a node's failure class once it was rolled back.
            let is_corrected = |name: &str| {
                name == "class"
                    && recorded_value["status"] == "RolledBack"
                    && recorded_value["class"].is_null()
            };
            // A join token lasts an hour, which the fake wall clock alone does not preserve.
            let may_expire = |name: &str| name == "valid" && recorded_value["grants"] == "join";
            let fields = fields.iter();
            let fields = fields.filter(|(name, _)| !is_corrected(name) && !may_expire(name));
            for (name, value) in fields.filter(|(name, _)| !NOT_COMPARED.contains(&name.as_str())) {
                check_contains(&current[name], value, &format!("{path}/{name}"))?;
            }
        }
        Value::Array(elements) => {
            for (index, value) in elements.iter().enumerate() {
                check_contains(&current[index], value, &format!("{path}/{index}"))?;
            }
        }
        _ if current == recorded_value => {}
        _ => return Err(format!("{path} is {current}, and was {recorded_value}")),
    }
    Ok(())
}
