//! Plans as an operator begins them through the API.

use std::time::Duration;

use aegis_updates_api::plans::PlanWritten;
use aegis_updates_core::base::ids::PlanId;
use serde_json::{Value, json};

use super::api::{self, Api};
use super::error::Error;
use super::wait::wait_for;

/// Gates turn green within seconds; a loaded machine gets its time.
const PATIENCE: Duration = Duration::from_secs(60);

impl Api {
    /// Creates a plan and executes it, again while gates are not green yet. `key` names it for good.
    pub async fn begin_plan(&self, body: &Value, key: &str) -> Result<PlanId, Error> {
        let plan = named(self.post("/plan", body, key, PATIENCE).await?)?;
        let mut tries = 0;
        wait_for(PATIENCE, "the plan is executed", async || {
            tries += 1;
            let key = format!("{key}-execute-{tries}");
            let body = json!({ "plan_id": plan });
            self.post("/execute", &body, &key, PATIENCE).await.ok()
        })
        .await?;
        Ok(plan)
    }

    /// Takes a plan that has ended back.
    pub async fn begin_rollback(&self, plan: PlanId, key: &str) -> Result<PlanId, Error> {
        let path = format!("/plans/{plan}/rollback");
        named(self.post(&path, &json!({}), key, PATIENCE).await?)
    }
}

fn named(created: Value) -> Result<PlanId, Error> {
    let created: PlanWritten = api::read(created)?;
    Ok(created.plan.id())
}
