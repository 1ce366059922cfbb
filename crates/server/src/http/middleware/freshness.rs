//! Limits tokens to monitoring on a member that may have missed a revocation.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_core::access::principal::Principal;
use tokio::time::Instant;

use crate::control::service::Unavailable;
use crate::http::error::Problem;
use crate::http::state::ApiState;

/// How long a member trusts its copy of the tokens after a quorum confirmed it.
const TRUST_PERIOD: Duration = Duration::from_secs(60);
/// The routes that `status`, `explain` and the web page's sign-in need without a quorum.
pub const MONITORING_PATHS: [&str; 4] = ["/summary", "/plans/{id}/explain", "/session", "/whoami"];

/// When a quorum last confirmed this member's state. It starts empty, so a restart gains no time.
#[derive(Default)]
pub struct Confirmation(Mutex<Option<Instant>>);

/// Rejects a token unless a quorum confirmed this member's state recently, or does so now. The
/// state may advance meanwhile, so authenticate the caller again afterwards.
pub async fn check(api: &ApiState, caller: &Principal) -> Result<(), Problem> {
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
    let confirmed_at = || {
        api.confirmation
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    };
    let read_age = confirmed_at().map(|at| at.elapsed());
    let leader_age = status
        .quorum_ack_age_ms
        .filter(|_| status.leader == Some(api.core.identity().member))
        .map(Duration::from_millis);
    if is_recent(read_age) || is_recent(leader_age) {
        return Ok(());
    }
    let started = Instant::now();
    api.core
        .read(Consistency::Linearizable)
        .await
        .map_err(reject)?;
    *confirmed_at() = Some(started);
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
