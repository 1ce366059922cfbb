//! Starts a plan that needs two approvals, for a round. The approvals are required by a scope, a
//! named group of nodes with its own approvers.
//!
//! The creator tries to execute the plan before each approval. If the cluster allowed that, the
//! invariant checks would find it in the trace, the recorded events of the round.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli_ok};
use serde_json::{Value, json};

use crate::approvals::{Approver, set_approvers};

/// Creates the plan, approves and starts it. `key` is the idempotency key of its creation.
pub async fn start_approved_plan(
    cluster: &Cluster,
    release: &Release,
    body: &Value,
    key: &str,
) -> PlanId {
    let api = &cluster.api;
    let created = api.post("/plan", body, key, WAIT_TIMEOUT).await.unwrap();
    let plan = created["plan"]["id"].as_str().unwrap();
    let names = ["anna", "ben"].map(|name| format!("{name}-{plan}"));
    let signers = [
        Approver::new(cluster, &names[0]).await,
        Approver::new(cluster, &names[1]).await,
    ];
    set_approvers(cluster, "shop", "n2", &names.join(",")).await;
    let (execute, path) = (
        json!({ "plan_id": plan }),
        format!("/plans/{plan}/approvals"),
    );
    for (signer, name) in signers.iter().zip(&names) {
        // The responses are ignored, because the invariant checks read the outcome from the
        // journal. The approver's name is unique to this plan, so it also serves as the idempotency
        // key. The two requests can share it because each token has its own keys.
        let _ = api.post("/execute", &execute, name, WAIT_TIMEOUT).await;
        // A new plan is at revision 1.
        let approval = signer.sign_approval(cluster, plan, 1, release).await;
        let _ = signer
            .api(cluster)
            .post(&path, &approval, name, WAIT_TIMEOUT)
            .await;
    }
    // Reusing `key` returns the plan created above, which is then executed.
    api.start_plan(body, key).await.unwrap()
}

/// Removes the scope, so that later commands and rounds need no approval.
pub async fn remove_scope(cluster: &Cluster) {
    run_cli_ok(cluster, "n1", &["--yes", "scope", "remove", "shop"]).await;
}
