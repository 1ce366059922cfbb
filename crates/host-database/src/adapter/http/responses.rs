//! Calls several probes of one member concurrently and interprets their responses. Probes that
//! differ only in their condition share one request.

use std::time::Duration;

use aegis_updates_model::plans::version;
use anyhow::{Context as _, anyhow, bail};
use futures_util::future::join_all;
use serde_json::Value;

use super::access::Access;
use super::capacity::Usage;
use super::condition::is_true;
use super::output::Output;
use super::{Endpoint, Http, HttpSettings};
use crate::adapter::{Error, HealthSample};

pub(super) struct Responses<'a> {
    settings: &'a HttpSettings,
    access: &'a Access,
    results: Vec<(&'a Endpoint, Result<Output, Error>)>,
}

/// What a member's `leader` response reports.
#[derive(Default)]
pub(super) struct Role {
    pub is_leader: bool,
    pub is_learner: bool,
    pub member_id: Option<String>,
    pub cluster_id: Option<String>,
    pub usage: Option<Usage>,
}

impl Http {
    pub(super) async fn fetch_all<'a>(
        &'a self,
        endpoints: &[Option<&'a Endpoint>],
        remote: Option<&str>,
        timeout: Duration,
    ) -> Responses<'a> {
        let mut distinct: Vec<&Endpoint> = Vec::new();
        let mut calls = Vec::new();
        for endpoint in endpoints.iter().copied().flatten() {
            if !distinct.iter().any(|it| it.is_same_request(endpoint)) {
                distinct.push(endpoint);
                calls.push(self.fetch(endpoint, remote, timeout));
            }
        }
        let results = join_all(calls).await;
        Responses {
            settings: &self.settings,
            access: &self.access,
            results: distinct.into_iter().zip(results).collect(),
        }
    }

    /// Returns the role of the member at `address`. Fails unless it votes and is caught up.
    pub(super) async fn probe_voter(
        &self,
        address: &str,
        timeout: Duration,
    ) -> anyhow::Result<Role> {
        let endpoints = [
            self.settings.caught_up.as_ref(),
            self.settings.leader.as_ref(),
        ];
        let responses = self.fetch_all(&endpoints, Some(address), timeout).await;
        let role = responses.role()?;
        if role.is_learner {
            bail!("{address} is a learner");
        }
        responses.caught_up().map(|()| role)
    }
}

impl Responses<'_> {
    pub(crate) fn has_output(&self) -> bool {
        self.results.iter().any(|(_, result)| result.is_ok())
    }

    /// Returns why the health is unknown, if a command that it depends on could not be run.
    pub(crate) fn unknown_reason(&self) -> Option<String> {
        let mut endpoints = [&self.settings.health]
            .into_iter()
            .chain(&self.settings.version);
        endpoints.find_map(|endpoint| match self.result(endpoint)? {
            Err(error @ Error::CommandNotRun { .. }) => {
                Some(format!("the database's health is unknown: {error}"))
            }
            _ => None,
        })
    }

    /// Describes the refusal that keeps the health from being read, unless `health` reports a
    /// failure of its own.
    pub(crate) fn refusal(&self) -> Option<String> {
        let describe = |endpoint| {
            let remedy = self.remedy(endpoint)?;
            let error = self.checked(endpoint).err();
            Some(error.map_or(remedy, |why| format!("{why:#}")))
        };
        let health = &self.settings.health;
        let has_timed_out = matches!(self.result(health), Some(Err(error)) if error.is_timeout());
        let version = self.settings.version.as_ref();
        describe(health).or_else(|| {
            describe(version.filter(|_| has_timed_out || self.checked(health).is_ok())?)
        })
    }

    /// Whether `endpoint` is a command that failed or timed out.
    pub(crate) fn has_command_failed(&self, endpoint: &Endpoint) -> bool {
        matches!(
            self.result(endpoint),
            Some(Err(
                Error::CommandFailed { .. } | Error::CommandTimedOut { .. }
            ))
        )
    }

    /// The database is healthy if `health` succeeds and its version can be read.
    pub(crate) fn health(&self) -> HealthSample {
        let (health, version) = (self.checked(&self.settings.health), self.version());
        let error = health.as_ref().err().or(version.as_ref().err());
        HealthSample {
            healthy: error.is_none(),
            detail: error.map_or_else(|| "healthy".to_owned(), |why| format!("{why:#}")),
            version: version.ok(),
        }
    }

    pub(crate) fn version(&self) -> anyhow::Result<String> {
        let (settings, pointer) = (self.settings, &self.settings.version_pointer);
        let output = self.checked(settings.version.as_ref().unwrap_or(&settings.health))?;
        let version = output
            .document(pointer)
            .pointer(pointer)
            .and_then(Value::as_str);
        version.map(str::to_owned).ok_or_else(|| {
            let why = format!("there is no version string at {pointer}");
            output.invalid(why).into()
        })
    }

    pub(crate) fn min_version(&self, endpoint: &Endpoint) -> anyhow::Result<String> {
        let output = self.checked(endpoint)?;
        let text = output.text_at(&self.settings.min_version_pointer)?;
        let found = version::find_in(&text);
        if version::parse_reported(found).is_some() {
            Ok(found.to_owned())
        } else {
            Err(output.invalid("there is no minimum version").into())
        }
    }

    /// Also fails if an ID is missing, so that a wrong pointer is reported before it is needed.
    pub(crate) fn role(&self) -> anyhow::Result<Role> {
        let settings = self.settings;
        let Some(endpoint) = &settings.leader else {
            return Ok(Role::default());
        };
        let output = self.output(endpoint)?;
        let is_leader = match endpoint.check(output) {
            Ok(()) => true,
            Err(Error::ConditionNotMet { .. }) => false,
            Err(error) => return Err(self.explain(endpoint, &error)),
        };
        let read_id = |pointer: Option<&str>| pointer.map(|it| output.text_at(it)).transpose();
        Ok(Role {
            is_leader,
            is_learner: is_true(&output.value, settings.learner_pointer.as_deref()),
            member_id: read_id(settings.member_id_pointer.as_deref())?,
            cluster_id: read_id(settings.cluster_id_pointer.as_deref())?,
            usage: settings.capacity.as_ref().and_then(|it| it.read(output)),
        })
    }

    /// A learner may refuse the `caught_up` probe, so its health decides instead.
    pub(crate) fn caught_up(&self) -> anyhow::Result<()> {
        let role = self.role();
        let is_learner = role.as_ref().is_ok_and(|role| role.is_learner);
        let endpoint = self.settings.caught_up.as_ref().filter(|_| !is_learner);
        self.checked(endpoint.unwrap_or(&self.settings.health))?;
        role.map(drop)
    }

    /// Returns the output of `endpoint` if it means success.
    pub(crate) fn checked(&self, endpoint: &Endpoint) -> anyhow::Result<&Output> {
        let output = self.output(endpoint)?;
        endpoint
            .check(output)
            .map_err(|error| self.explain(endpoint, &error))?;
        Ok(output)
    }

    fn output(&self, endpoint: &Endpoint) -> anyhow::Result<&Output> {
        let result = self.result(endpoint);
        let result = result.with_context(|| format!("{endpoint:?} has not been probed yet"))?;
        result.as_ref().map_err(|it| self.explain(endpoint, it))
    }

    fn explain(&self, endpoint: &Endpoint, error: &Error) -> anyhow::Error {
        match self.remedy(endpoint) {
            Some(remedy) => anyhow!("{error}; {remedy}"),
            None => anyhow!("{error}"),
        }
    }

    fn remedy(&self, endpoint: &Endpoint) -> Option<String> {
        self.access.remedy(endpoint, self.result(endpoint)?)
    }

    fn result(&self, endpoint: &Endpoint) -> Option<&Result<Output, Error>> {
        let found = self
            .results
            .iter()
            .find(|(it, _)| it.is_same_request(endpoint));
        found.map(|(_, result)| result)
    }
}
