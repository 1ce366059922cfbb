//! Counts the live database for a `Session`, and finds what the counts do not cover.

use std::fs;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use aegis_updates_host_database::aegis::{
    Context, GRAPH, KnownItems, OLD_SECRETS, Server, Survey, USERS,
};
use aegis_updates_host_os::{Launch, MutexExt as _, ProcessIdentity, step_span, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Count, Items, Reading};
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_node::data::host::Sampling;
use tokio::time::{Instant, sleep, sleep_until};

use super::session::Session;
use super::silence::STALL_MAX;
use crate::helper::file_jobs::FileJob;

/// The time between the two counts of a database that clients can reach.
const SAMPLING_INTERVAL: Duration = Duration::from_secs(1);
/// Aegis saves every 30 s and can stall. If no save ends in this time, its saves fail.
const SAVE_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a count is retried without a response.
const STALL_TIMEOUT: Duration = STALL_MAX.as_duration();
/// How long a count is retried while a route returns an error.
const ERROR_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The last count of the graph. Aegis rewrites the graph's file at each change and at no other time,
/// so the count holds while the process and the file stay the same.
#[derive(Default)]
pub(super) struct GraphCount(Mutex<Option<(GraphVersion, Items)>>);

impl GraphCount {
    fn at(&self, version: GraphVersion) -> Option<Items> {
        let last = self.0.locked();
        let (_, items) = last.as_ref().filter(|(counted, _)| *counted == version)?;
        Some(items.clone())
    }

    fn replace(&self, count: Option<(GraphVersion, Items)>) {
        *self.0.locked() = count;
    }
}

/// The process, and the length and time of modification of the file.
type GraphVersion = (ProcessIdentity, u64, SystemTime);

impl Session<'_> {
    pub(super) async fn count_live(&self, sampling: Sampling) -> Result<Reading, DataError> {
        let (adapter, control) = (&self.site.adapter, self.site.control());
        let mut reading = match sampling {
            Sampling::Once if self.is_impatient => self.count_if_healthy().await?,
            Sampling::Once => self.count_patiently().await?.0,
            Sampling::Settled => {
                // Read before the count, which a request that ends meanwhile may have missed.
                let has_running_request = control.has_running_request();
                let mut reading = match control.fence() {
                    Some(_) => self.count_patiently().await?.0,
                    None => self.sample_until(|_| true).await?,
                };
                reading.has_running_request = has_running_request;
                reading
            }
            Sampling::AfterSave => {
                let (began, began_unix_ms) = (Instant::now(), unix_ms());
                self.sample_until(|survey| {
                    survey.has_saved_since(began_unix_ms) || began.elapsed() >= SAVE_TIMEOUT
                })
                .await?
            }
        };
        // A database that is still loading its data would count too little.
        let deadline = Instant::now() + ERROR_TIMEOUT;
        loop {
            let health = adapter.health().await;
            if health.healthy {
                break;
            } else if Instant::now() >= deadline {
                let detail = health.detail;
                return Err(DataError::Unhealthy { detail });
            }
            sleep(RETRY_PAUSE).await;
        }
        // Each start creates this user again, so even a database without files does not lose it.
        let launch = self.state.last_launch();
        if self.state.location().is_none()
            && launch.is_some_and(|it| it.environment.contains_key("AEGIS_ADMIN_USERNAME"))
            && let Some(Count::Exact(users)) = reading.models.get_mut("users")
        {
            users.values_mut().for_each(|it| *it = it.saturating_sub(1));
        }
        Ok(reading)
    }

    /// Counts the data as of `count_not_before`. Fails unless the process would pass a health probe at
    /// that moment, and still runs at the end.
    pub(super) async fn count_and_probe(&self, sampling: Sampling) -> Result<Reading, DataError> {
        let Some(moment) = self.count_not_before else {
            return self.count_live(sampling).await;
        };
        let probe = async {
            sleep_until(moment).await;
            let health = self.site.adapter.health().await;
            let detail = health.detail;
            health
                .healthy
                .then_some(())
                .ok_or(DataError::Unhealthy { detail })
        };
        let count = async { Ok(self.count_live(sampling).await) };
        let ((), counted) = tokio::try_join!(probe, count)?;
        if !self
            .state
            .running()
            .is_some_and(ProcessIdentity::is_running)
        {
            return Err(DataError::failed("the database has restarted again"));
        }
        counted
    }

    /// Keeps the login of the administrator that this restart has given a database without users.
    pub(super) async fn adopt_first_administrator(&self) {
        let records = &self.state.records;
        let was_open = records
            .restart()
            .is_some_and(|it| !it.origin().refused_login)
            && records
                .last_reading()
                .is_some_and(|it| !it.has_records(USERS.name));
        if was_open
            && let Ok(aegis) = self.site.adapter.as_aegis()
            && let Ok(Some(process)) = self.site.process.find_process().await
            && let Some(launch) = Launch::from_pid(process.pid)
            && let Err(error) = aegis.keep_administrator(&launch.environment).await
        {
            tracing::warn!(%error, "cannot store the login of the first administrator");
        }
    }

    pub(super) async fn survey(&self) -> Result<Option<Survey>, DataError> {
        match self.state.location() {
            Some(_) if self.site.adapter.surveys_files() => self.file_job(FileJob::Survey).await,
            _ => Ok(None),
        }
    }

    pub(super) fn known_items(&self) -> KnownItems {
        let records = &self.state.records;
        let restart = records.restart();
        let origin = restart.and_then(|it| Some(&it.origin().reading.as_ref()?.0));
        let restores = restart.into_iter().flat_map(|it| it.restores());
        let restored = restores.flat_map(|it| &it.expected);
        let mut known = KnownItems::default();
        for reading in restored.chain(origin).chain(records.last_reading()) {
            known.add(reading);
        }
        known
    }

    /// Counts at least twice, and returns the last reading with the items that changed meanwhile.
    async fn sample_until(&self, is_done: impl Fn(&Survey) -> bool) -> Result<Reading, DataError> {
        let mut next = Instant::now() + SAMPLING_INTERVAL;
        let (mut last, _) = self.count_patiently().await?;
        loop {
            sleep_until(next).await;
            let began = Instant::now();
            let (mut reading, survey) = self.count_patiently().await?;
            reading.changing = &last.changing | &last.differences(&reading);
            if is_done(&survey) {
                return Ok(reading);
            }
            // A large database spends at most a third of its time on these counts.
            (last, next) = (reading, began + SAMPLING_INTERVAL.max(began.elapsed() * 3));
        }
    }

    async fn count_if_healthy(&self) -> Result<Reading, DataError> {
        let health = self.site.adapter.health().await;
        if !health.healthy {
            let detail = health.detail;
            return Err(DataError::Unhealthy { detail });
        }
        Ok(self.count_once().await?.0)
    }

    async fn count_once(&self) -> Result<(Reading, Survey), DataError> {
        let (adapter, cache) = (&self.site.adapter, &self.protector.graph_count);
        let version = self.graph_version();
        let graph = version.and_then(|it| cache.at(it));
        let context = Context {
            server: self.server(),
            known: self.known_items(),
            graph,
            not_before: self.count_not_before,
            unix_ms: unix_ms(),
        };
        let (reading, survey) = adapter
            .count(&context, step_span("survey", self.survey()))
            .await?;
        let items = reading
            .items(GRAPH.name)
            .filter(|_| survey.is_graph_writable());
        cache.replace(version.zip(items.cloned()));
        Ok((reading, survey))
    }

    /// Returns `None` if the file is missing, or if the daemon's sandbox hides it.
    fn graph_version(&self) -> Option<GraphVersion> {
        let file = fs::metadata(self.state.location()?.path.join(GRAPH.file())).ok()?;
        let process = self.state.running().filter(|it| it.is_running())?;
        Some((process, file.len(), file.modified().ok()?))
    }

    /// Returns when the database's process started.
    pub(super) fn started_unix_ms(&self) -> Option<u64> {
        Some(super::runs::run_of(self.state.running()?)?.started_unix_ms)
    }

    fn server(&self) -> Server {
        let restart = self.state.records.restart();
        Server::Live {
            started_unix_ms: self.started_unix_ms().unwrap_or_else(unix_ms),
            has_copy: restart.is_some_and(|it| it.origin().copy.is_some()),
        }
    }

    /// Counts the live database, and retries while it stalls or returns errors.
    async fn count_patiently(&self) -> Result<(Reading, Survey), DataError> {
        let began = Instant::now();
        loop {
            let counted = tokio::select! {
                biased;
                no_response = self.protector.silence.await_hang() => return Err(no_response),
                counted = self.count_once() => counted,
            };
            let is_running = || {
                self.state
                    .running()
                    .is_some_and(ProcessIdentity::is_running)
            };
            let limit = match &counted {
                Ok((reading, _)) if reading.refused().next().is_none() => Duration::ZERO,
                Err(DataError::NoResponse { .. }) if is_running() => STALL_TIMEOUT,
                Err(why) if !why.may_pass() => Duration::ZERO,
                _ => ERROR_TIMEOUT,
            };
            if began.elapsed() >= limit {
                return counted;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn find_unprotected(&self) -> Vec<Finding> {
        let Ok(aegis) = self.site.adapter.as_aegis() else {
            return Vec::new();
        };
        let (mut forgotten, survey) =
            tokio::join!(aegis.forgotten(self.site.carries_secrets), self.survey());
        if matches!(&survey, Ok(Some(it)) if it.has_vault_key) {
            forgotten.retain(|kind| kind != OLD_SECRETS);
        }
        let forgotten = (!forgotten.is_empty()).then_some(Finding::Forgotten(forgotten));
        let unclaimed = find_unclaimed(survey);
        forgotten.into_iter().chain(unclaimed).collect()
    }
}

/// Names the files that no model claims, or the reason why they are unknown.
fn find_unclaimed(survey: Result<Option<Survey>, DataError>) -> Option<Finding> {
    match survey {
        Ok(survey) => {
            let survey = survey?;
            let mut files = survey.unclaimed.clone();
            files.extend(survey.unnamed_tables());
            (!files.is_empty()).then_some(Finding::Unclaimed(files))
        }
        Err(why) => Some(Finding::NotSurveyed(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_survey_is_reported_and_empty_one_is_not() {
        let why = DataError::failed("the helper was killed");
        assert_eq!(
            find_unclaimed(Err(why.clone())),
            Some(Finding::NotSurveyed(why))
        );
        assert_eq!(find_unclaimed(Ok(Some(Survey::default()))), None);
        assert_eq!(find_unclaimed(Ok(None)), None);
    }
}
