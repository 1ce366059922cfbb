//! Fetches releases to this host, either when a plan stages one or in advance (a prefetch), if the
//! cluster will roll one automatically in its next maintenance window.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::host_machine::Failure;
use aegis_updates_core::plans::origins::{Origins, archive_at};
use aegis_updates_core::plans::spec::{Binary, Release};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::failures::{of_binary, of_trust};
use super::{Executor, Places};
use crate::binary::fetch::download::Downloaded;
use crate::binary::fetch::shared::{Wanted, fetch};
use crate::binary::{Client, Limits};
use crate::link::Link;
use crate::trust::Listed;

/// Distinguishes an unreachable origin from a slow one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between prefetch attempts. It is long because a thousand hosts may be retrying and
/// a prefetch is not urgent.
const AHEAD_EVERY: Duration = Duration::from_secs(5 * 60);
const AHEAD_WITHIN: Millis = Millis::seconds(30 * 60);

/// The parts of the executor that a download needs, in a form that a background task can own.
#[derive(Clone)]
pub(super) struct Fetching {
    link: Arc<dyn Link>,
    places: Places,
}

/// The start time and task of the most recent prefetch.
pub(super) type Ahead = Option<(Instant, AbortHandle)>;

impl Executor {
    pub(super) fn fetching(&self) -> Fetching {
        Fetching {
            link: Arc::clone(&self.link),
            places: self.places.clone(),
        }
    }

    /// Starts to prefetch the upcoming release, unless an attempt is running or was made recently.
    pub(super) fn fetch_ahead(&self) {
        let Some(release) = self.link.awaited() else {
            return;
        };
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        let waits = |(begun, task): &(Instant, AbortHandle)| {
            !task.is_finished() || begun.elapsed() < AHEAD_EVERY
        };
        if ahead.as_ref().is_some_and(waits) {
            return;
        }
        let fetching = self.fetching();
        let task = tokio::spawn(async move {
            if let Err(failure) = fetching.ahead(&release).await {
                let why = failure.detail;
                tracing::debug!(
                    why,
                    "failed to prefetch the next release; it will be fetched during the roll"
                );
            }
        });
        *ahead = Some((Instant::now(), task.abort_handle()));
    }

    /// Cancels the prefetch, because a plan is about to stage a release.
    pub(super) fn stop_fetching_ahead(&self) {
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, task)) = ahead.take() {
            task.abort();
        }
    }
}

impl Fetching {
    /// Verifies that this host may run `target` and returns its signed entry, or `None` if the host
    /// requires no signature.
    pub async fn admitted(
        &self,
        target: &Binary,
        running: Option<&str>,
    ) -> Result<Option<Listed>, Failure> {
        let (repository, wall_ms) = self.link.repository();
        let (keyring, repository) = (&self.places.keyring, repository.as_ref());
        let admitted = keyring.admits(target, running, repository, wall_ms).await;
        admitted.map_err(|error| of_trust(&error))
    }

    /// Fetches a release from another member or from its origin. A signed release may not exceed
    /// its signed size.
    pub async fn fetch(
        &self,
        url: &str,
        wanted: Wanted,
        signed: Option<Listed>,
        within: Millis,
    ) -> Result<Downloaded, Failure> {
        let origins = Origins::parse(self.link.origins());
        let origins = origins.map_err(|refused| of_binary(refused.into()))?;
        let client =
            Client::new(origins, &self.places.reach, CONNECT_TIMEOUT).map_err(of_binary)?;
        let limits = Limits::default();
        let limits = Limits {
            deadline: within.as_duration(),
            size_max: signed.map_or(limits.size_max, |signed| signed.size),
            ..limits
        };
        let directory = &self.places.artifacts;
        let fetched = fetch(&*self.link, &client, url, directory, wanted, &limits);
        fetched.await.map_err(of_binary)
    }

    async fn ahead(&self, release: &Release) -> Result<(), Failure> {
        let archive = archive_at(&release.url).filter(|_| self.places.install.link().is_some());
        let wanted = Wanted::of(release.sha256, archive);
        let path = self.places.artifacts.join(wanted.digest().to_string());
        if tokio::fs::try_exists(path).await.unwrap_or(false) {
            return Ok(());
        }
        let signed = self.admitted(&release.binary(), None).await?;
        let fetched = self.fetch(&release.url, wanted, signed, AHEAD_WITHIN);
        fetched.await.map(drop)
    }
}
