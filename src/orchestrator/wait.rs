//! Waits for a plan, through elections and restarts of the daemons.

use std::time::Duration;

use aegis_updates_api::client::{self, Client};
use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::plans::PlanResponse;
use tokio::time::{Instant, sleep};

use super::Error;
use crate::remedies;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long every member may be unavailable. It covers the reboot of a host.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

/// Polls a plan that is known to exist until it ends or pauses. Succeeds only if it completes.
pub(super) async fn wait_for_completion(client: &Client, id: &str) -> Result<(), Error> {
    loop {
        let PlanResponse { plan, stale_ms } = read(client, id).await?;
        let failure = match plan.status {
            PlanStatus::Completed => return Ok(()),
            // A member without a leader may have missed the plan's start or resumption.
            PlanStatus::Pending | PlanStatus::Paused if stale_ms.is_some() => None,
            PlanStatus::Pending => {
                let detail = format!("plan {id} has not started; call `execute_plan`");
                return Err(Error::new("wrong_status", detail));
            }
            PlanStatus::InProgress | PlanStatus::RollingBack => None,
            PlanStatus::Paused if plan.cancelling => None,
            PlanStatus::Paused => Some("plan_paused"),
            PlanStatus::Failed => Some("plan_failed"),
            PlanStatus::RolledBack => Some("plan_rolled_back"),
            PlanStatus::Cancelled => Some("plan_cancelled"),
        };
        if let Some(code) = failure {
            let detail = plan
                .detail
                .as_deref()
                .unwrap_or("no reason was recorded; see the journal");
            let detail = remedies::name_options(format!("plan {id}: {detail}"));
            return Err(Error::new(code, detail));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read(client: &Client, id: &str) -> Result<PlanResponse, client::Error> {
    let mut since = Instant::now();
    loop {
        match client.plan_status(id).await {
            Err(client::Error::Refused(it)) if it.is_leaderless() => since = Instant::now(),
            Err(error) if is_outage(&error) && since.elapsed() < OUTAGE_MAX => client.next_member(),
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_outage(error: &client::Error) -> bool {
    match error {
        client::Error::Unreachable { .. } => true,
        // A member's local state can lack the plan, and a proxy can respond for a dead member.
        client::Error::Refused(it) => {
            it.is_retryable() || it.body.code == "unknown_plan" || matches!(it.status, 502..=504)
        }
        _ => false,
    }
}
