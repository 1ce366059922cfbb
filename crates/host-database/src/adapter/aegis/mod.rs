//! The HTTP client for Aegis, the database server that this daemon updates. It checks health, marks
//! the node as draining, creates backups and logs in to the local server when required.
//!
//! The health endpoint reports the version, and the peers' member lists confirm that a node has
//! rejoined. Aegis saves its data when it stops, so there is no flush request. The adapter ignores
//! what Aegis reports about leadership.

pub(crate) mod command_line;
pub(crate) mod count;
mod credentials;
pub(crate) mod documents;
pub(crate) mod import_progress;
mod login;
pub(crate) mod shield;
#[cfg(test)]
mod stub_tests;
pub(crate) mod survey;
mod transport;
mod values;
pub(crate) mod vault;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::{excerpts, is_local_address};
use aegis_updates_http_client::TlsTrust;
use aegis_updates_model::base::address::{host_of, port_of};
use aegis_updates_model::base::limits::DATABASE_BACKUP_MAX;
use futures_util::future::join_all;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::credentials::Credentials;
use self::login::Login;
pub use self::login::refusals::{Refusals, Retry};
use super::ca_file::{CaFile, Server};
use super::request::BufferedResponse;
use super::{Error, HealthSample, Peer, PeerView, Probe, RejoinEvidence, request};
use crate::adapter::{FENCE_SOURCE, FENCE_SOURCE_V6};

/// The administrator that a trial creates in its copy of the data.
pub(crate) const TRIAL_USER: &str = "aegis-updates-trial";
/// The server's error message if an encrypted backup is requested but it has no key.
const NO_ENCRYPTION_KEY_MESSAGE: &str = "AEGIS_ENCRYPTION_KEY environment variable not set";
const BLOCKED_MESSAGE: &str = "HTTP status 403: Aegis's shield blocks this host's address, for example after \
    failed logins. Add the address to the shield's allowlist";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AegisSettings {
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

/// A client for the local Aegis server and its peers.
#[derive(Debug)]
pub struct Aegis {
    settings: AegisSettings,
    login: Login,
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
    /// The models that the operator has added to the built-in ones.
    inventory: BTreeMap<String, super::http::Counter>,
    own_statements: count::statements::OwnStatements,
}

impl Aegis {
    pub fn new(settings: AegisSettings, credentials: Option<Credentials>) -> Result<Self, Error> {
        Self::with_stored_trust(settings, credentials, None)
    }

    /// Like `new`, but also trusts the certificates that `store_trust` has written to `copy`.
    pub fn with_stored_trust(
        settings: AegisSettings,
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
            settings,
            login: Login::new(credentials),
            ca_file,
            fence_marker: None,
            inventory: BTreeMap::new(),
            own_statements: Default::default(),
        })
    }

    /// Sets the host's files that the client follows while it runs.
    pub fn with_files(self, credentials_file: Option<PathBuf>, fence_marker: PathBuf) -> Self {
        if let Some(path) = credentials_file {
            self.login.follow(path);
        }
        Self {
            fence_marker: Some(fence_marker),
            ..self
        }
    }

    /// Sets the file that `keep_administrator` writes.
    pub fn with_first_administrator(self, file: PathBuf) -> Self {
        self.login.follow_first_administrator(file);
        self
    }

    /// Stores the login in a server's environment, to try it after the configured one.
    pub async fn keep_administrator(
        &self,
        environment: &BTreeMap<String, String>,
    ) -> Result<(), aegis_updates_host_os::files::Error> {
        match Credentials::from_environment(environment) {
            Some(login) => self.login.keep_first_administrator(login).await,
            None => Ok(()),
        }
    }

    /// Returns the `host:port` of the local server.
    pub fn address(&self) -> &str {
        &self.settings.address
    }

    /// Sets where the logins that the local server refuses are recorded.
    pub fn with_refusals(self, refusals: Refusals) -> Self {
        self.login.set_refusals(refusals);
        self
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
        self.login.forget_session();
    }

    /// Lets a plan send a refused login once more, because the server's password may have changed.
    pub fn retry_login(&self) {
        self.login.retry(Retry::Plan);
    }

    fn client_for(&self, address: &str) -> &Client {
        if address != self.settings.address {
            return &self.peer_client;
        }
        match self.exempt_source() {
            Some(IpAddr::V4(_)) => &self.fenced_client,
            Some(IpAddr::V6(_)) => &self.fenced_client_v6,
            None => &self.client,
        }
    }

    /// Returns a client of the local server that keeps its connections until it is dropped.
    fn pooling_client(&self) -> Result<Client, Error> {
        let trust = match &self.ca_file {
            Some(file) => file.trust(Server::Local, self.settings.tls_name.as_deref())?,
            None => TlsTrust::NoCertificates,
        };
        let builder = request::builder(self.exempt_source(), self.settings.timeout, trust);
        builder.build().map_err(Error::Client)
    }

    /// Returns the source address that the listener lets through, if one runs.
    fn exempt_source(&self) -> Option<IpAddr> {
        let marker = self.fence_marker.as_ref()?;
        if marker.exists() {
            return Some(FENCE_SOURCE.into());
        }
        // The file can survive a reboot, which removes the address.
        let has_ipv6_source =
            marker.with_extension("v6").exists() && is_local_address(FENCE_SOURCE_V6.into());
        has_ipv6_source.then_some(FENCE_SOURCE_V6.into())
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

    /// Checks the health of another node's database. Returns `None` if its certificate is not trusted,
    /// or if it blocks this host.
    pub async fn health_of(&self, peer: &Peer) -> Option<HealthSample> {
        let probe = self.probe_at(&peer.address).await;
        (!probe.is_access_refused).then_some(probe.health)
    }

    async fn probe_at(&self, address: &str) -> Probe {
        let url = self.url(address, "/health");
        probe_health(self.client_for(address), &url, self.ca_file.as_ref()).await
    }

    /// Marks this node as draining at each peer that has no users. Aegis only displays the mark, so a
    /// failure is logged and ignored.
    pub async fn drain(&self, peers: &[Peer]) -> Result<(), Error> {
        let path = format!("/api/v1/admin/nodes/{}/drain", self.settings.node_id);
        join_all(peers.iter().map(async |peer| {
            let response = self
                .send_anonymous(Method::POST, &peer.address, &path)
                .await;
            if let Err(error) = response.and_then(BufferedResponse::require_success) {
                tracing::debug!(peer = peer.name, %error, "the peer did not accept the drain mark");
            }
        }))
        .await;
        Ok(())
    }

    /// Returns this node's entry in the member list of `peer`, or `None` if it is not listed. Fails if
    /// the peer has users.
    pub async fn peer_view(&self, peer: &Peer) -> Result<Option<PeerView>, Error> {
        let path = "/api/v1/cluster/peers";
        let response = self
            .send_anonymous(Method::GET, &peer.address, path)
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
        let AegisSettings {
            node_id,
            address,
            advertised,
            ..
        } = &self.settings;
        let address = advertised.as_ref().unwrap_or(address);
        // With `--host 0.0.0.0`, nodes on the same port all advertise one address and overwrite each
        // other's rows. Such a row can disappear at any time, so it proves nothing.
        let wildcards = |endpoint: &str| {
            let port = port_of(endpoint).unwrap_or_default();
            ["0.0.0.0", "::", "[::]"].map(|host| format!("{host}:{port}"))
        };
        let shared_addresses = wildcards(&peer.address);
        // Among the nodes of one machine, the port alone identifies a row.
        let mut own_addresses = vec![address.clone()];
        if host_of(address) == host_of(&peer.address) {
            own_addresses.extend(wildcards(address));
        }
        let local_row = rows
            .iter()
            .filter(|row| {
                !shared_addresses
                    .iter()
                    .any(|shared| row["address"] == *shared)
            })
            .filter(|row| {
                row["id"] == node_id.as_str()
                    || own_addresses.iter().any(|own| row["address"] == *own)
            });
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
        let result = match self.request_backup(true).await {
            Err(Error::Rejected { message, .. }) if message.contains(NO_ENCRYPTION_KEY_MESSAGE) => {
                self.request_backup(false).await
            }
            result => result,
        };
        if let Err(Error::Rejected { url, message }) = &result {
            excerpts::keep(url, message);
        }
        result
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

    fn url(&self, address: &str, path: &str) -> String {
        format!("{}://{address}{path}", self.scheme)
    }
}

/// Explains the body of a 503 if it means that the server has no users. From 0.3.1, such a server
/// is healthy but serves no data.
pub fn explain_unavailable(body: &[u8]) -> Option<&'static str> {
    let has_no_admin = String::from_utf8_lossy(body).contains("AEGIS_ADMIN_USERNAME");
    has_no_admin.then_some(
        "Aegis has no admin user. Set AEGIS_OPEN_BOOTSTRAP=true, or AEGIS_ADMIN_USERNAME and \
         AEGIS_ADMIN_PASSWORD, which ends replication. A manual restart can lose the secrets, so apply that with \
         `aegis-updates restart --allow-drift`, or drain the node first",
    )
}

/// Checks an Aegis `/health` URL, which needs no login.
pub(crate) async fn check_health(client: &Client, url: &str) -> HealthSample {
    probe_health(client, url, None).await.health
}

async fn probe_health(client: &Client, url: &str, ca_file: Option<&CaFile>) -> Probe {
    let response = request::send(client.get(url), url).await;
    let refusal = match &response {
        // Only the shield refuses this route, and it still admits clients from other addresses.
        Ok(response) => {
            (response.status == StatusCode::FORBIDDEN).then(|| BLOCKED_MESSAGE.to_owned())
        }
        Err(error) => ca_file.and_then(|it| it.explain(error)),
    };
    if let Some(why) = refusal {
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
    fn node_id_must_be_a_single_path_segment() {
        for bad in ["", "..", "a/b", "a b", "a%2fb", "a?b"] {
            assert!(!is_path_segment(bad), "{bad}");
        }
        assert!(is_path_segment("node-1.example_org"));
    }
}
