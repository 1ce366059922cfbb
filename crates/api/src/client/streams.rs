//! Opens event streams and downloads. The timeout covers the response's head. Reading the body
//! fails if it pauses for that long too, or for `IDLE_TIMEOUT_MIN` if that is longer.

use std::time::Duration;

use reqwest::{Method, Response};
use tokio::time::timeout;

use super::error_response::read_error_response;
use super::{CONNECT_TIMEOUT, Client, Error, Member};
use crate::journal::JournalCursor;

/// A healthy member sends a keep-alive in an event stream every five seconds.
const IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(15);

impl Client {
    /// Sends a GET request and returns the response with its body unread.
    pub(super) async fn open(&self, path: &str) -> Result<Response, Error> {
        self.open_events(path, None).await
    }

    /// Opens a stream on the first member that serves it, resuming after the cursor `after`.
    pub(super) async fn open_events(
        &self,
        path: &str,
        after: Option<JournalCursor>,
    ) -> Result<Response, Error> {
        let total = self.settings.timeout;
        let limit = self.time_per_member(total).max(CONNECT_TIMEOUT.min(total));
        let mut errors = Vec::new();
        for _ in &self.members {
            let Some(member) = self.member() else { break };
            match timeout(limit, self.open_on(member, path, after)).await {
                Ok(Err(error)) if error.allows_failover() => errors.push(error),
                Ok(outcome) => return outcome,
                Err(_) => errors.push(self.timeout_error(format!("{} timed out", member.name))),
            }
            self.next_member();
        }
        Err(Error::most_specific(errors))
    }

    async fn open_on(
        &self,
        member: &Member,
        path: &str,
        after: Option<JournalCursor>,
    ) -> Result<Response, Error> {
        // The member's own HTTP client has no such limit, because an upload's response takes longer.
        let idle_timeout = self.settings.timeout.max(IDLE_TIMEOUT_MIN);
        let authority = self.settings.authority.as_deref();
        let member = &super::member(&member.endpoint, authority, Some(idle_timeout))?;
        let mut request = self.request(member, Method::GET, path);
        if let Some(after) = after {
            request = request.header("last-event-id", after.to_string());
        }
        match request.send().await {
            Ok(response) if response.status().is_success() => Ok(response),
            Ok(response) => Err(Error::Refused(read_error_response(response).await)),
            Err(error) => Err(self.unreachable_error(member, &error)),
        }
    }
}
