//! Starts a round's plan with two required approvals. The creator tries to execute the plan before
//! each approval, so the trace would show it if the cluster allowed that.

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{PATIENCE, told};
use serde_json::{Value, json};

use crate::agreed::Person;

pub async fn begin(cluster: &Cluster, release: &Release, body: &Value, key: &str) -> PlanId {
    let api = &cluster.api;
    let made = api.post("/plan", body, key, PATIENCE).await.unwrap();
    let plan = made["plan"]["id"].as_str().unwrap();
    let names = ["anna", "ben"].map(|name| format!("{name}-{plan}"));
    let people = [
        Person::new(cluster, &names[0]).await,
        Person::new(cluster, &names[1]).await,
    ];
    let approvers = names.join(",");
    let scope = [
        "scope",
        "set",
        "shop",
        "--nodes",
        "n2",
        "--approvers",
        &approvers,
    ];
    told(cluster, "n1", &scope).await;
    let (execute, path) = (
        json!({ "plan_id": plan }),
        format!("/plans/{plan}/approvals"),
    );
    for (person, name) in people.iter().zip(&names) {
        // The results of these two requests are checked through the journal.
        let _ = api.post("/execute", &execute, name, PATIENCE).await;
        let approval = person.signs(cluster, plan, 1, release).await;
        let _ = person
            .api(cluster)
            .post(&path, &approval, name, PATIENCE)
            .await;
    }
    api.begin_plan(body, key).await.unwrap()
}

/// Removes the scope, so that later commands and rounds need no approval.
pub async fn end(cluster: &Cluster) {
    told(cluster, "n1", &["--yes", "scope", "remove", "shop"]).await;
}
