//! The generic adapter for any database with an HTTP API. Each operation calls a URL from the
//! host's configuration. Optional steps without a URL are skipped.

mod counter;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use aegis_updates_core::base::address::redact_url;
use aegis_updates_core::base::limits::DATABASE_BACKUP_MAX;
use aegis_updates_http_client::TlsTrust;
use reqwest::{Client, Method};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::counter::Counter;
use super::request::BufferedResponse;
use super::{Error, Flush, HealthSample, request};
use crate::inventory::{Count, Inventory};

/// A URL to call, and the status codes that indicate success.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    pub url: String,
    #[serde(default = "get")]
    pub method: String,
    #[serde(default = "ok")]
    pub statuses: Vec<u16>,
}

/// The default `method`.
fn get() -> String {
    "GET".to_owned()
}

/// The default `statuses`.
fn ok() -> Vec<u16> {
    vec![200]
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub health: Endpoint,
    /// A JSON pointer (RFC 6901) to the version in the health response, such as `/version`.
    pub version_pointer: String,
    pub drain: Option<Endpoint>,
    pub undrain: Option<Endpoint>,
    /// If unset, the database is assumed to flush when it stops.
    pub flush: Option<Endpoint>,
    /// Must succeed before the database is stopped.
    pub safe_to_stop: Option<Endpoint>,
    /// Tells the database to hand over its sessions to the next process.
    pub delegate: Option<Endpoint>,
    /// Creates a backup. Must respond only when the backup is complete, with its name, if any, in
    /// `id` or `backup.id`.
    pub backup: Option<Endpoint>,
    /// The arguments for the test run of a new binary.
    pub probe_arguments: Vec<String>,
    /// How to count the records of each data model, by model name.
    pub inventory: BTreeMap<String, Counter>,
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct Http {
    settings: Settings,
    client: Client,
}

impl Http {
    pub fn new(settings: Settings) -> Result<Self, Error> {
        if !settings.version_pointer.starts_with('/') {
            return Err(Error::BadSetting {
                setting: "version_pointer",
                why: "must start with a slash, such as `/version`".to_owned(),
            });
        }
        let optional = [
            &settings.drain,
            &settings.undrain,
            &settings.flush,
            &settings.safe_to_stop,
            &settings.delegate,
            &settings.backup,
        ];
        for endpoint in optional.into_iter().flatten().chain([&settings.health]) {
            endpoint.validate()?;
        }
        for (model, counter) in &settings.inventory {
            counter.validate(model)?;
        }
        let client = request::client(settings.timeout, TlsTrust::NoCertificates)?;
        Ok(Self { settings, client })
    }

    pub fn probe_arguments(&self) -> &[String] {
        &self.settings.probe_arguments
    }

    /// Checks the database's health. A healthy response has an expected status and a JSON body with
    /// a version.
    pub async fn health(&self) -> HealthSample {
        match self.call(&self.settings.health).await {
            Ok(response) => self.read_version(&response),
            Err(error) => HealthSample::unhealthy(error.to_string()),
        }
    }

    pub const fn counters(&self) -> &BTreeMap<String, Counter> {
        &self.settings.inventory
    }

    /// Counts the records of each configured data model, such as tables or keys.
    pub async fn inventory(&self) -> Inventory {
        let mut inventory = Inventory::default();
        for (model, counter) in self.counters() {
            let response = self.call(&counter.endpoint()).await;
            let count = match response.and_then(|response| response.json()) {
                Ok(body) => counter.extract_count(model, &body),
                Err(error) => Some(Count::Unknown(error.to_string())),
            };
            let missing =
                || Count::Unknown(format!("the response has no count at {}", counter.pointer));
            inventory
                .0
                .insert(model.clone(), count.unwrap_or_else(missing));
        }
        inventory
    }

    /// Asks whether the database can be stopped now. `Err` contains the reason that it cannot.
    pub async fn safe_to_stop(&self) -> Result<(), String> {
        match &self.settings.safe_to_stop {
            Some(endpoint) => match self.call(endpoint).await {
                Ok(_) => Ok(()),
                Err(error) => Err(error.to_string()),
            },
            None => Ok(()),
        }
    }

    pub async fn drain(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.drain).await
    }

    pub async fn undrain(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.undrain).await
    }

    pub const fn can_delegate(&self) -> bool {
        self.settings.delegate.is_some()
    }

    /// Tells the database to hand over its sessions to the next process.
    pub async fn delegate(&self) -> Result<(), Error> {
        self.call_if_configured(&self.settings.delegate).await
    }

    /// Creates a database backup and returns its name.
    pub async fn back_up(&self) -> Result<String, Error> {
        let endpoint = self.settings.backup.as_ref().ok_or(Error::Unsupported {
            what: "create a backup; set `database.http.backup` to its backup endpoint",
        })?;
        let response = self
            .call_with_timeout(endpoint, DATABASE_BACKUP_MAX.as_duration())
            .await?;
        let body = response.json().unwrap_or_default();
        let mut pointers = ["/id", "/backup/id"].into_iter();
        let name = pointers.find_map(|pointer| body.pointer(pointer)?.as_str());
        Ok(name.unwrap_or("unnamed").to_owned())
    }

    pub async fn flush(&self) -> Result<Flush, Error> {
        match &self.settings.flush {
            Some(endpoint) => self.call(endpoint).await.map(|_| Flush::Done),
            None => Ok(Flush::OnStop),
        }
    }

    fn read_version(&self, response: &BufferedResponse) -> HealthSample {
        let body = match response.json() {
            Ok(body) => body,
            Err(error) => return HealthSample::unhealthy(error.to_string()),
        };
        let pointer = &self.settings.version_pointer;
        match body.pointer(pointer).and_then(Value::as_str) {
            Some(version) => HealthSample {
                healthy: true,
                version: Some(version.to_owned()),
                detail: "healthy".to_owned(),
            },
            None => {
                HealthSample::unhealthy(format!("the response has no version string at {pointer}"))
            }
        }
    }

    async fn call_if_configured(&self, endpoint: &Option<Endpoint>) -> Result<(), Error> {
        match endpoint {
            Some(endpoint) => self.call(endpoint).await.map(drop),
            None => Ok(()),
        }
    }

    /// Calls `endpoint`, and fails unless it returns one of its expected statuses.
    async fn call(&self, endpoint: &Endpoint) -> Result<BufferedResponse, Error> {
        self.call_with_timeout(endpoint, self.settings.timeout)
            .await
    }

    async fn call_with_timeout(
        &self,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<BufferedResponse, Error> {
        let request = self.client.request(endpoint.method()?, &endpoint.url);
        let url = redact_url(&endpoint.url);
        let response = request::send(request.timeout(timeout), &url).await?;
        if endpoint.statuses.contains(&response.status.as_u16()) {
            return Ok(response);
        }
        Err(Error::UnexpectedStatus {
            url,
            status: response.status.as_u16(),
        })
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_url(&self.url))
    }
}

impl Endpoint {
    fn method(&self) -> Result<Method, Error> {
        self.method.parse().map_err(|_| Error::BadSetting {
            setting: "method",
            why: format!("is not a valid HTTP method: {}", self.method),
        })
    }

    fn validate(&self) -> Result<(), Error> {
        self.method()?;
        let url = url::Url::parse(&self.url).ok();
        let is_http = url.is_some_and(|url| matches!(url.scheme(), "http" | "https"));
        if !is_http || self.statuses.is_empty() {
            return Err(Error::BadSetting {
                setting: "url",
                why: format!(
                    "must be an HTTP or HTTPS URL with at least one expected status (found {self:?})"
                ),
            });
        }
        Ok(())
    }
}
