//! Counts the records of the running database, which yields a `Reading`. For Aegis, a count combines the
//! API's responses with a *survey*, which is the root helper's examination of the data files.
//!
//! A count that is too low would be reported as a loss. This module therefore retries while the database
//! stalls, rejects the count of an unhealthy database, and marks the items that clients are changing.

mod administrator;
mod graph_cache;
mod unprotected;

use std::time::Duration;

use aegis_updates_host_database::aegis::{Context, KnownItems, Server, Survey};
use aegis_updates_host_os::{ProcessIdentity, step_span, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_node::data::host::Sampling;
use tokio::time::{Instant, sleep, sleep_until};

pub(super) use self::graph_cache::GraphCache;
use super::runs::run_of;
use super::session::Session;
use super::silence::STALL_MAX;

/// The time between the two counts of a database that clients can reach.
const SAMPLING_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a periodic save. Aegis saves every 30 s and can stall, so only a longer wait than
/// this shows that its saves are failing.
const SAVE_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a count is retried without a response.
const STALL_TIMEOUT: Duration = STALL_MAX.as_duration();
/// How long a count is retried while the database returns errors or reports that it is unhealthy.
const ERROR_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl Session<'_> {
    /// Counts the live database, and also probes its health if `count_not_before` is set.
    ///
    /// A restarted database must pass several health probes before its data is verified. To save time, the
    /// slow survey may begin before the last of those probes, which is due at `count_not_before`. This
    /// function then probes at that time. It fails if the database is unhealthy then, or if its process has
    /// exited by the end of the count.
    pub(super) async fn count_and_probe(&self, sampling: Sampling) -> Result<Reading, DataError> {
        let Some(probe_time) = self.count_not_before else {
            return self.count_live(sampling).await;
        };
        let probe = async {
            sleep_until(probe_time).await;
            self.require_health().await
        };
        // If both fail, the probe's error must be returned. The extra `Ok` keeps `try_join!` from
        // returning early with the count's error.
        let count = async { Ok(self.count_live(sampling).await) };
        let ((), counted) = tokio::try_join!(probe, count)?;
        if self.running_process().is_none() {
            return Err(DataError::failed("the database has restarted again"));
        }
        counted
    }

    /// Counts as often as `sampling` asks for. Fails unless the database is healthy afterwards.
    async fn count_live(&self, sampling: Sampling) -> Result<Reading, DataError> {
        let mut reading = match sampling {
            // A background check gets only one attempt. If the database hangs,
            // retries would keep the lock on the stored state, and so delay the database's rollback.
            Sampling::Once if self.is_background => {
                self.require_health().await?;
                let (reading, _) = self.count_once().await?;
                reading
            }
            Sampling::Once => self.count_with_retries().await?.0,
            Sampling::Settled => self.count_settled().await?,
            Sampling::AfterSave => self.count_after_save().await?,
        };
        // A database that is still loading its data would count too little.
        self.await_health().await?;
        self.omit_recreated_administrator(&mut reading);
        Ok(reading)
    }

    /// Counts once if a fence shuts all clients out. Otherwise counts twice, to see which
    /// items the clients are changing.
    async fn count_settled(&self) -> Result<Reading, DataError> {
        let control = self.site.control();
        // The fence resets the clients' connections, but the database may still be executing one of their
        // requests. Check for such a request first. If it ends during the count, the count may miss its
        // write, and a later check would not notice the request.
        let has_running_request = control.has_running_request();
        let mut reading = match control.fence() {
            Some(_) => self.count_with_retries().await?.0,
            None => self.count_twice().await?,
        };
        reading.has_running_request = has_running_request;
        Ok(reading)
    }

    async fn count_twice(&self) -> Result<Reading, DataError> {
        self.count_repeatedly(|_| true).await
    }

    /// Counts until the database has completed its next periodic save, or until that is overdue.
    async fn count_after_save(&self) -> Result<Reading, DataError> {
        let began = Instant::now();
        let began_unix_ms = unix_ms();
        self.count_repeatedly(|survey| {
            survey.has_saved_since(began_unix_ms) || began.elapsed() >= SAVE_TIMEOUT
        })
        .await
    }

    /// Counts at least twice, and then until `is_done`. Returns the last reading, in which `changing`
    /// names every item whose count differed between two successive counts.
    async fn count_repeatedly(
        &self,
        is_done: impl Fn(&Survey) -> bool,
    ) -> Result<Reading, DataError> {
        let mut next_count_at = Instant::now() + SAMPLING_INTERVAL;
        let (mut previous, _) = self.count_with_retries().await?;
        loop {
            sleep_until(next_count_at).await;
            let began = Instant::now();
            let (mut reading, survey) = self.count_with_retries().await?;
            reading.changing = &previous.changing | &previous.differences(&reading);
            if is_done(&survey) {
                return Ok(reading);
            }
            previous = reading;
            // Space the counts out, so that a large database spends at most a third of its time on them.
            next_count_at = began + SAMPLING_INTERVAL.max(began.elapsed() * 3);
        }
    }

    /// Counts, and retries while the database stalls or returns errors. Returns the last attempt.
    /// Fails at once if the database is found to hang, so that its restart is not delayed.
    async fn count_with_retries(&self) -> Result<(Reading, Survey), DataError> {
        let began = Instant::now();
        loop {
            let counted = tokio::select! {
                biased;
                no_response = self.protector.silence.await_hang() => return Err(no_response),
                counted = self.count_once() => counted,
            };
            let retry_for = match &counted {
                Ok((reading, _)) if is_complete(reading) => return counted,
                Err(DataError::NoResponse { .. }) if self.running_process().is_some() => {
                    STALL_TIMEOUT
                }
                // The error is permanent, such as a refused login.
                Err(why) if !why.may_pass() => return counted,
                _ => ERROR_TIMEOUT,
            };
            if began.elapsed() >= retry_for {
                return counted;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes one attempt to count. It reuses the last count of the `graph` model if that model cannot
    /// have changed since.
    async fn count_once(&self) -> Result<(Reading, Survey), DataError> {
        let graph_cache = &self.protector.graph_cache;
        let graph_version = self.graph_version();
        let restart = self.state.records.restart();
        let context = Context {
            graph: graph_version.and_then(|version| graph_cache.get(version)),
            server: Server::Live {
                started_unix_ms: self.started_unix_ms().unwrap_or_else(unix_ms),
                has_copy: restart.is_some_and(|it| it.origin().copy.is_some()),
            },
            known: self.known_items(),
            not_before: self.count_not_before,
            unix_ms: unix_ms(),
        };
        let survey = step_span("survey", self.survey());
        let (reading, survey) = self.site.adapter.count(&context, survey).await?;
        graph_cache.update(graph_version, &reading, &survey);
        Ok((reading, survey))
    }

    async fn require_health(&self) -> Result<(), DataError> {
        let health = self.site.adapter.health().await;
        if !health.healthy {
            let detail = health.detail;
            return Err(DataError::Unhealthy { detail });
        }
        Ok(())
    }

    /// Like `require_health`, but retries. Nothing waits for a backup, so it outlasts a busy database's stall.
    async fn await_health(&self) -> Result<(), DataError> {
        let retry_for = if self.is_backup {
            STALL_TIMEOUT
        } else {
            ERROR_TIMEOUT
        };
        let deadline = Instant::now() + retry_for;
        loop {
            let health = self.require_health().await;
            if health.is_ok() || Instant::now() >= deadline {
                return health;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the tables and metrics that earlier readings had. Aegis's API does not list all of
    /// them, so a count has to ask for them by name.
    pub(super) fn known_items(&self) -> KnownItems {
        let mut known = KnownItems::default();
        if let Some(restart) = self.state.records.restart() {
            // A rollback may have restored files from copies of the data directory. Add the items that
            // those copies should contain, and then the items that were counted before the restart.
            for restored in restart.restores().iter().flat_map(|it| &it.expected) {
                known.add(restored);
            }
            if let Some((before_restart, _fence)) = &restart.origin().reading {
                known.add(before_restart);
            }
        }
        if let Some(last) = self.state.records.last_reading() {
            known.add(last);
        }
        known
    }

    /// Returns when the database's process started.
    fn started_unix_ms(&self) -> Option<u64> {
        let run = run_of(self.state.running()?)?;
        Some(run.started_unix_ms)
    }

    /// Returns the database's process as this session last observed it, unless it has exited since.
    fn running_process(&self) -> Option<ProcessIdentity> {
        self.state.running().filter(|it| it.is_running())
    }
}

/// Whether the database has counted every model that it was asked for.
fn is_complete(reading: &Reading) -> bool {
    reading.refused().next().is_none()
}
