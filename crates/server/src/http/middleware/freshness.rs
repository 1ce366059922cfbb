//! Limits tokens to monitoring on a member that may have missed a revocation.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::access::principal::Principal;
use tokio::time::{Instant, sleep};

use crate::control::service::Unavailable;
use crate::http::error::Problem;
use crate::http::route::Route;
use crate::http::state::ApiState;

/// How long a member trusts its copy of the tokens after a quorum confirmed it.
const TRUST_PERIOD: Duration = Duration::from_secs(60);
/// The time between background confirmations. Each costs the leader one round of heartbeats.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The routes that `status` and `explain` read, in any output format, and their equivalents.
const STATUS_PATHS: [&str; 10] = [
    "/summary",
    "/cluster",
    "/nodes",
    "/nodes/{node}",
    "/version",
    "/status/{id}",
    "/history",
    "/plans",
    "/plans/{id}",
    "/plans/{id}/explain",
];
const SIGN_IN_PATHS: [&str; 2] = ["/session", "/whoami"];

/// When a quorum last confirmed this member's state. It starts empty, so a restart gains no time.
#[derive(Default)]
pub(crate) struct Confirmation(Mutex<Option<Instant>>);

impl Confirmation {
    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.locked()
    }
}

/// Returns whether tokens may use `route` without a confirmation.
pub(crate) fn is_monitoring(route: &Route) -> bool {
    SIGN_IN_PATHS.contains(&route.path) || (!route.is_write() && STATUS_PATHS.contains(&route.path))
}

/// Rejects a token unless a quorum confirmed this member's state recently, or does so now. The
/// state may advance meanwhile, so authenticate the caller again afterwards.
pub(crate) async fn check(api: &ApiState, caller: &Principal) -> Result<(), Problem> {
    if !matches!(caller, Principal::Token { .. }) {
        return Ok(());
    }
    let reject = |cause: Unavailable| {
        Problem::from(cause).help("this member cannot confirm that its tokens are current; use another member, or this host's control socket without a token")
    };
    let status = api.core.consensus();
    if status.outdated {
        return Err(reject(Unavailable::NoLeader));
    }
    let read_age = api.confirmation.lock().map(|at| at.elapsed());
    let leader_age = status
        .quorum_ack_age_ms
        .filter(|_| status.leader == Some(api.core.identity().member))
        .map(Duration::from_millis);
    if is_recent(read_age) || is_recent(leader_age) {
        return Ok(());
    }
    confirm(api).await.map_err(reject)
}

/// Confirms this member's state periodically, so that a member that served no request before an
/// outage still accepts tokens during it. Never returns.
pub async fn keep_confirmed(api: Arc<ApiState>) {
    loop {
        let pause = confirm(&api)
            .await
            .map_or(RETRY_INTERVAL, |()| CONFIRM_INTERVAL);
        sleep(pause).await;
    }
}

/// Uses a linearizable read, because a heartbeat proves neither that the leader has a quorum nor
/// that this member has caught up.
async fn confirm(api: &ApiState) -> Result<(), Unavailable> {
    let started = Instant::now();
    api.core.read(Consistency::Linearizable).await?;
    let mut confirmed_at = api.confirmation.lock();
    *confirmed_at = Some(started).max(*confirmed_at);
    Ok(())
}

fn is_recent(age: Option<Duration>) -> bool {
    age.is_some_and(|age| age < TRUST_PERIOD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_trusted_only_within_a_minute_of_a_confirmation() {
        assert!(!is_recent(None));
        assert!(is_recent(Some(Duration::from_secs(59))));
        assert!(!is_recent(Some(Duration::from_secs(60))));
    }
}
