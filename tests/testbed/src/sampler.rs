//! Polls an update plan's status through the public API, rotating through the members. Records
//! status changes and the periods in which no member responded successfully, as events for the test
//! run's trace. It does not read the cluster's audit log, so it sees only what any client would.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_api::plans::PlanResponse;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::api::{self, Api};
use super::clock::Clock;
use crate::trace::TraceEvent;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than a normal response takes, and shorter than any outage that matters.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A longer time without a response is recorded as an outage.
const OUTAGE_MIN_MS: u64 = 1_000;

/// A running sampler. Dropping it stops the polling.
#[derive(Debug)]
pub struct Sampler {
    events: Arc<Mutex<Vec<TraceEvent>>>,
    task: JoinHandle<()>,
}

impl Sampler {
    pub fn start(api: Api, plan: String, clock: Clock) -> Self {
        let events = Arc::new(Mutex::new(Vec::new()));
        let task = tokio::spawn(poll_status(api, plan, clock, Arc::clone(&events)));
        Self { events, task }
    }

    /// Stops polling and returns the recorded events.
    pub fn finish(self) -> Vec<TraceEvent> {
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *events)
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn poll_status(api: Api, plan: String, clock: Clock, events: Arc<Mutex<Vec<TraceEvent>>>) {
    let path = format!("/plans/{plan}");
    let mut last_response_ms = clock.now_ms();
    let mut last_status = None;
    for round in 0.. {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(member) = api.members.get(round % api.members.len().max(1)) else {
            return;
        };
        let response = timeout(
            REQUEST_TIMEOUT,
            api.request(member, "GET", &path, None, None),
        )
        .await;
        let now_ms = clock.now_ms();
        let status = match response {
            Ok(Ok(response)) if response.status.is_success() => {
                let parsed: Option<PlanResponse> = api::parse(response.body).ok();
                parsed.map(|parsed| format!("{:?}", parsed.plan.status))
            }
            _ => continue,
        };
        let mut events = events.lock().unwrap_or_else(PoisonError::into_inner);
        if now_ms.saturating_sub(last_response_ms) > OUTAGE_MIN_MS {
            events.push(TraceEvent::Outage {
                from_ms: last_response_ms,
                until_ms: now_ms,
            });
        }
        last_response_ms = now_ms;
        if status != last_status {
            last_status.clone_from(&status);
            events.push(TraceEvent::Status {
                at_ms: now_ms,
                plan: plan.clone(),
                status: status.unwrap_or_default(),
            });
        }
    }
}
