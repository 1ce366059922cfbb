//! The leader's task that polls the trusted release repository and commits new metadata, so that
//! the cluster learns of revoked releases automatically.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::state_machine::commands::KeepMetadata;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::member_service::MemberService;
use super::service::{Service as _, Source};

/// The poll interval while a plan is active, so that a revocation is seen before the next node is
/// updated.
const EVERY_IN_A_ROLL: Duration = Duration::from_secs(10);

/// Polls the repository until `stop` changes. `interval` applies while no plan is active.
pub async fn watch(service: Arc<MemberService>, every: Duration, mut stop: watch::Receiver<bool>) {
    // An error is logged only if it differs from the previous one.
    let mut told = None;
    let mut looked = Instant::now();
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(every.min(EVERY_IN_A_ROLL)) => {}
        }
        let rolls = service.replica().state().live_plan().is_some();
        if !rolls && looked.elapsed() < every {
            continue;
        }
        looked = Instant::now();
        let outcome = look(&service).await;
        let why = outcome.err();
        if let Some(why) = why.as_ref().filter(|_| why != told) {
            tracing::warn!(%why, "failed to read the release repository");
        }
        told = why;
    }
}

/// On the leader, downloads the repository's metadata and commits it if its versions have changed.
async fn look(service: &MemberService) -> Result<(), String> {
    let replica = service.replica();
    let known = replica.state().repositories.get(&()).cloned();
    let Some(known) = known.filter(|_| replica.opened_term().is_some()) else {
        return Ok(());
    };
    let versions = known.metadata.versions;
    let metadata = service
        .read_repository(known, Source::Origin)
        .await
        .map_err(|error| error.to_string())?
        .metadata;
    if metadata.versions == versions {
        return Ok(());
    }
    let kept = service.submit(replica.own(KeepMetadata { metadata }.into()));
    kept.await.map(drop).map_err(|error| error.to_string())
}
