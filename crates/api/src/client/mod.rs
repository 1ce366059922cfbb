//! A client for the HTTP API, over the network or a daemon's control socket.
//!
//! The client is configured with one or more members and fails over to the next when one is
//! unreachable. Every write except a file upload carries an idempotency key, which makes retries
//! safe. The client never prints anything.
//!
//! This file sends requests. The public methods, one for each route, are in `routes`.

mod error_response;
mod query;
mod request;
mod routes;
mod streams;
mod transport;
mod upload;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_http_client as http_client;
use aegis_updates_http_client::{TlsTrust, TrustedCertificates};
use aegis_updates_model::base::address::{is_unencrypted_remote, redact_url};
use clap::ValueEnum as _;
use reqwest::{Method, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

pub use self::error_response::ErrorResponse;
use self::error_response::read_error_response;
pub use self::query::{JournalQuery, LogQuery, PlanQuery, UploadQuery};
use self::request::Request;
#[cfg(feature = "testing")]
pub use self::routes::{ROUTES, Route};
pub use self::transport::UnreachableCause;
use self::transport::{error_chain, why};
use crate::member::Consistency;
use crate::{EmptyBody, PREFIX, random};

/// A member that does not accept a connection within this time is treated as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The client gives up if no member has accepted a connection after this long. The cluster is down
/// or the addresses are wrong, and since nothing was sent, failing early is safe.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the client remembers that there was no leader. After this, an election may have
/// finished.
const LEADERLESS_TTL: Duration = Duration::from_secs(5);
/// The delay between attempts, unless the response has a `Retry-After` header.
const RETRY_DELAY: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The address of one member's API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    ControlSocket(PathBuf),
    /// `http://host:port` or `https://host:port`.
    Url(String),
}

/// The configuration of a `Client`.
#[derive(Clone, Default)]
pub struct ClientSettings {
    pub endpoints: Vec<Endpoint>,
    /// Needs HTTPS, loopback or a control socket for every endpoint.
    pub token: Option<String>,
    /// The CA certificate to trust for HTTPS, in PEM format. Defaults to the system's trust store.
    pub authority: Option<Vec<u8>>,
    /// The timeout for one call, including all of its retries. It starts again if a member reports that
    /// it is still downloading a release. Uploads and streams can take longer.
    pub timeout: Duration,
    /// The timeout for an upload, over all members. By default it continues while it makes progress.
    pub upload_timeout: Option<Duration>,
    /// The read consistency. By default reads are linearizable, and fall back to local if there is
    /// no leader.
    pub consistency: Option<Consistency>,
    /// The reason that the journal records for each write.
    pub reason: Option<String>,
    /// The idempotency key for writes. By default each write gets a random key.
    pub request_key: Option<String>,
}

/// An API client that retries requests and fails over between members.
pub struct Client {
    settings: ClientSettings,
    members: Vec<Member>,
    /// The index of the current member, modulo the number of members. The next call starts there.
    current: AtomicUsize,
    /// The value of `current` at the last successful response.
    last_good: Arc<AtomicUsize>,
    /// When a read last found no leader on any member. For `LEADERLESS_TTL` afterwards, reads go
    /// directly to a member's local state.
    leaderless_at: Mutex<Option<Instant>>,
}

/// One endpoint and the HTTP client that connects to it.
struct Member {
    endpoint: Endpoint,
    /// The socket path or URL, for error messages.
    name: String,
    base_url: String,
    is_control_socket: bool,
    http: reqwest::Client,
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// No member could be reached, and nothing was changed.
    #[error("failed to reach any member (tried {}): {why}", tried.join(", "))]
    Unreachable {
        tried: Vec<String>,
        cause: UnreachableCause,
        why: String,
    },
    /// A write was sent but no response arrived, so it may or may not have taken effect.
    #[error("the request was sent, but no response was received: {why}")]
    OutcomeUnknown { why: String },
    /// The API returned an error response.
    #[error("{}", .0.body)]
    Refused(ErrorResponse),
    /// An endpoint, certificate or local file is unusable.
    #[error("{what}")]
    Setting { what: String },
    /// The body of a successful response could not be read or parsed.
    #[error("failed to read the response from {member}: {why}")]
    NotUnderstood { member: String, why: String },
}

impl Client {
    pub fn new(settings: ClientSettings) -> Result<Self, Error> {
        if settings.token.is_some() {
            settings.endpoints.iter().try_for_each(require_private)?;
        }
        let members: Result<Vec<_>, _> = settings
            .endpoints
            .iter()
            .map(|endpoint| member(endpoint, settings.authority.as_deref(), None))
            .collect();
        Ok(Self {
            members: members?,
            settings,
            current: AtomicUsize::new(0),
            last_good: Arc::default(),
            leaderless_at: Mutex::new(None),
        })
    }

    /// Starts at the member that last served any client with the same `last_good`.
    pub fn resuming(mut self, last_good: Arc<AtomicUsize>) -> Self {
        self.current = last_good.load(Ordering::Relaxed).into();
        self.last_good = last_good;
        self
    }

    /// Sets the reason that is sent with subsequent writes.
    pub fn with_reason(mut self, reason: String) -> Self {
        self.settings.reason = Some(reason);
        self
    }

    /// Sends a GET request with the configured consistency. By default the read is linearizable,
    /// and falls back to the member's local state, with its age in `stale_ms`, if there is no
    /// leader.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let path_with = |consistency: Consistency| {
            let value = consistency.to_possible_value();
            let value = value.as_ref().map_or("", |value| value.get_name());
            format!("{path}{separator}consistency={value}")
        };
        if let Some(consistency) = self.settings.consistency {
            return self.get_plain(&path_with(consistency)).await;
        }
        let local_path = path_with(Consistency::Local);
        // Without a leader, a linearizable read waits out each member's read timeout. Pay that cost
        // only once.
        if self.was_recently_leaderless() {
            return self.get_plain(&local_path).await;
        }
        let deadline = self.deadline();
        match self.get_linearizable_until(path, deadline).await {
            Err(Error::Refused(rejection)) if rejection.is_leaderless() => {
                self.record_leaderless();
                self.call_until(Request::get(&local_path), deadline).await
            }
            outcome => outcome,
        }
    }

    fn record_leaderless(&self) {
        let mut leaderless = self
            .leaderless_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *leaderless = Some(Instant::now());
    }

    fn was_recently_leaderless(&self) -> bool {
        let leaderless = self
            .leaderless_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        leaderless.is_some_and(|at| at.elapsed() < LEADERLESS_TTL)
    }

    /// Sends a linearizable read, with no local fallback. Tries every member before reporting that
    /// there is no leader, because one member may just be partitioned from the rest.
    async fn get_linearizable<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.get_linearizable_until(path, self.deadline()).await
    }

    async fn get_linearizable_until<T: DeserializeOwned>(
        &self,
        path: &str,
        deadline: Instant,
    ) -> Result<T, Error> {
        // Do not retry on "no leader": the loop below asks each member once.
        let should_retry =
            |rejection: &ErrorResponse| rejection.is_retryable() && !rejection.is_leaderless();
        let ask = |deadline| self.call_with_retries(Request::get(path), should_retry, deadline);
        let mut outcome = ask(deadline).await;
        // The other members get half of the remaining time, which leaves the rest for a local read.
        let halfway = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        for _ in 1..self.members.len() {
            match &outcome {
                Err(Error::Refused(rejection)) if rejection.is_members_own() => self.next_member(),
                _ => break,
            }
            match ask(halfway).await {
                Err(Error::Unreachable { .. }) => break,
                next => outcome = next,
            }
        }
        outcome
    }

    /// Sends a GET request without adding a `consistency` parameter, for routes that take none,
    /// such as `/journal` and `/whoami`.
    async fn get_plain<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call(Request::get(path)).await
    }

    /// Sends a POST request that changes nothing, such as a plan preview, and so needs no
    /// idempotency key.
    async fn preview<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.call(Request::post(path, body, None)).await
    }

    /// Sends a POST request with an idempotency key.
    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.post_keyed(path, body, None).await
    }

    /// Like `post`, but uses `key`, if given, instead of the configured idempotency key.
    async fn post_keyed<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        key: Option<String>,
    ) -> Result<T, Error> {
        let key = key.unwrap_or_else(|| self.new_idempotency_key());
        self.call(Request::post(path, body, Some(key))).await
    }

    async fn post_empty<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.post_empty_keyed(path, None).await
    }

    async fn post_empty_keyed<T: DeserializeOwned>(
        &self,
        path: &str,
        key: Option<String>,
    ) -> Result<T, Error> {
        self.post_keyed(path, &EmptyBody {}, key).await
    }

    async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.write(Method::PUT, path, body).await
    }

    async fn patch<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.write(Method::PATCH, path, body).await
    }

    /// Sends a JSON body with `method` and an idempotency key.
    async fn write<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let request = Request {
            method,
            ..Request::post(path, body, Some(self.new_idempotency_key()))
        };
        self.call(request).await
    }

    async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = Request {
            method: Method::DELETE,
            key: Some(self.new_idempotency_key()),
            ..Request::get(path)
        };
        self.call(request).await
    }

    /// Makes the next call start at the next member.
    pub fn next_member(&self) {
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns when a call that starts now times out.
    fn deadline(&self) -> Instant {
        Instant::now() + self.settings.timeout
    }

    async fn call<T: DeserializeOwned>(&self, request: Request<'_>) -> Result<T, Error> {
        self.call_until(request, self.deadline()).await
    }

    async fn call_until<T: DeserializeOwned>(
        &self,
        request: Request<'_>,
        deadline: Instant,
    ) -> Result<T, Error> {
        let asked = AtomicUsize::new(1);
        let should_retry = |it: &ErrorResponse| {
            it.is_retryable()
                || it.is_members_own() && asked.fetch_add(1, Ordering::Relaxed) < self.members.len()
        };
        self.call_with_retries(request, should_retry, deadline)
            .await
    }

    /// Sends a request, retrying across members until `deadline`. Transport errors are always
    /// retried, and error responses only if the predicate accepts them.
    async fn call_with_retries<T: DeserializeOwned>(
        &self,
        request: Request<'_>,
        should_retry: impl Fn(&ErrorResponse) -> bool,
        mut deadline: Instant,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let mut untried_members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        // Whether any attempt got past connecting.
        let mut has_connected = false;
        // The error of an earlier attempt whose outcome is unknown. It takes precedence over later
        // transient errors, which do not show that the write had no effect.
        let mut unknown_outcome = None;
        // A member's report that there is no leader also explains why the others are unreachable.
        let mut leaderless = None;
        loop {
            let Some(member) = self.member() else {
                return Err(no_endpoint_error());
            };
            let sent_at = Instant::now();
            // A frozen member accepts connections but never responds. Split the remaining time so
            // that every untried member gets a share.
            let time_left = deadline.saturating_duration_since(sent_at);
            let share = time_left / untried_members.max(1);
            let attempt_timeout = share.max(request.time_needed().min(time_left));
            untried_members = untried_members.saturating_sub(1);
            // Send one attempt. Return if its result is final, and otherwise keep its error.
            let result = self
                .build_attempt(member, &request)
                .timeout(attempt_timeout)
                .send()
                .await;
            let result = match result {
                Ok(response) if response.status().is_success() => match response.bytes().await {
                    Ok(body) => {
                        self.last_good
                            .store(self.current.load(Ordering::Relaxed), Ordering::Relaxed);
                        return serde_json::from_slice(&body).map_err(|error| {
                            Error::NotUnderstood {
                                member: member.name.clone(),
                                why: error.to_string(),
                            }
                        });
                    }
                    // The member has failed in the middle of its response.
                    Err(error) => Err(error),
                },
                result => result,
            };
            let (error, retry_delay, response_time) = match result {
                Ok(response) => {
                    has_connected = true;
                    let retry_delay = retry_after(&response);
                    let rejection = read_error_response(response).await;
                    let (is_unknown, is_retryable) =
                        (rejection.is_outcome_unknown(), should_retry(&rejection));
                    let is_members_own = rejection.is_members_own();
                    if request.key.is_some() && rejection.is_from_proxy() {
                        let why = format!("a proxy responded with HTTP {}", rejection.status);
                        unknown_outcome = Some(Error::OutcomeUnknown { why });
                    }
                    leaderless = Some(rejection.clone()).filter(ErrorResponse::is_leaderless);
                    let error = Error::Refused(rejection);
                    if !is_retryable {
                        // "No leader" does not tell us whether an earlier attempt took effect.
                        let earlier = unknown_outcome.filter(|_| is_members_own);
                        return Err(earlier.unwrap_or(error));
                    }
                    if is_unknown {
                        unknown_outcome = Some(error.clone());
                    }
                    (error, retry_delay, sent_at.elapsed())
                }
                // Nothing was sent.
                Err(error) if error.is_builder() => {
                    let what = "the token and the idempotency key must be printable ASCII, and the reason a single line";
                    return Err(Error::Setting { what: what.into() });
                }
                Err(error) => {
                    has_connected |= !error.is_connect();
                    // A write that failed after connecting may have been applied.
                    if request.key.is_some() && !error.is_connect() {
                        unknown_outcome = Some(Error::OutcomeUnknown { why: why(&error) });
                    }
                    let error = self.unreachable_error(member, &error);
                    (error, RETRY_DELAY, Duration::ZERO)
                }
            };
            // Choose the member for the next attempt.
            match &error {
                // The member is still downloading the release. Restart the timeout and stay with
                // it, because another member would start over.
                Error::Refused(rejection) if rejection.is_being_fetched() => {
                    deadline = self.deadline();
                }
                _ => self.next_member(),
            }
            let is_unreachable =
                !has_connected && untried_members == 0 && started.elapsed() >= UNREACHABLE_TIMEOUT;
            // Stop if there is no time to wait for another response. A timed-out attempt would
            // replace the server's definite error with an unknown outcome.
            if is_unreachable || Instant::now() + retry_delay + response_time >= deadline {
                let error = leaderless.map_or(error, Error::Refused);
                return Err(unknown_outcome.unwrap_or(error));
            }
            sleep(retry_delay).await;
        }
    }

    /// Builds one attempt of `request`, including its idempotency key and body.
    fn build_attempt(&self, member: &Member, request: &Request<'_>) -> reqwest::RequestBuilder {
        let mut attempt = self.request(member, request.method.clone(), request.path);
        if let Some(key) = &request.key {
            attempt = attempt.header("idempotency-key", key);
        }
        if let Some(body) = &request.body {
            let content_type = "application/json";
            attempt = attempt
                .header("content-type", content_type)
                .body(body.clone());
        }
        attempt
    }

    /// Builds a request with the URL, the token and the reason header.
    fn request(&self, member: &Member, method: Method, path: &str) -> reqwest::RequestBuilder {
        let url = format!("{}{PREFIX}{path}", member.base_url);
        let mut request = member.http.request(method, url);
        if let Some(token) = &self.settings.token {
            request = request.bearer_auth(token);
        }
        if let Some(reason) = &self.settings.reason {
            request = request.header("x-reason", reason.as_bytes());
        }
        request
    }

    fn member(&self) -> Option<&Member> {
        let count = self.members.len().max(1);
        self.members
            .get(self.current.load(Ordering::Relaxed) % count)
    }

    /// Returns the idempotency key for a new write.
    fn new_idempotency_key(&self) -> String {
        let random = random::hexadecimal::<16>;
        self.settings.request_key.clone().unwrap_or_else(random)
    }

    /// Returns how long to wait for a member's response, so that every member is tried within `total`.
    fn time_per_member(&self, total: Duration) -> Duration {
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        total / members.max(1)
    }

    fn timeout_error(&self, why: String) -> Error {
        Error::Unreachable {
            tried: self.members.iter().map(|it| it.name.clone()).collect(),
            cause: UnreachableCause::Other,
            why,
        }
    }

    fn unreachable_error(&self, last: &Member, error: &reqwest::Error) -> Error {
        let tried = self.members.iter().map(|member| member.name.clone());
        Error::Unreachable {
            tried: tried.collect(),
            cause: UnreachableCause::classify(error, last.is_control_socket),
            why: why(error),
        }
    }
}

impl Error {
    /// Returns whether another member may accept an upload, or open a stream.
    fn allows_failover(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Refused(it) => it.is_members_own() || it.is_retryable() && it.status != 429,
            _ => false,
        }
    }

    /// Chooses among the members' errors. A member's own response explains more than a failed connection.
    fn most_specific(errors: Vec<Self>) -> Self {
        let error = errors.into_iter().max_by_key(|error| match error {
            Self::Refused(it) if !it.is_from_proxy() => 2,
            Self::Unreachable { cause, .. } if *cause != UnreachableCause::Other => 1,
            _ => 0,
        });
        error.unwrap_or_else(no_endpoint_error)
    }
}

fn no_endpoint_error() -> Error {
    Error::Unreachable {
        tried: Vec::new(),
        cause: UnreachableCause::Other,
        why: "no endpoint is configured".to_owned(),
    }
}

/// Fails if a token would reach `endpoint` unencrypted over the network.
fn require_private(endpoint: &Endpoint) -> Result<(), Error> {
    match endpoint {
        Endpoint::Url(url) if is_unencrypted_remote(url) => Err(Error::Setting {
            what: format!(
                "refused to send the token unencrypted to {}. Add `[tls]` to that daemon's configuration \
                 and use https://, or forward a local port to it with SSH and use http://127.0.0.1:PORT",
                redact_url(url)
            ),
        }),
        _ => Ok(()),
    }
}

/// Builds the HTTP client for one endpoint. `idle_timeout` limits each pause in a response.
fn member(
    endpoint: &Endpoint,
    authority: Option<&[u8]>,
    idle_timeout: Option<Duration>,
) -> Result<Member, Error> {
    let config_error = |what: String| Error::Setting { what };
    let (name, base, mut builder) = match endpoint {
        Endpoint::ControlSocket(path) => (
            path.display().to_string(),
            "http://localhost".to_owned(),
            http_client::builder(TlsTrust::NoCertificates).unix_socket(path.as_path()),
        ),
        Endpoint::Url(url) => {
            let url = url.trim_end_matches('/').to_owned();
            let trust = match authority {
                Some(pem) => TrustedCertificates::from_pem(pem, None)
                    .map(TlsTrust::Custom)
                    .map_err(|why| config_error(format!("invalid CA certificate: {why}")))?,
                None if url.starts_with("https:") => TlsTrust::System,
                None => TlsTrust::NoCertificates,
            };
            (url.clone(), url, http_client::builder(trust))
        }
    };
    if let Some(idle_timeout) = idle_timeout {
        builder = builder.read_timeout(idle_timeout);
    }
    let http = builder.connect_timeout(CONNECT_TIMEOUT).build();
    let http = http.map_err(|error| {
        config_error(format!(
            "failed to create a client for {name}: {}",
            error_chain(&error)
        ))
    })?;
    Ok(Member {
        endpoint: endpoint.clone(),
        name,
        base_url: base,
        is_control_socket: matches!(endpoint, Endpoint::ControlSocket(_)),
        http,
    })
}

/// Returns the delay from the `Retry-After` header, or the default, capped at `RETRY_DELAY_MAX`.
fn retry_after(response: &Response) -> Duration {
    let header = response.headers().get("retry-after");
    let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
    seconds
        .map_or(RETRY_DELAY, Duration::from_secs)
        .min(RETRY_DELAY_MAX)
}
