//! Checks that a test cluster does not leak secrets. Collects its tokens and private keys, then
//! searches for them in logs, stores, metrics, API responses and the errors for rejected requests.
//! It also tries to create tokens without the admin role.
//!
//! The results are recorded as trace events. `rules::access_control` evaluates them for invariant
//! I23: unauthorized requests change nothing, and secrets never leak.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use super::api::Api;
use super::cluster::Cluster;
use super::error::Error;
use crate::http_client;
use crate::rules::access_control::UNAUTHORIZED_PREFIX;
use crate::trace::TraceEvent;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Database binaries and data are not searched. They are large, and the daemon does not produce
/// their contents.
const EXCLUDED: [&str; 4] = ["artifacts", "backups", "database", "database-data"];
const API_PATHS: [&str; 6] = [
    "/cluster", "/summary", "/nodes", "/plans", "/tokens", "/records",
];

/// The secrets to search for.
#[derive(Debug, Default)]
pub struct Secrets {
    /// Each secret's text, keyed by the name used in reports.
    texts: BTreeMap<String, String>,
    /// The files that are meant to contain a secret, which are not searched.
    secret_files: BTreeSet<PathBuf>,
}

impl Secrets {
    /// Collects the administrator's token, and every token and private key that is stored in its
    /// own file on a host.
    pub fn collect(cluster: &Cluster) -> Self {
        let mut secrets = Self::default();
        let token = &cluster.api.token;
        secrets.add(
            "the administrator's token",
            secret_part(token).unwrap_or(token),
        );
        for host in &cluster.hosts {
            secrets.secret_files.insert(host.config_path());
            for path in list_files(&host.directory) {
                if let Some(text) = secret_part(&fs::read_to_string(&path).unwrap_or_default()) {
                    secrets.add(&format!("the secret in {}", path.display()), text);
                    secrets.secret_files.insert(path);
                }
            }
        }
        secrets
    }

    pub fn add(&mut self, name: &str, text: &str) {
        self.texts.insert(name.to_owned(), text.to_owned());
    }

    /// Searches the cluster and returns a trace event for each location and each unauthorized
    /// request.
    pub async fn search(&self, cluster: &Cluster) -> Result<Vec<TraceEvent>, Error> {
        // Send these first, so that anything they cause to be logged is searched below.
        let mut events = self.search_rejections(cluster).await?;
        for path in API_PATHS {
            let response = cluster.api.get(path, REQUEST_TIMEOUT).await?;
            events.push(self.scan(path, response.to_string().as_bytes()));
        }
        let mut journal = super::journal::Journal::new(cluster.api.clone());
        journal.fetch_new().await?;
        let records = format!("{:?}", journal.records);
        events.push(self.scan("the journal", records.as_bytes()));
        for host in &cluster.hosts {
            let metrics =
                http_client::get(&host.ports.probes.address(), "/metrics", REQUEST_TIMEOUT).await;
            let metrics = metrics.ok().filter(|(status, _)| status.is_success());
            let (_, metrics) = metrics.unwrap_or_default();
            events.push(self.scan(&format!("the metrics of {}", host.name), &metrics));
            let host_files = list_files(&host.directory).into_iter();
            for path in host_files.filter(|path| !self.secret_files.contains(path)) {
                // A store may have deleted the file since it was listed.
                let bytes = fs::read(&path).unwrap_or_default();
                if !bytes.is_empty() {
                    events.push(self.scan(&path.display().to_string(), &bytes));
                }
            }
        }
        Ok(events)
    }

    /// Sends requests that contain a secret and must be rejected, and searches the responses.
    async fn search_rejections(&self, cluster: &Cluster) -> Result<Vec<TraceEvent>, Error> {
        let admin = &cluster.api.token;
        let file_contents = self
            .secret_files
            .iter()
            .filter_map(|path| fs::read_to_string(path).ok());
        let host_tokens = file_contents
            .filter(|text| is_token(text))
            .map(|text| text.trim().to_owned());
        // None of these tokens has the admin role. The last is the administrator's token with a
        // typo.
        let tokens: Vec<String> = host_tokens.chain([format!("{admin}0")]).collect();
        let (mut events, mut responses) = (Vec::new(), String::new());
        for (number, token) in tokens.into_iter().enumerate() {
            let members = cluster.api.members.clone();
            let (api, id) = (
                Api { members, token },
                format!("{UNAUTHORIZED_PREFIX}-{number}"),
            );
            let (member, body) = (
                // Rotate through the three members.
                &api.members[number % 3],
                json!({ "role": "admin", "id": id }),
            );
            let response = api
                .request(member, "POST", "/tokens", Some(&body), None)
                .await;
            let response = response.map_err(|why| Error(why.to_string()))?;
            responses += &response.body.to_string();
            let (token, status) = (id, response.status.as_u16());
            events.push(TraceEvent::TokenRequested { token, status });
        }
        // A download URL outside the allow list must be rejected without echoing the token in it.
        let url = format!("http://admin:{admin}@127.0.0.1:1/release?token={admin}");
        let plan = json!({ "version": "9.0.0", "binary_url": url, "sha256": "0".repeat(64) });
        match cluster
            .api
            .post("/plan", &plan, "foreign-origin", REQUEST_TIMEOUT)
            .await
        {
            Err(rejection) => responses += &rejection.0,
            Ok(_) => return Err(Error("a disallowed download URL was accepted".to_owned())),
        }
        events.push(self.scan("the error responses", responses.as_bytes()));
        Ok(events)
    }

    /// Searches `bytes` for every secret. A hex secret is also searched for in decoded form.
    fn scan(&self, place: &str, bytes: &[u8]) -> TraceEvent {
        let is_present = |text: &str| {
            contains(bytes, text.as_bytes())
                || hex::decode(text).is_ok_and(|raw| contains(bytes, &raw))
        };
        let found = self.texts.iter().filter(|(_, text)| is_present(text));
        TraceEvent::SecretSearch {
            place: place.to_owned(),
            bytes: bytes.len(),
            found: found.map(|(name, _)| name.clone()).collect(),
        }
    }
}

fn contains(bytes: &[u8], secret: &[u8]) -> bool {
    memchr::memmem::find(bytes, secret).is_some()
}

/// Returns whether `text` is an API token (`aut_`) or a join token (`auj_`).
fn is_token(text: &str) -> bool {
    text.starts_with("aut_") || text.starts_with("auj_")
}

/// Returns a substring of a token or PEM private key that is both secret and unique to it.
fn secret_part(text: &str) -> Option<&str> {
    if is_token(text) {
        // The 64 hex digits after the prefix.
        return text.get(4..68);
    }
    // Skip the algorithm identifier at the start of a key, and the public key that may follow the
    // private one.
    let mut pem_lines = text.lines();
    pem_lines
        .next()
        .filter(|first| first.contains("PRIVATE KEY"))?;
    pem_lines.next()?.get(48..64)
}

/// Lists the files under `directory` recursively, except those under an `EXCLUDED` name.
fn list_files(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            _ if EXCLUDED.iter().any(|name| entry.file_name() == *name) => {}
            Ok(kind) if kind.is_dir() => paths.extend(list_files(&entry.path())),
            Ok(kind) if kind.is_file() => paths.push(entry.path()),
            _ => {}
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_token_as_text_and_as_bytes() {
        let token = format!("aut_{}", "c3".repeat(32));
        let mut secrets = Secrets::default();
        secrets.add("it", secret_part(&token).unwrap());
        let is_found = |bytes: &[u8]| matches!(secrets.scan("here", bytes), TraceEvent::SecretSearch { found, .. } if found.contains("it"));
        assert!(is_found(format!("Bearer {token}\n").as_bytes()));
        assert!(is_found(&[0xc3; 40]));
        assert!(!is_found(&[0xc3; 31]));
    }
}
