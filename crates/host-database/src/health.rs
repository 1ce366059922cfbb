//! Health checks for users of the library, re-exported as `aegis_updates::health`. They probe a
//! database once, or poll it until consecutive probes are healthy and report the expected version.
//!
//! The daemon does not call this module, so `HealthCheck` has no effect on a rolling update. Both
//! use the same probe, `adapter::aegis::check_health`, so they interpret a response in the same
//! way.

use std::time::Duration;

use aegis_updates_http_client::TlsTrust;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::version;
use tokio::time::{Instant, sleep};

use crate::adapter::{self, HealthSample, aegis};

/// An error from waiting for a database to become healthy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The database is healthy, but it is not running the version that was installed.
    #[error("the database is healthy but reports version {found}; the plan expects {expected}")]
    WrongVersion { expected: String, found: String },
    /// The deadline passed before enough consecutive probes succeeded.
    #[error("the database did not become healthy within {deadline:?}; last probe: {}", .last.detail)]
    NotHealthy {
        last: HealthSample,
        deadline: Duration,
    },
}

impl Error {
    /// Returns the failure class that is reported for this error.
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
    probe: impl AsyncFn() -> HealthSample,
    check: &HealthCheck,
    expected_version: Option<&str>,
) -> Result<HealthSample, Error> {
    let give_up_at = Instant::now() + check.deadline;
    let needed = check.successes.max(1);
    let (mut healthy_streak, mut mismatch_streak) = (0, 0);
    loop {
        let probed = tokio::time::timeout_at(give_up_at, probe()).await;
        let sample =
            probed.unwrap_or_else(|_| HealthSample::unhealthy("the health check timed out"));
        match classify(&sample, expected_version) {
            Verdict::Healthy => (healthy_streak, mismatch_streak) = (healthy_streak + 1, 0),
            Verdict::WrongVersion(_) => {
                (healthy_streak, mismatch_streak) = (0, mismatch_streak + 1)
            }
            Verdict::Unhealthy => (healthy_streak, mismatch_streak) = (0, 0),
        }
        if healthy_streak >= needed {
            return Ok(sample);
        }
        let is_last_attempt = Instant::now() + check.interval >= give_up_at;
        match classify(&sample, expected_version) {
            Verdict::WrongVersion(error) if mismatch_streak >= needed || is_last_attempt => {
                return Err(error);
            }
            _ if is_last_attempt => {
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
    Healthy,
    WrongVersion(Error),
    Unhealthy,
}

fn classify(sample: &HealthSample, expected_version: Option<&str>) -> Verdict {
    match (expected_version, &sample.version) {
        _ if !sample.healthy => Verdict::Unhealthy,
        (None, _) => Verdict::Healthy,
        (Some(expected), Some(found)) if version::is_same(expected, found) => Verdict::Healthy,
        (Some(expected), found) => Verdict::WrongVersion(Error::WrongVersion {
            expected: expected.to_owned(),
            found: found.clone().unwrap_or_else(|| "none".to_owned()),
        }),
    }
}

/// The URL of an Aegis-style `/health` endpoint, and how to poll it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheck {
    /// The endpoint, such as `http://127.0.0.1:9090/health`.
    pub url: String,
    /// The timeout of a single probe.
    pub timeout: Duration,
    /// The delay between probes.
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

    fn client(&self) -> Result<reqwest::Client, adapter::Error> {
        adapter::client(self.timeout, TlsTrust::NoCertificates)
    }
}

/// Probes the database once. A failed request gives an unhealthy sample, with the reason in its
/// `detail`.
pub async fn check_node_health(check: &HealthCheck) -> HealthSample {
    match check.client() {
        Ok(client) => aegis::check_health(&client, &check.url).await,
        Err(why) => HealthSample::unhealthy(why.to_string()),
    }
}

/// Polls the database until it is consistently healthy and, if `expected_version` is given, reports
/// that version.
///
/// # Errors
///
/// Returns [`Error::WrongVersion`] if the database is healthy but reports another version, and
/// [`Error::NotHealthy`] if the deadline passes.
pub async fn wait_for_healthy(
    check: &HealthCheck,
    expected_version: Option<&str>,
) -> Result<HealthSample, Error> {
    match check.client() {
        Ok(client) => {
            let probe = async || aegis::check_health(&client, &check.url).await;
            wait(probe, check, expected_version).await
        }
        Err(why) => Err(Error::NotHealthy {
            last: HealthSample::unhealthy(why.to_string()),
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
    async fn outcome(samples: Vec<HealthSample>) -> (Result<HealthSample, Error>, usize) {
        let probe_count = Mutex::new(0);
        let probe = async || {
            let mut probe_count = probe_count.lock().unwrap();
            *probe_count += 1;
            samples[(*probe_count - 1) % samples.len()].clone()
        };
        let check = HealthCheck {
            interval: Duration::from_millis(1),
            deadline: Duration::from_secs(2),
            ..HealthCheck::new("")
        };
        let outcome = wait(probe, &check, Some("2.0.0")).await;
        (outcome, *probe_count.lock().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn unhealthy_probe_resets_the_streak() {
        let (good, unhealthy) = (sample(true, "2.0.0"), sample(false, "2.0.0"));
        let streak = vec![good.clone(), good.clone(), good.clone()];
        let samples = [vec![good.clone(), good.clone(), unhealthy], streak].concat();
        let (outcome, probe_count) = outcome(samples).await;
        assert_eq!((outcome, probe_count), (Ok(good), 6));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_wrong_version_fails_before_the_deadline() {
        let wrong_version = sample(true, "1.0.0");
        let (outcome, probe_count) = outcome(vec![
            sample(false, "1"),
            wrong_version.clone(),
            wrong_version.clone(),
            wrong_version,
        ])
        .await;
        let error = outcome.unwrap_err();
        assert_eq!((error.class(), probe_count), (Class::VersionMismatch, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn flapping_never_passes() {
        let (good, unhealthy) = (sample(true, "2.0.0"), sample(false, "2.0.0"));
        let (outcome, _) = outcome(vec![good.clone(), good, unhealthy]).await;
        assert_eq!(outcome.unwrap_err().class(), Class::HealthGateFailed);
    }
}
