//! Background load for the benchmarks: clients that write to every cluster member at a steady rate
//! without retrying. They record the failures and the highest latency.

use std::time::Duration;

use aegis_updates_testbed::api::Api;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Clients per member.
const CLIENTS_PER_MEMBER: usize = 5;
/// Four writes per second from each of fifteen clients make sixty per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub struct Outcome {
    pub calls: usize,
    pub failed: Vec<String>,
    pub slowest: Duration,
}

pub struct Writers {
    stop: CancellationToken,
    clients: JoinSet<Outcome>,
    started_at: Instant,
}

impl Writers {
    /// Starts the clients. `principals` are API clients with different tokens, which spread the
    /// load because the rate limit applies per token.
    pub fn start(principals: &[Api], members: &[String]) -> Self {
        let stop = CancellationToken::new();
        let mut clients = JoinSet::new();
        for (number, member) in members
            .iter()
            .cycle()
            .take(members.len() * CLIENTS_PER_MEMBER)
            .enumerate()
        {
            let api = principals[number % principals.len()].clone();
            clients.spawn(run_client(api, member.clone(), number, stop.clone()));
        }
        Self {
            stop,
            clients,
            started_at: Instant::now(),
        }
    }

    /// Stops the clients, and returns their combined outcome and the calls per second.
    pub async fn finish(self) -> (Outcome, f64) {
        self.stop.cancel();
        let elapsed = self.started_at.elapsed();
        let mut total = Outcome::default();
        for client_outcome in self.clients.join_all().await {
            total.calls += client_outcome.calls;
            total.failed.extend(client_outcome.failed);
            total.slowest = total.slowest.max(client_outcome.slowest);
        }
        let rate = total.calls as f64 / elapsed.as_secs_f64();
        (total, rate)
    }
}

/// Alternately creates and revokes a token. Both go through the Raft log, and the state does not
/// grow.
async fn run_client(api: Api, member: String, client: usize, stop: CancellationToken) -> Outcome {
    let mut outcome = Outcome::default();
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut token_to_revoke: Option<String> = None;
    for number in 0_u64.. {
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            _ = ticks.tick() => {}
        }
        let (method, path, body) = match token_to_revoke.take() {
            Some(name) => ("DELETE", format!("/tokens/{name}"), None),
            None => {
                let name = format!("measured-{client}-{number}");
                let body = json!({ "id": name, "role": "viewer" });
                token_to_revoke = Some(name);
                ("POST", "/tokens".to_owned(), Some(body))
            }
        };
        let start = Instant::now();
        let response = api
            .request(&member, method, &path, body.as_ref(), None)
            .await;
        outcome.calls += 1;
        outcome.slowest = outcome.slowest.max(start.elapsed());
        match response {
            Ok(response) if response.status.is_success() => {}
            Ok(response) => {
                let code = response.body["code"].as_str().unwrap_or_default();
                let failed = format!("{member} {method} {path}: {} {code}", response.status);
                outcome.failed.push(failed);
            }
            Err(why) => outcome.failed.push(why.to_string()),
        }
    }
    outcome
}
