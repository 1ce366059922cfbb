//! The leader's task that polls the trusted release repository and commits new metadata, so that
//! the cluster learns of revoked releases automatically. It records failed polls for `status`.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::advice::repository_polls::{Cause, Failures};
use aegis_updates_cluster::state_machine::commands::UpdateMetadata;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_host_release::TrustError;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::releases::repository::Repository;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::member_service::MemberService;
use super::service::{MetadataSource, RepositoryService as _, StateService as _};

/// The poll interval while a plan is active, so that a revocation is seen before the next node is
/// updated.
const ACTIVE_PLAN_INTERVAL: Duration = Duration::from_secs(10);
/// The longest interval after a failed poll, so that `status` soon reports the failure and its end.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Polls the repository until `stop` changes. While no plan is active, the discovery policy and
/// this host's own `host_interval` determine how often.
pub(crate) async fn watch(
    service: Arc<MemberService>,
    host_interval: Option<Millis>,
    mut stop: watch::Receiver<bool>,
) {
    let mut last_poll = Instant::now();
    loop {
        let policy = service.replica().state().head.distribution.discovery;
        let mut interval = policy.interval_for(host_interval).as_duration();
        if service.poll_failures.locked().is_some() {
            interval = interval.min(RETRY_INTERVAL);
        }
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep(interval.min(ACTIVE_PLAN_INTERVAL)) => {}
        }
        // A follower does not reset `last_poll`, so a change of leader delays no poll.
        if service.replica().opened_term().is_none() {
            *service.poll_failures.locked() = None;
            continue;
        }
        let has_active_plan = service.replica().state().active_plan().is_some();
        if !has_active_plan && last_poll.elapsed() < interval {
            continue;
        }
        last_poll = Instant::now();
        let Some(repository) = service.replica().state().repositories.get(&()).cloned() else {
            continue;
        };
        let outcome = refresh_metadata(&service, &repository).await;
        let mut failures = service.poll_failures.locked();
        let earlier = failures.take();
        if let Err(cause) = outcome {
            if earlier.as_ref().is_none_or(|it| it.cause != cause) {
                tracing::warn!(why = %cause, "failed to read the release repository");
            }
            *failures = Some(Failures::after(earlier, &repository, cause));
        }
    }
}

/// Downloads the repository's metadata and commits it if its versions have changed, or if the stored copy
/// was imported.
async fn refresh_metadata(service: &MemberService, repository: &Repository) -> Result<(), Cause> {
    let to_cause = |error: TrustError| match error.is_too_large() {
        true => Cause::TooLarge(error.to_string()),
        false => Cause::Unreadable(error.to_string()),
    };
    let read = service.read_repository(repository.clone(), MetadataSource::Origin);
    let metadata = read.await.map_err(to_cause)?.metadata;
    let stored = repository.metadata.versions;
    if metadata.versions == stored && !repository.metadata.is_imported {
        return Ok(());
    }
    if !metadata.versions.may_replace(&stored) {
        return Err(Cause::Outdated);
    }
    let request = service
        .replica()
        .member_request(UpdateMetadata { metadata }.into());
    let submitted = service.submit(request).await;
    submitted
        .map(drop)
        .map_err(|error| Cause::NotStored(error.to_string()))
}
