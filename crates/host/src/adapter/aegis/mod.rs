//! The HTTP client for Aegis, the database server that this daemon updates. It checks health, marks
//! the node as draining, creates backups and logs in when required.
//!
//! The health endpoint reports the version, and the peers' member lists confirm that a node has
//! rejoined. Aegis saves its data when it stops, so there is no flush request. The adapter ignores
//! what Aegis reports about leadership.

pub mod count;
pub mod documents;
pub(crate) mod shield;
pub(crate) mod survey;
mod values;
pub(crate) mod vault;

use std::collections::BTreeMap;
use std::fmt;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_core::access::secret::Secret;
use aegis_updates_core::base::limits::DATABASE_BACKUP_MAX;
use aegis_updates_http_client::TlsTrust;
use futures_util::future::join_all;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ca_file::{CaFile, Server};
use super::reloaded::Reloaded;
use super::request::BufferedResponse;
use super::{Error, HealthSample, Peer, PeerView, Probe, RejoinEvidence, request};
use crate::adapter::{FENCE_SOURCE, FENCE_SOURCE_V6};

/// The administrator that a trial creates in its copy of the data.
pub(crate) const TRIAL_USER: &str = "aegis-updates-trial";
/// The server's error message if an encrypted backup is requested but it has no key.
const NO_ENCRYPTION_KEY_MESSAGE: &str = "AEGIS_ENCRYPTION_KEY environment variable not set";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// `host:port` of the database on this host.
    pub address: String,
    /// The database's `--node-id`, by which its peers identify it.
    pub node_id: String,
    /// The `host:port` at which other hosts reach the database, if it differs from `address`.
    pub advertised: Option<String>,
    pub timeout: Duration,
    /// Enables HTTPS. A PEM file with the certificate to trust: the database's own or its CA's.
    #[serde(rename = "authority")]
    pub ca_file: Option<PathBuf>,
    /// The name in the certificate, if it differs from the host in `address`.
    pub tls_name: Option<String>,
    /// What confirms that the database has rejoined its cluster after a restart.
    pub rejoin_evidence: RejoinEvidence,
}

/// A database login. `Debug` hides both fields.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub username: String,
    pub password: String,
}

impl Credentials {
    /// Reads a file with two lines: the user name and the password. Blocking.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        let invalid = |why: String| Error::Credentials {
            path: path.to_owned(),
            why,
        };
        let text = crate::storage::files::read_text(path)
            .map_err(|error| invalid(format!("cannot be read: {error}")))?;
        let mut lines = text.lines();
        match (lines.next(), lines.next(), lines.next()) {
            (Some(username), Some(password), None) if !username.is_empty() => Ok(Self {
                username: username.to_owned(),
                password: password.to_owned(),
            }),
            _ => Err(invalid(
                "must have two lines: the user name and the password".to_owned(),
            )),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(hidden)")
    }
}

/// A client for the local Aegis server and its peers.
#[derive(Debug)]
pub struct Aegis {
    settings: Settings,
    login: Mutex<Option<Reloaded<Credentials>>>,
    ca_file: Option<CaFile>,
    /// While this file exists, the host refuses the server's clients. For a server on an IPv6
    /// address, the file has the extension `v6`.
    fence_marker: Option<PathBuf>,
    /// The clients that such a host lets through.
    fenced_client: Client,
    fenced_client_v6: Client,
    scheme: &'static str,
    client: Client,
    peer_client: Client,
    /// The arguments for the test run of a new binary.
    probe_arguments: Vec<String>,
    /// Login tokens by address, because each node issues its own.
    tokens: Mutex<BTreeMap<String, Secret>>,
}

impl Aegis {
    pub fn new(settings: Settings, credentials: Option<Credentials>) -> Result<Self, Error> {
        Self::with_stored_trust(settings, credentials, None)
    }

    /// Like `new`, but also trusts the certificates that `store_trust` has written to `copy`.
    pub fn with_stored_trust(
        settings: Settings,
        credentials: Option<Credentials>,
        copy: Option<PathBuf>,
    ) -> Result<Self, Error> {
        let ca_file = settings.ca_file.clone().map(|it| CaFile::open(it, copy));
        let ca_file = ca_file.transpose()?;
        let trust = |server| match &ca_file {
            Some(file) => file.trust(server, settings.tls_name.as_deref()),
            None => Ok(TlsTrust::NoCertificates),
        };
        if !is_path_segment(&settings.node_id) {
            return Err(Error::BadSetting {
                setting: "node_id",
                why: "may contain only letters, digits, dots, dashes and underscores".to_owned(),
            });
        }
        Ok(Self {
            client: request::client(settings.timeout, trust(Server::Local)?)?,
            peer_client: request::client(settings.timeout, trust(Server::Peer)?)?,
            fenced_client: request::client_from(
                Some(FENCE_SOURCE.into()),
                settings.timeout,
                trust(Server::Local)?,
            )?,
            fenced_client_v6: request::client_from(
                Some(FENCE_SOURCE_V6.into()),
                settings.timeout,
                trust(Server::Local)?,
            )?,
            scheme: if settings.ca_file.is_some() {
                "https"
            } else {
                "http"
            },
            // Aegis has no `--version`. Printing the help also proves that the binary runs on this
            // host.
            probe_arguments: vec!["--help".to_owned()],
            tokens: Mutex::default(),
            settings,
            login: Mutex::new(credentials.map(Reloaded::new)),
            ca_file,
            fence_marker: None,
        })
    }

    /// Sets the host's files that the client follows while it runs.
    pub fn with_files(self, credentials_file: Option<PathBuf>, fence_marker: PathBuf) -> Self {
        if let (Some(login), Some(path)) = (self.login().as_mut(), credentials_file) {
            login.follow(path, Credentials::from_file);
        }
        Self {
            fence_marker: Some(fence_marker),
            ..self
        }
    }

    /// Stores the certificates that last worked. A trial must not call this, because its server may
    /// have a newer certificate than the live one.
    pub async fn store_trust(&self) {
        if let Some(file) = &self.ca_file
            && let Err(error) = file.store().await
        {
            tracing::debug!(%error, "failed to store the trusted certificates");
        }
    }

    /// Makes the next request log in. A session outlives a change of the password, so it does not
    /// show that the login works.
    pub fn forget_session(&self) {
        self.tokens().remove(&self.settings.address);
    }

    fn login(&self) -> MutexGuard<'_, Option<Reloaded<Credentials>>> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn credentials(&self) -> Option<Credentials> {
        self.login().as_ref().map(|it| it.working().clone())
    }

    /// Replaces the login, and stops following its file.
    pub(super) fn set_credentials(&self, credentials: Option<Credentials>) {
        *self.login() = credentials.map(Reloaded::new);
    }

    fn client_for(&self, address: &str) -> &Client {
        let marker = self.fence_marker.as_ref();
        if address != self.settings.address {
            &self.peer_client
        } else if marker.is_some_and(|it| it.exists()) {
            &self.fenced_client
        } else if marker.is_some_and(|it| it.with_extension("v6").exists())
            // The file can survive a reboot, which removes the address.
            && UdpSocket::bind((FENCE_SOURCE_V6, 0)).is_ok()
        {
            &self.fenced_client_v6
        } else {
            &self.client
        }
    }

    pub fn probe_arguments(&self) -> &[String] {
        &self.probe_arguments
    }

    pub fn rejoin_evidence(&self) -> RejoinEvidence {
        self.settings.rejoin_evidence
    }

    pub async fn health(&self) -> HealthSample {
        self.probe().await.health
    }

    /// Like `health`, but also reports whether the server responded.
    pub async fn probe(&self) -> Probe {
        self.probe_at(&self.settings.address).await
    }

    /// Checks the health of another node's database. Returns `None` if its certificate is not trusted.
    pub async fn health_of(&self, peer: &Peer) -> Option<HealthSample> {
        let probe = self.probe_at(&peer.address).await;
        (!probe.is_access_refused).then_some(probe.health)
    }

    async fn probe_at(&self, address: &str) -> Probe {
        let url = self.url(address, "/health");
        probe_health(self.client_for(address), &url, self.ca_file.as_ref()).await
    }

    /// Marks this node as draining at each peer. Aegis only displays the mark, so a failure is logged and ignored.
    pub async fn drain(&self, peers: &[Peer]) -> Result<(), Error> {
        let path = format!("/api/v1/admin/nodes/{}/drain", self.settings.node_id);
        join_all(peers.iter().map(async |peer| {
            let response = self.send(Method::POST, &peer.address, &path).await;
            if let Err(error) = response.and_then(BufferedResponse::require_success) {
                tracing::debug!(peer = peer.name, %error, "the peer did not accept the drain mark");
            }
        }))
        .await;
        Ok(())
    }

    /// Whether `peer` has accepted a login. An Aegis that has users rejects its peers' heartbeats,
    /// because they carry no token.
    pub(super) fn rejects_heartbeats(&self, peer: &Peer) -> bool {
        self.tokens().contains_key(&peer.address)
    }

    /// Returns this node's entry in the member list of `peer`, or `None` if it is not listed.
    pub async fn peer_view(&self, peer: &Peer) -> Result<Option<PeerView>, Error> {
        let path = "/api/v1/cluster/peers";
        let response = self
            .send(Method::GET, &peer.address, path)
            .await?
            .require_success()?;
        let list = response.json()?;
        let invalid_response = |why: &str| Error::InvalidResponse {
            url: response.url.clone(),
            why: why.to_owned(),
        };
        let rows = list
            .as_array()
            .ok_or_else(|| invalid_response("expected a list"))?;
        // Match on the ID or the address, and take the newest row. Without `--node-id`, Aegis gets
        // a new ID at each start, and the old row remains.
        let Settings {
            node_id,
            address,
            advertised,
            ..
        } = &self.settings;
        let address = advertised.as_ref().unwrap_or(address);
        // With `--host 0.0.0.0`, nodes on the same port all advertise one address and overwrite each
        // other's rows. Such a row can disappear at any time, so it proves nothing.
        let peer_port = peer.address.rsplit(':').next().unwrap_or_default();
        let shared_addresses = ["0.0.0.0", "::", "[::]"].map(|host| format!("{host}:{peer_port}"));
        let local_row = rows
            .iter()
            .filter(|row| {
                !shared_addresses
                    .iter()
                    .any(|shared| row["address"] == *shared)
            })
            .filter(|row| row["id"] == node_id.as_str() || row["address"] == address.as_str());
        let local_row = local_row.max_by_key(|row| row["last_seen"].as_u64());
        let Some(local_row) = local_row else {
            return Ok(None);
        };
        let last_seen_ms = local_row["last_seen"].as_u64();
        Ok(Some(PeerView {
            online: local_row["status"] == "Online",
            last_seen_ms: last_seen_ms
                .ok_or_else(|| invalid_response("`last_seen` is not a number"))?,
        }))
    }

    /// Creates a backup under `backups/` in the data directory and returns its ID. The backup is
    /// encrypted if the server has a key, and otherwise unencrypted, like the data itself.
    pub async fn back_up(&self) -> Result<String, Error> {
        match self.request_backup(true).await {
            Err(Error::Rejected { message, .. }) if message.contains(NO_ENCRYPTION_KEY_MESSAGE) => {
                self.request_backup(false).await
            }
            result => result,
        }
    }

    async fn request_backup(&self, encrypt: bool) -> Result<String, Error> {
        let body = json!({ "encrypt": encrypt });
        let customize = |request: RequestBuilder| {
            request
                .json(&body)
                .timeout(DATABASE_BACKUP_MAX.as_duration())
        };
        let (address, path) = (&self.settings.address, "/api/v1/admin/backup");
        let response = self
            .send_with(Method::POST, address, path, customize)
            .await?;
        let response_body = response.json().unwrap_or_default();
        match (
            response_body["backup"]["id"].as_str(),
            response_body["error"].as_str(),
        ) {
            (Some(id), _) if response_body["success"] == true => Ok(id.to_owned()),
            (_, Some(message)) => Err(Error::Rejected {
                url: response.url,
                message: message.to_owned(),
            }),
            _ => Err(Error::InvalidResponse {
                url: response.require_success()?.url,
                why: "the backup ID is missing".to_owned(),
            }),
        }
    }

    async fn send(
        &self,
        method: Method,
        address: &str,
        path: &str,
    ) -> Result<BufferedResponse, Error> {
        self.send_with(method, address, path, |request| request)
            .await
    }

    /// Sends a request, after letting the closure customize it. Logs in first if credentials are
    /// configured, and logs in again once if the cached token is rejected or the file has changed.
    async fn send_with(
        &self,
        method: Method,
        address: &str,
        path: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<BufferedResponse, Error> {
        let url = self.url(address, path);
        let request = |token: Option<&Secret>| {
            let request = customize(self.client_for(address).request(method.clone(), &url));
            let request = match token {
                Some(token) => request.bearer_auth(token.reveal()),
                None => request,
            };
            request::send(request, &url)
        };
        let is_local = address == self.settings.address;
        let Some(has_changed) = self.login().as_mut().map(|it| is_local && it.refresh()) else {
            return request(None).await;
        };
        let cached = self.tokens().get(address).cloned();
        if let Some(token) = cached.filter(|_| !has_changed) {
            let response = request(Some(&token)).await?;
            if response.status != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
        }
        let token = self.log_in(address).await?;
        self.tokens().insert(address.to_owned(), token.clone());
        request(Some(&token)).await
    }

    /// Logs in with the file's credentials or, if they are refused, with those that last worked.
    async fn log_in(&self, address: &str) -> Result<Secret, Error> {
        let candidates = self.login().as_mut().map(Reloaded::candidates);
        let mut refusal = Error::Unsupported {
            what: "be logged in to without credentials",
        };
        for credentials in candidates.unwrap_or_default() {
            match self.request_token(address, &credentials).await {
                Ok(token) => {
                    // Each node has its own users, so a peer confirms nothing.
                    if address == self.settings.address
                        && let Some(login) = self.login().as_mut()
                    {
                        login.confirm(credentials);
                    }
                    return Ok(token);
                }
                Err(
                    error @ Error::LoginRefused {
                        status: 200 | 401, ..
                    },
                ) => refusal = error,
                Err(error) => return Err(error),
            }
        }
        Err(refusal)
    }

    async fn request_token(
        &self,
        address: &str,
        credentials: &Credentials,
    ) -> Result<Secret, Error> {
        let url = self.url(address, "/api/v1/auth/login");
        let body = json!({ "username": credentials.username, "password": credentials.password });
        let response = request::send(
            count::with_count_options(self.client_for(address).post(&url)).json(&body),
            &url,
        )
        .await?;
        // The token of a user with a second factor opens no route.
        if !response.status.is_success() || response.json()?["requires_mfa"] == true {
            return Err(Error::LoginRefused {
                url,
                status: response.status.as_u16(),
            });
        }
        let token = response.json()?["token"].as_str().map(Secret::from);
        token.ok_or_else(|| Error::InvalidResponse {
            url,
            why: "the token is missing".to_owned(),
        })
    }

    fn url(&self, address: &str, path: &str) -> String {
        format!("{}://{address}{path}", self.scheme)
    }

    fn tokens(&self) -> MutexGuard<'_, BTreeMap<String, Secret>> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks an Aegis `/health` URL, which needs no login.
pub async fn check_health(client: &Client, url: &str) -> HealthSample {
    probe_health(client, url, None).await.health
}

async fn probe_health(client: &Client, url: &str, ca_file: Option<&CaFile>) -> Probe {
    let response = request::send(client.get(url), url).await;
    if let Some(why) = response.as_ref().err().and_then(|it| ca_file?.explain(it)) {
        return Probe {
            is_access_refused: true,
            ..Probe::from_health(HealthSample::unhealthy(why), true)
        };
    }
    let has_response = !matches!(response, Err(Error::NoResponse { .. }));
    let health = response.and_then(|it| Ok(parse_health(it.status, &it.json()?)));
    let health = health.unwrap_or_else(|error| HealthSample::unhealthy(error.to_string()));
    Probe::from_health(health, has_response)
}

/// Interprets a health response. Only HTTP 200 with the status `healthy` and a version counts as
/// healthy.
fn parse_health(status: StatusCode, body: &Value) -> HealthSample {
    let version = body["version"].as_str().map(str::to_owned);
    let reported_status = body["status"].as_str();
    let detail = match (status.as_u16(), reported_status, &version) {
        (200, Some("healthy"), Some(_)) => "healthy".to_owned(),
        (200, Some("healthy"), None) => "reported healthy without a version".to_owned(),
        (200, Some(reported_status), _) => format!("reported status {reported_status}"),
        (200, None, _) => "the health response has no status".to_owned(),
        (status, ..) => format!("HTTP status {status}"),
    };
    HealthSample {
        healthy: detail == "healthy",
        version,
        detail,
    }
}

fn is_path_segment(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    !text.is_empty() && text != "." && text != ".." && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(status: u16, body: Value) -> HealthSample {
        parse_health(StatusCode::from_u16(status).unwrap(), &body)
    }

    #[test]
    fn only_healthy_status_with_version_is_healthy() {
        let good = parse(200, json!({ "status": "healthy", "version": "0.3.0" }));
        assert_eq!(
            (good.healthy, good.version.as_deref()),
            (true, Some("0.3.0"))
        );
        for (status, body) in [
            (503, json!({ "status": "healthy", "version": "0.3.0" })),
            (200, json!({ "status": "unhealthy", "version": "0.3.0" })),
            (200, json!({ "status": "healthy" })),
            (200, json!({ "status": "healthy", "version": 3 })),
            (200, json!({ "version": "0.3.0" })),
            (200, json!("healthy")),
            (200, json!(null)),
        ] {
            assert!(!parse(status, body.clone()).healthy, "{status} {body}");
        }
    }

    #[test]
    fn debug_output_hides_password_and_tokens() {
        let settings = Settings {
            address: "127.0.0.1:1".to_owned(),
            node_id: "node-1".to_owned(),
            timeout: Duration::from_secs(1),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
            advertised: Default::default(),
        };
        let credentials = Credentials {
            username: "admin".to_owned(),
            password: "pass-word".to_owned(),
        };
        let aegis = Aegis::new(settings, Some(credentials)).unwrap();
        let token = Secret::from("tok-en");
        aegis.tokens().insert("127.0.0.1:1".to_owned(), token);
        let debug_text = format!("{aegis:?}");
        assert!(debug_text.contains("127.0.0.1:1"), "{debug_text}");
        assert!(!debug_text.contains("pass-word") && !debug_text.contains("tok-en"));
    }

    #[test]
    fn node_id_must_be_a_single_path_segment() {
        for bad in ["", "..", "a/b", "a b", "a%2fb", "a?b"] {
            assert!(!is_path_segment(bad), "{bad}");
        }
        assert!(is_path_segment("node-1.example_org"));
    }

    #[test]
    fn credentials_file_needs_two_lines_and_stays_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("user");
        std::fs::write(&path, "\u{feff}admin\r\ncorrect horse battery\n").unwrap();
        let credentials = Credentials::from_file(&path).unwrap();
        assert_eq!(credentials.username, "admin");
        assert_eq!(credentials.password, "correct horse battery");
        assert!(!format!("{credentials:?}").contains("horse"));
        for bad in ["", "admin\n", "a\nb\nc\n", "\npassword\n"] {
            std::fs::write(&path, bad).unwrap();
            let error = Credentials::from_file(&path).unwrap_err().to_string();
            assert!(
                error.contains("two lines") && !error.contains("password\n"),
                "{error}"
            );
        }
    }
}
