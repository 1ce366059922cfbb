//! The generic adapter for any database with an HTTP API. Each operation calls a URL from the
//! host's configuration. Optional steps without a URL are skipped.

mod condition;
mod counter;
mod endpoint;
mod replication;
mod settings;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_core::base::address::redact_url;
use aegis_updates_core::base::limits::DATABASE_BACKUP_MAX;
use aegis_updates_http_client::TlsTrust;
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;
use serde_json::Value;

pub use self::condition::Condition;
pub use self::counter::Counter;
pub use self::endpoint::Endpoint;
pub use self::settings::Settings;
use super::aegis::Credentials;
use super::request::BufferedResponse;
use super::{Error, Flush, HealthSample, request};
use aegis_updates_core::data::reading::{Count, Reading};
use aegis_updates_core::data::unknown::Unknown;

/// The settings from the `[database]` table that apply to every request.
#[derive(Debug, Clone, Default)]
pub struct Connection {
    pub timeout: Duration,
    /// The certificate to trust for HTTPS: the database's own or its CA's.
    pub ca_file: Option<PathBuf>,
    /// The name in the certificate, if it differs from the host in the URLs.
    pub tls_name: Option<String>,
    /// Sent with HTTP Basic authentication.
    pub credentials: Option<Credentials>,
}

#[derive(Debug)]
pub struct Http {
    settings: Settings,
    connection: Connection,
    client: Client,
}

impl Http {
    /// Validates the settings and reads the certificates. Blocking.
    pub fn new(settings: Settings, connection: Connection) -> Result<Self, Error> {
        settings.validate()?;
        let client = request::client(connection.timeout, tls_trust(&settings, &connection)?)?;
        Ok(Self {
            settings,
            connection,
            client,
        })
    }

    pub fn probe_arguments(&self) -> &[String] {
        &self.settings.probe_arguments
    }

    /// Checks the database's health. It is healthy if `health` succeeds and its version can be read.
    pub async fn health(&self) -> HealthSample {
        let health = self.call(&self.settings.health);
        let (health, version) = match &self.settings.version {
            Some(endpoint) => {
                let (health, version) = tokio::join!(health, self.call(endpoint));
                (health.map(drop), version)
            }
            None => (Ok(()), health.await),
        };
        let version = version.and_then(|response| self.read_version(response));
        let error = health.as_ref().err().or(version.as_ref().err());
        HealthSample {
            healthy: error.is_none(),
            detail: error.map_or_else(|| "healthy".to_owned(), Error::to_string),
            version: version.ok(),
        }
    }

    pub const fn counters(&self) -> &BTreeMap<String, Counter> {
        &self.settings.inventory
    }

    /// Counts the records of each configured data model, such as tables or keys.
    pub async fn count(&self) -> Result<Reading, Unknown> {
        let mut reading = Reading::default();
        for (model, counter) in self.counters() {
            let response = self.call(&Endpoint::get(counter.url.clone())).await;
            let refused = |detail| Count::Refused(Unknown::BadResponse { detail });
            let count = match response.and_then(|response| response.json()) {
                Ok(body) => counter.extract_count(model, &body).unwrap_or_else(|| {
                    refused(format!("the response has no count at {}", counter.pointer))
                }),
                Err(error) => {
                    let detail = error.to_string();
                    match error.into_unknown(self.connection.credentials.is_some()) {
                        // The route was configured, so it should exist.
                        Unknown::BadResponse { .. } | Unknown::NotCountable => refused(detail),
                        why => return Err(why),
                    }
                }
            };
            reading.models.insert(model.clone(), count);
        }
        Ok(reading)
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

    fn read_version(&self, response: BufferedResponse) -> Result<String, Error> {
        let (body, pointer) = (response.json()?, &self.settings.version_pointer);
        let version = body.pointer(pointer).and_then(Value::as_str);
        version
            .map(str::to_owned)
            .ok_or_else(|| Error::InvalidResponse {
                url: response.url,
                why: format!("there is no version string at {pointer}"),
            })
    }

    async fn call_if_configured(&self, endpoint: &Option<Endpoint>) -> Result<(), Error> {
        match endpoint {
            Some(endpoint) => self.call(endpoint).await.map(drop),
            None => Ok(()),
        }
    }

    /// Calls `endpoint`, and fails unless the response means success.
    async fn call(&self, endpoint: &Endpoint) -> Result<BufferedResponse, Error> {
        self.call_with_timeout(endpoint, self.connection.timeout)
            .await
    }

    async fn call_with_timeout(
        &self,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<BufferedResponse, Error> {
        let mut request = self.client.request(endpoint.method()?, &endpoint.url);
        if let Some(Credentials { username, password }) = &self.connection.credentials {
            request = request.basic_auth(username, Some(password));
        }
        if let Some(body) = &endpoint.body {
            request = request
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
        }
        let response = request::send(request.timeout(timeout), &redact_url(&endpoint.url)).await?;
        endpoint.check(&response).map(|()| response)
    }
}

/// Loads the trusted certificates and the client certificate. Blocking.
fn tls_trust(settings: &Settings, connection: &Connection) -> Result<TlsTrust, Error> {
    let Some(ca_file) = &connection.ca_file else {
        let uses_https = settings
            .clone()
            .endpoints_mut()
            .any(|it| it.url.starts_with("https:"));
        return match &settings.client_certificate {
            Some(_) => Err(Error::BadSetting {
                setting: "client_certificate",
                why: "needs `database.ca_file` to be set too".to_owned(),
            }),
            None if uses_https => Ok(TlsTrust::System),
            None => Ok(TlsTrust::NoCertificates),
        };
    };
    let trusted = request::trusted_certificates(ca_file, connection.tls_name.as_deref())?;
    Ok(TlsTrust::Custom(match &settings.client_certificate {
        Some(path) => request::load_pem("client_certificate", path, |pem| {
            trusted.with_client_certificate(pem)
        })?,
        None => trusted,
    }))
}
