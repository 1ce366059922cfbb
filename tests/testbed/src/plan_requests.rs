//! Starts update plans and rollbacks through the API, as an operator would.

use std::time::Duration;

use aegis_updates_model::base::ids::PlanId;
use serde_json::{Value, json};

use super::api::{self, Api};
use super::error::Error;
use super::wait::wait_for;

/// Safety checks normally pass within seconds. The rest is slack for a loaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

// `Api` is the test harness's HTTP client for the cluster.
impl Api {
    /// Creates a plan and executes it. A failed execute request is retried until the timeout,
    /// because a safety check may block the plan briefly. `key` is the idempotency key.
    pub async fn start_plan(&self, body: &Value, key: &str) -> Result<PlanId, Error> {
        let plan = plan_id(self.post("/plan", body, key, START_TIMEOUT).await?)?;
        let mut attempts = 0;
        wait_for(START_TIMEOUT, "the plan is executed", async || {
            attempts += 1;
            let key = format!("{key}-execute-{attempts}");
            let body = json!({ "plan_id": plan });
            self.post("/execute", &body, &key, START_TIMEOUT).await.ok()
        })
        .await?;
        Ok(plan)
    }

    /// Starts a rollback of a finished plan, and returns the ID of the rollback plan.
    pub async fn start_rollback(&self, plan: PlanId, key: &str) -> Result<PlanId, Error> {
        let path = format!("/plans/{plan}/rollback");
        plan_id(self.post(&path, &json!({}), key, START_TIMEOUT).await?)
    }
}

/// Reads only the ID, because the upgrade tests also start plans on released builds.
fn plan_id(mut response: Value) -> Result<PlanId, Error> {
    api::parse(response["plan"]["id"].take())
}
