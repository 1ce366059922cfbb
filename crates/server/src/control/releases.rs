//! The leader's task that polls the trusted release repository and commits new metadata, so that
//! the cluster learns of revoked releases automatically.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::UpdateMetadata;
use aegis_updates_model::base::duration::Millis;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::member_service::MemberService;
use super::service::{MetadataSource, RepositoryService as _, StateService as _};

/// The poll interval while a plan is active, so that a revocation is seen before the next node is
/// updated.
const ACTIVE_PLAN_INTERVAL: Duration = Duration::from_secs(10);

/// Polls the repository until `stop` changes. While no plan is active, the discovery policy and
/// this host's own `host_interval` determine how often.
pub(crate) async fn watch(
    service: Arc<MemberService>,
    host_interval: Option<Millis>,
    mut stop: watch::Receiver<bool>,
) {
    // An error is logged only if it differs from the previous one.
    let mut last_error = None;
    let mut last_poll = Instant::now();
    loop {
        let policy = service.replica().state().head.distribution.discovery;
        let interval = policy.interval_for(host_interval).as_duration();
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(interval.min(ACTIVE_PLAN_INTERVAL)) => {}
        }
        let has_active_plan = service.replica().state().active_plan().is_some();
        if !has_active_plan && last_poll.elapsed() < interval {
            continue;
        }
        last_poll = Instant::now();
        let outcome = refresh_metadata(&service).await;
        let why = outcome.err().map(|error| format!("{error:#}"));
        if let Some(why) = why.as_ref().filter(|_| why != last_error) {
            tracing::warn!(%why, "failed to read the release repository");
        }
        last_error = why;
    }
}

/// On the leader, downloads the repository's metadata and commits it if its versions have changed.
async fn refresh_metadata(service: &MemberService) -> anyhow::Result<()> {
    let replica = service.replica();
    let repository = replica.state().repositories.get(&()).cloned();
    let Some(repository) = repository.filter(|_| replica.opened_term().is_some()) else {
        return Ok(());
    };
    let versions = repository.metadata.versions;
    let metadata = service
        .read_repository(repository, MetadataSource::Origin)
        .await?
        .metadata;
    if metadata.versions == versions {
        return Ok(());
    }
    let submitted = service.submit(replica.member_request(UpdateMetadata { metadata }.into()));
    submitted.await.map(drop).map_err(anyhow::Error::msg)
}
