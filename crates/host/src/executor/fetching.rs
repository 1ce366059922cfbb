//! Verifies the signatures of releases and fetches them to this host. This happens at the start of
//! a rolling update (staging), or in advance (a prefetch) if the cluster will install a release
//! automatically in its next maintenance window.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, background};
use aegis_updates_host_release::{Client, Downloaded, Limits, SignedRelease};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_model::plans::spec::{Binary, Release};
use aegis_updates_node::host_machine::Failure;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::failures::{binary_failure, trust_failure};
use super::{Executor, HostPaths};
use crate::cluster_link::ClusterLink;
use crate::executor::peer_fetch::{FetchTarget, fetch};

/// The timeout for connecting to a download server. It distinguishes an unreachable server from a
/// slow one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between prefetch attempts. It is long because a thousand hosts may be retrying and
/// a prefetch is not urgent.
const PREFETCH_INTERVAL: Duration = Duration::from_secs(5 * 60);
const PREFETCH_TIMEOUT: Millis = Millis::seconds(30 * 60);

/// What a download needs from the `Executor`, which runs this host's actions. A background task can own it.
#[derive(Clone)]
pub(super) struct Fetcher {
    link: Arc<dyn ClusterLink>,
    paths: HostPaths,
}

/// The start time and task of the most recent prefetch.
pub(super) type PrefetchTask = Option<(Instant, AbortHandle)>;

impl Executor {
    pub(super) fn fetcher(&self) -> Fetcher {
        Fetcher {
            link: Arc::clone(&self.link),
            paths: self.paths.clone(),
        }
    }

    /// Stores the release repository's root metadata, which lists the keys that may sign releases, as soon
    /// as the Raft log has any. From then on, the host accepts new root metadata from the log only if the
    /// stored root's keys have signed it.
    pub(super) async fn pin_root(&self) {
        let (repository, _) = self.link.repository();
        if let Some(repository) = &repository
            && let Err(error) = self.paths.keyring.root(Some(repository)).await
        {
            tracing::error!(%error, "failed to pin the root metadata of the release repository");
        }
    }

    /// Starts to prefetch the release that the cluster will install next, as a low-priority background
    /// task. Does nothing if an earlier attempt is still running or began recently.
    pub(super) fn start_prefetch(&self) {
        let Some(release) = self.link.upcoming_release() else {
            return;
        };
        let mut prefetch = self.prefetch.locked();
        let must_wait = |(started, task): &(Instant, AbortHandle)| {
            !task.is_finished() || started.elapsed() < PREFETCH_INTERVAL
        };
        if prefetch.as_ref().is_some_and(must_wait) {
            return;
        }
        let fetcher = self.fetcher();
        let task = tokio::spawn(async move {
            if let Err(failure) = background::scope(true, fetcher.prefetch(&release)).await {
                let why = failure.detail;
                tracing::debug!(
                    why,
                    "failed to prefetch the next release; it will be fetched during the roll"
                );
            }
        });
        *prefetch = Some((Instant::now(), task.abort_handle()));
    }

    /// Cancels the prefetch, because a plan is about to stage a release.
    pub(super) fn cancel_prefetch(&self) {
        let mut prefetch = self.prefetch.locked();
        if let Some((_, task)) = prefetch.take() {
            task.abort();
        }
    }
}

impl Fetcher {
    /// Checks `target` against the signed metadata of the release repository, and returns the repository's
    /// entry for that binary. Returns `None` if no signature is required: either no signed repository has
    /// been set up, or this host allows unsigned releases. `running` is the version that `target` would
    /// replace, if known.
    pub(crate) async fn verify_release(
        &self,
        target: &Binary,
        running: Option<&str>,
    ) -> Result<Option<SignedRelease>, Failure> {
        let (repository, wall_ms) = self.link.repository();
        let (keyring, repository) = (&self.paths.keyring, repository.as_ref());
        let verified = keyring
            .verify_release(target, running, repository, wall_ms)
            .await;
        verified.map_err(|error| trust_failure(&error))
    }

    /// Fetches a release into this host's download directory, from another member or from `url`. `signed`
    /// is the result of `verify_release`. If it is set, the download may not exceed the size that it
    /// states.
    pub(crate) async fn fetch(
        &self,
        url: &str,
        fetch_target: FetchTarget,
        signed: Option<SignedRelease>,
        time_limit: Millis,
    ) -> Result<Downloaded, Failure> {
        let origins = Origins::parse(self.link.origins());
        let origins = origins.map_err(|error| binary_failure(error.into()))?;
        let client = Client::new(origins, &self.paths.fetch_config, CONNECT_TIMEOUT)
            .map_err(binary_failure)?;
        let limits = Limits::default();
        let limits = Limits {
            deadline: time_limit.as_duration(),
            size_max: signed.map_or(limits.size_max, |signed| signed.size),
            ..limits
        };
        let directory = &self.paths.artifacts;
        let fetched = fetch(&*self.link, &client, url, directory, fetch_target, &limits);
        fetched.await.map_err(binary_failure)
    }

    /// Verifies and fetches a release, unless it is already on this host.
    async fn prefetch(&self, release: &Release) -> Result<(), Failure> {
        // A release can be an archive of several files. A host that installs all of them needs the
        // whole archive, and any other host needs only the binary.
        let archive = self.paths.install.archive_to_unpack(&release.url);
        let fetch_target = FetchTarget::select(release.sha256, archive);
        let path = self.paths.artifacts.join(fetch_target.digest().to_string());
        if tokio::fs::try_exists(path).await.unwrap_or(false) {
            return Ok(());
        }
        let signed = self.verify_release(&release.binary(), None).await?;
        let fetched = self.fetch(&release.url, fetch_target, signed, PREFETCH_TIMEOUT);
        fetched.await.map(drop)
    }
}
