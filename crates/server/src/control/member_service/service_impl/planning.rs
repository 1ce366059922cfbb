//! Implements `PlanningService` for `MemberService`: previewing a rolling update, and explaining
//! what the cluster is waiting for. Both need the hosts' health samples, which only the leader has,
//! so a follower forwards each call.

use std::future::ready;
use std::time::Duration;

use aegis_updates_api::member::Preview;
use aegis_updates_cluster::advice;
use aegis_updates_cluster::advice::repository_expiry;
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::state_machine::wall_clock;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::plans::spec::Spec;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::peers::wire::{self, ExplainResponse, LeaderResponse, PreviewRequest};
use crate::control::service::{PlanningService, StatusService as _, Unavailable, WriteError};

/// Long enough for every host to check the release.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(6);

impl MemberService {
    /// On the leader, returns what the cluster is waiting for and what needs an operator.
    pub(crate) fn handle_explain(&self) -> ExplainResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let state = self.replica.state();
        let consensus = self.replica.consensus();
        let view = self.replica.evidence().view(&state, &consensus);
        let mut waits = advice::attention::explain(&state, &view);
        // These depend on the time, which the state lacks while the log is idle.
        waits.extend(self.notification_failures.waits(self.wall_ms()));
        let repository = state.repositories.get(&());
        let metadata_ms = wall_clock::metadata_time_ms(&state, self.wall_ms());
        waits.extend(repository.and_then(|it| repository_expiry::wait(it, metadata_ms)));
        let poll_failures = self.poll_failures.locked().clone();
        waits.extend(poll_failures.and_then(|it| it.wait(repository?)));
        waits.sort_by_key(Wait::urgency);
        LeaderResponse::Known(waits)
    }
}

impl PlanningService for MemberService {
    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>> {
        let within = self.replica.timeouts().read;
        Box::pin(async move {
            let handle_locally = || -> BoxFuture<'_, _> { Box::pin(ready(self.handle_explain())) };
            let response = self
                .call_leader(wire::EXPLAIN, &(), handle_locally, within)
                .await;
            let mut waits = response.map_err(to_unavailable)?;
            let is_offer_to_arm =
                |wait: &&mut Wait| wait.code == advice::wait_reasons::OBSERVE_ONLY;
            if let Some(wait) = waits.iter_mut().find(is_offer_to_arm)
                && let peers @ [_, ..] = &self.find_outside_peers().await[..]
            {
                *wait = advice::wait_reasons::with_outside_peers(wait.clone(), peers);
            }
            Ok(waits)
        })
    }

    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>> {
        Box::pin(async move {
            let request = PreviewRequest { spec };
            let handle_locally = || -> BoxFuture<'_, _> { Box::pin(self.handle_preview(&request)) };
            let response =
                self.call_leader(wire::PREVIEW, &request, handle_locally, PREVIEW_TIMEOUT);
            response.await.map_err(to_unavailable)
        })
    }
}

/// Converts the error of a read-only request. It changes nothing, so a lost response does not leave
/// an unknown outcome.
fn to_unavailable(error: WriteError) -> Unavailable {
    match error {
        WriteError::NotWritten(cause) => cause,
        WriteError::Refused(_) | WriteError::OutcomeUnknown => Unavailable::QuorumLost,
    }
}
