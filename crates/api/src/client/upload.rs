//! Uploads a file, and fails over if a member stops responding.
//!
//! An upload has no default timeout, because its duration depends on the network. A pause does not
//! show that the member is frozen either: a slow link may still be delivering buffered bytes, or the
//! member may be unpacking an archive. So during a pause, the client checks that the member responds.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Body, Method, RequestBuilder};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::io::{InspectReader, ReaderStream};

use super::error_response::read_error_response;
use super::transport::error_chain;
use super::{Client, Error, Member, UnreachableCause};

/// The read buffer size.
const CHUNK_SIZE: usize = 256 << 10;
/// How long an upload may pause while its member responds to other requests.
const PAUSE_MAX: Duration = Duration::from_secs(300);

impl Client {
    /// Uploads a file to the route `path` on the first member that accepts it.
    pub(super) async fn send_file<T: DeserializeOwned>(
        &self,
        path: &str,
        file: &Path,
    ) -> Result<T, Error> {
        let read_error = |error: std::io::Error| Error::Setting {
            what: format!("failed to read {}: {error}", file.display()),
        };
        let mut errors = Vec::new();
        let mut deadline = pin!(sleep(self.settings.upload_timeout.unwrap_or(Duration::MAX)));
        for _ in &self.members {
            let Some(member) = self.member() else { break };
            let source = tokio::fs::File::open(file).await.map_err(read_error)?;
            let size = source.metadata().await.map_err(read_error)?.len();
            let progress = Arc::new(Notify::new());
            let body = body_with_progress(source, Arc::clone(&progress));
            let request = self.request(member, Method::PUT, path);
            let request = request.header("content-length", size).body(body);
            let outcome = tokio::select! {
                biased;
                outcome = self.send_upload::<T>(member, path, request) => outcome,
                error = self.wait_for_stall(member, &progress) => Err(error),
                () = &mut deadline => {
                    let why = format!("the upload to {} did not finish within the timeout", member.name);
                    errors.push(Error::Unreachable {
                        tried: vec![member.name.clone()],
                        cause: UnreachableCause::UploadTimedOut,
                        why,
                    });
                    break;
                }
            };
            match outcome {
                Err(error) if error.allows_failover() => errors.push(error),
                outcome => return outcome,
            }
            self.next_member();
        }
        Err(Error::most_specific(errors))
    }

    /// Sends one attempt, and reads its response.
    async fn send_upload<T: DeserializeOwned>(
        &self,
        member: &Member,
        path: &str,
        request: RequestBuilder,
    ) -> Result<T, Error> {
        let error = match request.send().await {
            Ok(response) if response.status().is_success() => {
                return response.json().await.map_err(|error| Error::NotUnderstood {
                    member: member.name.clone(),
                    why: error_chain(&error),
                });
            }
            Ok(response) => return Err(Error::Refused(read_error_response(response).await)),
            Err(error) => self.unreachable_error(member, &error),
        };
        // The server rejects an unauthorized or rate-limited upload immediately, and the client can
        // miss that response while it is still sending. Repeat the request without a body to get the
        // real error.
        if let Ok(response) = self.request(member, Method::PUT, path).send().await
            && matches!(response.status().as_u16(), 401 | 403 | 429)
        {
            return Err(Error::Refused(read_error_response(response).await));
        }
        Err(error)
    }

    /// Returns when the upload has paused for too long.
    async fn wait_for_stall(&self, member: &Member, progress: &Notify) -> Error {
        loop {
            tokio::select! {
                biased;
                () = progress.notified() => {}
                () = self.wait_while_responsive(member) => break,
            }
        }
        self.timeout_error(format!("the upload to {} made no progress", member.name))
    }

    /// Returns within the timeout if the member stops responding, and otherwise after `PAUSE_MAX`.
    async fn wait_while_responsive(&self, member: &Member) {
        let limit = match self.settings.upload_timeout {
            Some(total) => self.time_per_member(total),
            None => self.settings.timeout,
        };
        let interval = limit / 2;
        let started = Instant::now();
        while started.elapsed() < PAUSE_MAX {
            sleep(interval).await;
            let probe = self.request(member, Method::GET, "/whoami");
            if probe.timeout(interval).send().await.is_err() {
                return;
            }
        }
    }
}

/// Streams a file, and notifies `progress` whenever the connection takes another chunk.
fn body_with_progress(file: tokio::fs::File, progress: Arc<Notify>) -> Body {
    let reader = InspectReader::new(file, move |_: &[u8]| progress.notify_one());
    Body::wrap_stream(ReaderStream::with_capacity(reader, CHUNK_SIZE))
}
