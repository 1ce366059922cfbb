//! Polls a plan's status through the public API, rotating through the members. Records status
//! changes and the periods in which no member responded. It does not read the journal, so it sees
//! only what any client would.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_api::plans::ShownPlan;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::api::{self, Api};
use super::clock::Clock;
use super::tape::Line;

const EVERY: Duration = Duration::from_millis(200);
/// Longer than a normal response takes, and shorter than any outage that matters.
const LIMIT: Duration = Duration::from_millis(1_500);
/// A longer time without a response is recorded as an outage.
const SILENT_MS: u64 = 1_000;

/// A running sampler. Dropping it stops the polling.
#[derive(Debug)]
pub struct Sampler {
    lines: Arc<Mutex<Vec<Line>>>,
    asking: JoinHandle<()>,
}

impl Sampler {
    pub fn start(api: Api, plan: String, clock: Clock) -> Self {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let asking = tokio::spawn(ask(api, plan, clock, Arc::clone(&lines)));
        Self { lines, asking }
    }

    pub fn finish(self) -> Vec<Line> {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *lines)
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.asking.abort();
    }
}

async fn ask(api: Api, plan: String, clock: Clock, lines: Arc<Mutex<Vec<Line>>>) {
    let path = format!("/plans/{plan}");
    let mut answered_ms = clock.now_ms();
    let mut last = None;
    for turn in 0.. {
        tokio::time::sleep(EVERY).await;
        let Some(member) = api.members.get(turn % api.members.len().max(1)) else {
            return;
        };
        let answer = timeout(LIMIT, api.at(member, "GET", &path, None, None)).await;
        let now_ms = clock.now_ms();
        let status = match answer {
            Ok(Ok(answer)) if answer.status.is_success() => {
                let shown: Option<ShownPlan> = api::read(answer.body).ok();
                shown.map(|shown| format!("{:?}", shown.plan.status))
            }
            _ => continue,
        };
        let mut lines = lines.lock().unwrap_or_else(PoisonError::into_inner);
        if now_ms.saturating_sub(answered_ms) > SILENT_MS {
            lines.push(Line::Silence {
                from_ms: answered_ms,
                until_ms: now_ms,
            });
        }
        answered_ms = now_ms;
        if status != last {
            last.clone_from(&status);
            lines.push(Line::Status {
                at_ms: now_ms,
                plan: plan.clone(),
                status: status.unwrap_or_default(),
            });
        }
    }
}
