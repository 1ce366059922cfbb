//! Tests the login with which the daemon reads Aegis's data. `adopt` and `doctor` use it.
//!
//! The test logs in, and then requests a data route with the token. A timeout or a rate limit proves
//! nothing about the login, so it is an `Inconclusive` error and never a `Rejection`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_database::aegis::{Credentials, Retry, explain_unavailable, is_ban};
use aegis_updates_host_os::files::read_pem;
use aegis_updates_host_os::shell_quote;
use aegis_updates_http_client::{self as http_client, TlsTrust, TrustedCertificates, root_cause};
use aegis_updates_model::data::error::DataError;
use anyhow::{Context as _, anyhow};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};

use super::data_directory::DataDirectory;
use super::host;
use crate::config::database::Database;
use crate::config::{Config, DEFAULT_PATH};

const LOGIN_PATH: &str = "/api/v1/auth/login";
/// A cheap route that needs a login if Aegis has users.
const DATA_PATH: &str = "/api/v1/documents/collections";
/// Aegis hashes the password for each login, and stalls for seconds while it saves its data.
const TIMEOUT_MIN: Duration = Duration::from_secs(15);

/// The result of a conclusive test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The database accepts the login or, if none was given, needs none.
    Granted,
    /// The database requires a login, and none was given.
    LoginRequired,
    Rejected(Rejection),
}

/// Why a login is not usable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the database refused the user name or the password")]
    Refused,
    #[error("the user needs a second factor (MFA), which the daemon cannot provide")]
    SecondFactor,
    #[error("the database has no users, so every login fails")]
    NoUsers,
}

/// Why a test has no result.
#[derive(Debug, thiserror::Error)]
pub enum Inconclusive {
    #[error("{url} timed out")]
    TimedOut { url: String },
    #[error("{url} is rate-limited (HTTP status 429) for up to a minute")]
    RateLimited { url: String },
    #[error("{url} is unreachable: {why}")]
    Unreachable { url: String, why: String },
    #[error("{url} returned HTTP status {status}")]
    UnexpectedStatus { url: String, status: u16 },
    #[error("{url} returned no token")]
    NoToken { url: String },
    #[error("{0}")]
    NoAdmin(&'static str),
    #[error("{}", DataError::Banned)]
    Banned,
    #[error(
        "the login was not sent, because too many have failed and Aegis bans an address at the tenth. Once the \
         login is correct, delete {}",
        .record.display()
    )]
    TooManyFailures { record: PathBuf },
    #[error("the settings for the database are unusable: {0:#}")]
    Settings(anyhow::Error),
}

/// Tests whether the database grants access to its data with these credentials, or without any.
///
/// The test counts toward the daemon's limit of failed logins. If it succeeds, the daemon uses a
/// login again that the database had refused.
pub async fn test(
    config: &Config,
    credentials: Option<&Credentials>,
) -> Result<Access, Inconclusive> {
    let probe = Probe::new(&config.database).map_err(Inconclusive::Settings)?;
    let Some(credentials) = credentials else {
        return probe.test_anonymous().await;
    };
    let refusals = host::refusals(config);
    refusals.retry(credentials, Retry::Test);
    let rejection = if refusals.allows(credentials) {
        let access = probe.test_login(credentials).await?;
        if access == Access::Granted {
            return Ok(access);
        }
        refusals.add(credentials);
        Ok(access)
    } else {
        let record = DataDirectory::of(config).refused_logins();
        Err(Inconclusive::TooManyFailures { record })
    };
    if matches!(rejection, Ok(Access::Rejected(Rejection::SecondFactor))) {
        return rejection;
    }
    match probe.test_anonymous().await {
        Ok(Access::Granted) => Ok(Access::Rejected(Rejection::NoUsers)),
        Err(cause @ Inconclusive::NoAdmin(_)) => Err(cause),
        _ => rejection,
    }
}

/// Tests the configured login. If it does not work, returns the problem and how to fix it.
pub(crate) async fn check(config: &Config, config_path: &Path) -> Option<String> {
    let configured = config.database.credentials_file.as_deref();
    let added = DataDirectory::of(config).first_administrator();
    let file = configured.or(added.exists().then_some(&added));
    let enter_login = format!(
        "Run `{}` in a terminal to enter",
        adopt_command(config, config_path)
    );
    let credentials = match file.map(Credentials::from_file).transpose() {
        Ok(credentials) => credentials,
        Err(error) => return Some(format!("{error}. {enter_login} a login")),
    };
    let file = file.unwrap_or(Path::new("")).display();
    let mut result = test(config, credentials.as_ref()).await;
    // Until its next restart, the database may present the certificate from before a renewal.
    let stored = DataDirectory::of(config).database_certificates();
    if matches!(result, Err(Inconclusive::Unreachable { .. }))
        && config.database.ca_file.is_some()
        && stored.exists()
    {
        let mut config = config.clone();
        config.database.ca_file = Some(stored);
        result = test(&config, credentials.as_ref()).await;
    }
    Some(match result {
        Ok(Access::Granted) => return None,
        Ok(Access::Rejected(Rejection::NoUsers)) if configured.is_none() => return None,
        Ok(Access::LoginRequired) => format!(
            "the database requires a login, and none is configured. {enter_login} one, or set \
             database.credentials_file to a file with two lines: the user name and the password"
        ),
        Ok(Access::Rejected(rejection @ Rejection::NoUsers)) => format!(
            "{rejection}. Remove database.credentials_file from {}",
            config_path.display()
        ),
        Ok(Access::Rejected(rejection)) => format!(
            "the login in {file} does not work: {rejection}. {enter_login} another, or edit that file"
        ),
        Err(
            cause @ (Inconclusive::NoAdmin(_)
            | Inconclusive::Banned
            | Inconclusive::TooManyFailures { .. }),
        ) => cause.to_string(),
        Err(cause) => format!("failed to test the login: {cause}. Run this command again later"),
    })
}

/// Returns the `adopt` command that selects this configuration's database.
pub fn adopt_command(config: &Config, config_path: &Path) -> String {
    let mut command = "aegis-updates adopt".to_owned();
    if config_path != Path::new(DEFAULT_PATH) {
        command += &format!(" --config {}", shell_quote(&config_path.to_string_lossy()));
    }
    if let Some(port) = host::port(config) {
        command += &format!(" --port {port}");
    }
    command
}

/// Reads the certificates that the database's own must match. Blocking.
pub(super) fn read_trust(path: &Path, tls_name: Option<&str>) -> anyhow::Result<TlsTrust> {
    let pem = read_pem(path).with_context(|| path.display().to_string())?;
    // This error's message already includes its cause.
    TrustedCertificates::from_pem(pem.as_bytes(), tls_name)
        .map(TlsTrust::Custom)
        .map_err(|error| anyhow!("{}: {error}", path.display()))
}

/// An HTTP client that reaches the database as the daemon's adapter does.
struct Probe {
    client: Client,
    origin: String,
}

impl Probe {
    fn new(database: &Database) -> anyhow::Result<Self> {
        let (scheme, trust) = match &database.ca_file {
            Some(path) => ("https", read_trust(path, database.tls_name.as_deref())?),
            None => ("http", TlsTrust::NoCertificates),
        };
        let endpoint = host::database_endpoint(&database.address)?;
        let client = http_client::builder(trust)
            // A redirect would send the password to another server.
            .redirect(Policy::none())
            .timeout(database.timeout.as_duration().max(TIMEOUT_MIN))
            .build();
        Ok(Self {
            client: client.map_err(|error| anyhow!(root_cause(&error)))?,
            origin: format!("{scheme}://{endpoint}"),
        })
    }

    async fn test_anonymous(&self) -> Result<Access, Inconclusive> {
        let response = send(self.data_request()).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            return Ok(Access::LoginRequired);
        }
        let access = require_access(&response);
        if response.status() == StatusCode::SERVICE_UNAVAILABLE
            && let Some(cause) = explain_unavailable(&response.bytes().await.map_err(no_response)?)
        {
            return Err(Inconclusive::NoAdmin(cause));
        }
        access
    }

    async fn test_login(&self, credentials: &Credentials) -> Result<Access, Inconclusive> {
        let url = format!("{}{LOGIN_PATH}", self.origin);
        let body = json!({ "username": credentials.username, "password": credentials.password });
        let response = send(self.client.post(&url).json(&body)).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            return Ok(Access::Rejected(Rejection::Refused));
        }
        require_access(&response)?;
        if response.status() == StatusCode::NOT_FOUND {
            return self.test_anonymous().await;
        }
        let body = response.bytes().await.map_err(no_response)?;
        let session: Value = serde_json::from_slice(&body).unwrap_or_default();
        // Such a response has a token too, but it is valid only for the second step.
        if session["requires_mfa"] == true {
            return Ok(Access::Rejected(Rejection::SecondFactor));
        }
        let token = session["token"]
            .as_str()
            .ok_or(Inconclusive::NoToken { url })?;
        require_access(&send(self.data_request().bearer_auth(token)).await?)
    }

    fn data_request(&self) -> RequestBuilder {
        self.client.get(format!("{}{DATA_PATH}", self.origin))
    }
}

async fn send(request: RequestBuilder) -> Result<Response, Inconclusive> {
    let response = request.send().await.map_err(no_response)?;
    if response.status() != StatusCode::FORBIDDEN {
        return Ok(response);
    }
    let url = response.url().to_string();
    Err(
        match is_ban(&response.bytes().await.map_err(no_response)?) {
            true => Inconclusive::Banned,
            false => Inconclusive::UnexpectedStatus { url, status: 403 },
        },
    )
}

fn no_response(error: reqwest::Error) -> Inconclusive {
    let url = error
        .url()
        .map_or_else(|| "the database".to_owned(), ToString::to_string);
    if error.is_timeout() {
        Inconclusive::TimedOut { url }
    } else {
        let why = root_cause(&error);
        Inconclusive::Unreachable { url, why }
    }
}

/// Accepts a successful response, and also 404: a database without the route needs no login for it.
fn require_access(response: &Response) -> Result<Access, Inconclusive> {
    let url = response.url().to_string();
    match response.status().as_u16() {
        200..=299 | 404 => Ok(Access::Granted),
        429 => Err(Inconclusive::RateLimited { url }),
        status => Err(Inconclusive::UnexpectedStatus { url, status }),
    }
}
