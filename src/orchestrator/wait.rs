//! Waits for a plan, through elections and restarts of the daemons.

use std::time::Duration;

use aegis_updates_api::client::{self, Client};
use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::plans::PlanResponse;
use aegis_updates_model::plans::review::Risk;
use tokio::time::{Instant, sleep};

use super::Error;
use crate::remedies;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long every member may be unavailable. It covers the reboot of a host.
const OUTAGE_MAX: Duration = Duration::from_secs(300);

/// Polls a plan that is known to exist until it ends or pauses. Succeeds only if it completes
/// without a loss.
pub(super) async fn wait_for_completion(client: &Client, id: &str) -> Result<(), Error> {
    loop {
        let PlanResponse { plan, stale_ms } = read(client, id).await?;
        let failure = match plan.outcome {
            PlanOutcome::Completed => return Ok(()),
            // A member without a leader may have missed the plan's start or resumption.
            PlanOutcome::NotStarted | PlanOutcome::Paused if stale_ms.is_some() => None,
            PlanOutcome::NotStarted => {
                let detail = format!("plan {id} has not started; call `execute_plan`");
                return Err(Error::new("wrong_status", detail));
            }
            PlanOutcome::Running | PlanOutcome::Drained => None,
            PlanOutcome::Paused if !plan.paused_for.is_empty() => {
                let why = Risk::describe(&plan.paused_for);
                let detail = format!("plan {id}: {why}; to continue anyway, call `resume_plan`");
                return Err(Error::new("plan_paused", detail));
            }
            PlanOutcome::Paused => Some("plan_paused"),
            PlanOutcome::CompletedWithLoss => Some("plan_lost_data"),
            PlanOutcome::Failed | PlanOutcome::NeedsOperator => Some("plan_failed"),
            PlanOutcome::RolledBack | PlanOutcome::RolledBackWithLoss => Some("plan_rolled_back"),
            PlanOutcome::Cancelled => Some("plan_cancelled"),
        };
        if let Some(code) = failure {
            let losses = plan.describe_losses();
            let mut detail = Vec::from_iter(plan.detail.into_iter().chain(losses)).join("; ");
            if detail.is_empty() {
                detail += "no reason was recorded; see the journal";
            }
            let detail = remedies::name_options(format!("plan {id}: {detail}"));
            return Err(Error::new(code, detail));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read(client: &Client, id: &str) -> Result<PlanResponse, client::Error> {
    let mut since = Instant::now();
    loop {
        match read_once(client, id).await {
            Err(client::Error::Refused(it)) if it.is_leaderless() => since = Instant::now(),
            Err(error) if is_outage(&error) && since.elapsed() < OUTAGE_MAX => client.next_member(),
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A member's local state can lack the plan, so only a quorum's response shows that it is gone.
async fn read_once(client: &Client, id: &str) -> Result<PlanResponse, client::Error> {
    match client.plan_status(id).await {
        Err(client::Error::Refused(it)) if it.body.code == "unknown_plan" => {
            client.plan_status_linearizable(id).await
        }
        result => result,
    }
}

fn is_outage(error: &client::Error) -> bool {
    match error {
        client::Error::Unreachable { .. } => true,
        // A proxy can respond for a dead member.
        client::Error::Refused(it) => it.is_retryable() || matches!(it.status, 502..=504),
        _ => false,
    }
}

#[cfg(all(test, feature = "daemon"))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use aegis_updates_api::client::{ClientSettings, Endpoint};
    use axum::http::StatusCode;
    use axum::{Json, Router};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the code with which a wait fails, if a member responds with `codes` and then with 403.
    async fn wait_with_responses(codes: &'static [&'static str]) -> String {
        let requests = Arc::new(AtomicUsize::new(0));
        let router = Router::new().fallback(move || async move {
            let (status, code) = match codes.get(requests.fetch_add(1, Ordering::Relaxed)) {
                Some(&"unknown_plan") => (StatusCode::NOT_FOUND, "unknown_plan"),
                Some(code) => (StatusCode::SERVICE_UNAVAILABLE, *code),
                None => (StatusCode::FORBIDDEN, "kept_waiting"),
            };
            let problem =
                json!({"success": false, "error": "", "code": code, "details": {}, "remedy": ""});
            (status, Json(problem))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let stop = tokio_util::sync::CancellationToken::new();
        let serve = aegis_updates_server::testing::serve_tcp;
        tokio::spawn(serve(listener, None, router, stop));
        let settings = ClientSettings {
            endpoints: vec![Endpoint::Url(url)],
            timeout: Duration::from_secs(30),
            ..ClientSettings::default()
        };
        let client = Client::new(settings).unwrap();
        wait_for_completion(&client, "p-1").await.unwrap_err().code
    }

    #[tokio::test]
    async fn missing_plan_ends_the_wait_only_if_a_quorum_confirms_it() {
        let confirmed = &["unknown_plan", "unknown_plan"];
        assert_eq!(wait_with_responses(confirmed).await, "unknown_plan");
        let local = &["no_leader", "unknown_plan", "no_leader"];
        assert_eq!(wait_with_responses(local).await, "kept_waiting");
    }
}
