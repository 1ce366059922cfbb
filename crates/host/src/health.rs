//! Waits for a database to become healthy: a number of consecutive successful probes with the
//! expected version, within a deadline. The Aegis adapter interprets each response.

use std::time::Duration;

use aegis_updates_core::base::failure::Class;
use aegis_updates_core::plans::version;
use aegis_updates_http_client::Trust;
use tokio::time::{Instant, sleep};

use super::adapter::{self, HealthSample, aegis};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The database is healthy, but it is not running the version that was installed.
    #[error("the database is healthy but reports version {found}; the plan expects {expected}")]
    WrongVersion { expected: String, found: String },
    #[error("the database did not become healthy within {deadline:?}; last probe: {}", .last.detail)]
    NotHealthy {
        last: HealthSample,
        deadline: Duration,
    },
}

impl Error {
    pub fn class(&self) -> Class {
        match self {
            Self::WrongVersion { .. } => Class::VersionMismatch,
            Self::NotHealthy { .. } => Class::HealthGateFailed,
        }
    }
}

/// Probes until `successes` consecutive results are healthy, and returns the last one.
///
/// The same number of consecutive results with the wrong version fails early, because waiting
/// longer would not change the version.
async fn wait(
    look: impl AsyncFn() -> HealthSample,
    check: &HealthCheck,
    expected_version: Option<&str>,
) -> Result<HealthSample, Error> {
    let end = Instant::now() + check.deadline;
    let needed = check.successes.max(1);
    let (mut right, mut wrong) = (0, 0);
    loop {
        let looked = tokio::time::timeout_at(end, look()).await;
        let sample = looked.unwrap_or_else(|_| HealthSample::sick("the health check timed out"));
        match judge(&sample, expected_version) {
            Verdict::Right => (right, wrong) = (right + 1, 0),
            Verdict::Wrong(_) => (right, wrong) = (0, wrong + 1),
            Verdict::Sick => (right, wrong) = (0, 0),
        }
        if right >= needed {
            return Ok(sample);
        }
        let late = Instant::now() + check.interval >= end;
        match judge(&sample, expected_version) {
            Verdict::Wrong(error) if wrong >= needed || late => return Err(error),
            _ if late => {
                return Err(Error::NotHealthy {
                    last: sample,
                    deadline: check.deadline,
                });
            }
            _ => sleep(check.interval).await,
        }
    }
}

enum Verdict {
    Right,
    Wrong(Error),
    Sick,
}

fn judge(sample: &HealthSample, expected_version: Option<&str>) -> Verdict {
    match (expected_version, &sample.version) {
        _ if !sample.healthy => Verdict::Sick,
        (None, _) => Verdict::Right,
        (Some(expected), Some(found)) if version::same(expected, found) => Verdict::Right,
        (Some(expected), found) => Verdict::Wrong(Error::WrongVersion {
            expected: expected.to_owned(),
            found: found.clone().unwrap_or_else(|| "none".to_owned()),
        }),
    }
}

/// The URL of an Aegis-style `/health` endpoint, and how to poll it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    pub url: String,
    /// The timeout of a single probe.
    pub timeout: Duration,
    pub interval: Duration,
    /// The number of consecutive healthy probes required.
    pub successes: u32,
    /// How long to wait in total.
    pub deadline: Duration,
}

impl HealthCheck {
    /// Creates a check with the default timing.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            timeout: Duration::from_secs(2),
            interval: Duration::from_millis(200),
            successes: 3,
            deadline: Duration::from_secs(120),
        }
    }

    fn client(&self) -> Result<reqwest::Client, String> {
        adapter::client(self.timeout, Trust::Nobody).map_err(|error| error.to_string())
    }
}

/// Probes the database once. A failed request gives an unhealthy sample, with the reason in its
/// `detail`.
pub async fn check_node_health(check: &HealthCheck) -> HealthSample {
    match check.client() {
        Ok(client) => aegis::look(&client, &check.url).await,
        Err(why) => HealthSample::sick(why),
    }
}

/// Polls the database until it is consistently healthy and, if `expected_version` is given, reports
/// that version.
pub async fn wait_for_healthy(
    check: &HealthCheck,
    expected_version: Option<&str>,
) -> Result<HealthSample, Error> {
    match check.client() {
        Ok(client) => {
            let look = async || aegis::look(&client, &check.url).await;
            wait(look, check, expected_version).await
        }
        Err(why) => Err(Error::NotHealthy {
            last: HealthSample::sick(why),
            deadline: check.deadline,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    fn sample(healthy: bool, version: &str) -> HealthSample {
        HealthSample {
            healthy,
            version: Some(version.to_owned()),
            detail: String::new(),
        }
    }

    /// Runs the wait against `samples`, repeated in a cycle. Also returns the number of probes
    /// made.
    async fn outcome(looks: Vec<HealthSample>) -> (Result<HealthSample, Error>, usize) {
        let taken = Mutex::new(0);
        let look = async || {
            let mut taken = taken.lock().unwrap();
            *taken += 1;
            looks[(*taken - 1) % looks.len()].clone()
        };
        let check = HealthCheck {
            interval: Duration::from_millis(1),
            deadline: Duration::from_secs(2),
            ..HealthCheck::new("")
        };
        let outcome = wait(look, &check, Some("2.0.0")).await;
        (outcome, *taken.lock().unwrap())
    }

    #[tokio::test]
    async fn a_sick_look_begins_the_row_anew() {
        let (good, sick) = (sample(true, "2.0.0"), sample(false, "2.0.0"));
        let row = vec![good.clone(), good.clone(), good.clone()];
        let looks = [vec![good.clone(), good.clone(), sick], row].concat();
        let (outcome, taken) = outcome(looks).await;
        assert_eq!((outcome, taken), (Ok(good), 6));
    }

    #[tokio::test]
    async fn another_version_in_a_row_is_final_before_the_deadline() {
        let other = sample(true, "1.0.0");
        let (outcome, taken) = outcome(vec![
            sample(false, "1"),
            other.clone(),
            other.clone(),
            other,
        ])
        .await;
        let error = outcome.unwrap_err();
        assert_eq!((error.class(), taken), (Class::VersionMismatch, 4));
    }

    #[tokio::test]
    async fn flapping_never_passes() {
        let (good, sick) = (sample(true, "2.0.0"), sample(false, "2.0.0"));
        let (outcome, _) = outcome(vec![good.clone(), good, sick]).await;
        assert_eq!(outcome.unwrap_err().class(), Class::HealthGateFailed);
    }
}
