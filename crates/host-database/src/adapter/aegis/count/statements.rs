//! Reads Aegis's counters of SQL requests, and counts the daemon's own requests among them.
//!
//! Aegis counts each request that reaches the handler of `/api/v1/query`, including a peer's. It
//! does not count one that its login check, shield or rate limit has rejected.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::statements::{Counters, Counts, Unread};
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use tokio::time::timeout;

use super::with_count_options;
use crate::adapter::{Aegis, request};

const METRICS_PATH: &str = "/api/v1/metrics";
const READ_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
struct Metrics {
    total_requests: u64,
    failed_requests: u64,
    avg_duration_ms: f64,
}

/// The statements that this client has sent to the local server.
#[derive(Debug, Default)]
pub(crate) struct OwnStatements(Mutex<Counts>);

impl OwnStatements {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.locked()
    }

    pub(super) fn record(&self, path: &str, status: StatusCode) {
        if path == "/api/v1/query" && matches!(status.as_u16(), 200 | 400 | 404 | 500) {
            let mut counts = self.lock();
            counts.total += 1;
            counts.failed += u64::from(!status.is_success());
        }
    }
}

impl Aegis {
    /// Reads the local server's counters. It opens a first session only if `may_log_in`, because the
    /// shield blocks an address after failed logins.
    pub async fn statement_counters(&self, may_log_in: bool) -> Result<Counters, Unread> {
        let mut endpoint = self.endpoint(&self.settings.address);
        endpoint.pauses_max = 0;
        if !may_log_in && self.login.has_credentials() && !self.login.has_session() {
            return Err(Unread::NoResponse);
        }
        let read = async {
            // This route shares the rate limit of SQL, and so of replication.
            let sent =
                self.send_logged_in(&endpoint, Method::GET, METRICS_PATH, with_count_options);
            request::read(sent.await?, &endpoint.url(METRICS_PATH)).await
        };
        let Ok(Ok(response)) = timeout(READ_TIMEOUT, read).await else {
            return Err(Unread::NoResponse);
        };
        let metrics: Metrics = match response.status {
            StatusCode::OK => {
                serde_json::from_slice(&response.body).map_err(|_| Unread::NoResponse)?
            }
            StatusCode::NOT_FOUND => return Err(Unread::Unsupported),
            _ => return Err(Unread::NoResponse),
        };
        let all = Counts {
            total: metrics.total_requests,
            failed: metrics.failed_requests,
            duration_ms: (metrics.avg_duration_ms * metrics.total_requests as f64).round() as u64,
        };
        let own = *self.own_statements.lock();
        Ok(Counters { all, own })
    }
}
