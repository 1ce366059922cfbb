//! Counts the live database for a `Session`, and finds what the counts do not cover.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_core::data::host::Sampling;
use aegis_updates_core::data::reading::{Count, Reading};
use aegis_updates_core::data::reasons::Finding;
use aegis_updates_core::data::unknown::Unknown;
use tokio::time::{Instant, sleep, sleep_until};

use super::session::Session;
use crate::adapter::aegis::survey::Survey;
use crate::helper::file_jobs::FileJob;
use crate::helper::trial;

/// The time between the two counts of a database that clients can reach.
const SAMPLING_INTERVAL: Duration = Duration::from_secs(1);
/// How long the requests that the database has accepted get to finish, once clients are shut out.
const IN_FLIGHT_GRACE: Duration = Duration::from_millis(300);
/// How long a count is retried. With a few hundred megabytes, Aegis stalls for up to 14 s at times.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a count is retried while a route returns an error.
const ERROR_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl Session<'_> {
    pub(super) async fn count_live(&self, sampling: Sampling) -> Result<Reading, Unknown> {
        let (adapter, began) = (&self.protector.adapter, Instant::now());
        let is_fenced = self.protector.control().fence().is_some();
        if sampling == Sampling::Settled && is_fenced {
            sleep(IN_FLIGHT_GRACE).await;
        }
        let mut reading = self.count_patiently().await;
        if sampling == Sampling::Settled && !is_fenced {
            sleep_until(began + SAMPLING_INTERVAL).await;
            let (first, mut second) = (reading?, self.count_patiently().await?);
            second.changing = first.differences(&second);
            reading = Ok(second);
        }
        let mut reading = reading?;
        // A database that is still loading its data would count too little.
        let deadline = Instant::now() + ERROR_TIMEOUT;
        loop {
            let health = adapter.health().await;
            if health.healthy {
                break;
            } else if Instant::now() >= deadline {
                let detail = health.detail;
                return Err(Unknown::Unhealthy { detail });
            }
            sleep(RETRY_PAUSE).await;
        }
        if let Some(survey) = self.survey().await? {
            let known = self.known_items();
            adapter.complete(&mut reading, &survey, &known).await?;
        }
        // Each start creates this user again, so even a database without files does not lose it.
        let launch = self
            .state
            .last_launch()
            .filter(|_| self.location().is_none());
        if launch.is_some_and(|it| it.environment.contains_key("AEGIS_ADMIN_USERNAME"))
            && let Some(Count::Exact(users)) = reading.models.get_mut("users")
        {
            users.values_mut().for_each(|it| *it = it.saturating_sub(1));
        }
        Ok(reading)
    }

    pub(super) async fn survey(&self) -> Result<Option<Survey>, Unknown> {
        match self.location() {
            Some(_) if self.protector.adapter.surveys_files() => {
                self.file_job(FileJob::Survey).await
            }
            _ => Ok(None),
        }
    }

    /// Returns the tables and collections that earlier readings had.
    pub(super) fn known_items(&self) -> BTreeSet<String> {
        let records = &self.state.records;
        let origin = records
            .restart
            .as_ref()
            .and_then(|it| it.origin.reading.as_ref());
        let readings = origin.map(|(reading, _)| reading).into_iter();
        readings
            .chain(&records.last_reading)
            .flat_map(trial::item_names)
            .collect()
    }

    /// Counts the live database, and retries while it stalls or returns errors.
    async fn count_patiently(&self) -> Result<Reading, Unknown> {
        let (adapter, began) = (&self.protector.adapter, Instant::now());
        loop {
            let counted = adapter.count().await;
            let limit = match &counted {
                Ok(reading) if reading.refused().next().is_none() => Duration::ZERO,
                Err(Unknown::NoResponse { .. })
                    if self.running.is_some_and(|it| it.is_running()) =>
                {
                    STALL_TIMEOUT
                }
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
        let Ok(aegis) = self.protector.adapter.as_aegis() else {
            return Vec::new();
        };
        let (forgotten, survey) = tokio::join!(
            aegis.forgotten(self.protector.carries_secrets),
            self.survey()
        );
        let forgotten = (!forgotten.is_empty()).then_some(Finding::Forgotten(forgotten));
        forgotten
            .into_iter()
            .chain(find_unclaimed(survey))
            .collect()
    }
}

/// Names the files that no model claims, or the reason why they are unknown.
fn find_unclaimed(survey: Result<Option<Survey>, Unknown>) -> Option<Finding> {
    match survey {
        Ok(survey) => {
            let files = survey?.unclaimed;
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
        let why = Unknown::failed("the helper was killed");
        assert_eq!(
            find_unclaimed(Err(why.clone())),
            Some(Finding::NotSurveyed(why))
        );
        assert_eq!(find_unclaimed(Ok(Some(Survey::default()))), None);
        assert_eq!(find_unclaimed(Ok(None)), None);
    }
}
