//! A client of the API, over the network or a control socket. It knows several members and goes on at
//! the next when one is lost; a write carries a key, so that trying again is safe. Prints nothing.

mod refused;
mod request;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_http_client as outgoing;
use aegis_updates_http_client::{Named, Trust};
use clap::ValueEnum as _;
use reqwest::{Method, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tokio_util::io::ReaderStream;

pub use self::refused::Refused;
use self::refused::refused;
use self::request::Request;
use crate::journal::Place;
use crate::member::Consistency;
use crate::{PREFIX, random};

/// A member that does not even take the connection within this is as good as gone.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// A cluster in which for so long no member takes a connection is down, or somewhere else; no write was
/// sent, so that saying so soon costs nothing.
const UNREACHED_MAX: Duration = Duration::from_secs(3);
/// An election may have ended after this.
const LEADERLESS_FOR: Duration = Duration::from_secs(5);
/// Of a file that is sent.
const CHUNK: usize = 256 << 10;
/// Between tries, where the answer names no other time.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    ControlSocket(PathBuf),
    /// `http://host:port` or `https://host:port`.
    Url(String),
}

#[derive(Clone, Default)]
pub struct Settings {
    pub endpoints: Vec<Endpoint>,
    pub token: Option<String>,
    /// PEM of the authority to trust for https; absent: the system's.
    pub authority: Option<Vec<u8>>,
    /// For one call with all its tries.
    pub timeout: Duration,
    /// Absent: linearizable, and local where there is no leader.
    pub consistency: Option<Consistency>,
    pub reason: Option<String>,
    /// Absent: a random one for each write.
    pub request_key: Option<String>,
}

pub struct Client {
    settings: Settings,
    members: Vec<Member>,
    /// Where the last call was answered.
    at: AtomicUsize,
    /// When a read found no leader anywhere: those soon after it do not wait for one again.
    leaderless: Mutex<Option<Instant>>,
}

struct Member {
    name: String,
    base: String,
    http: reqwest::Client,
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Error {
    /// No member took the request; nothing was done.
    #[error("failed to reach any member (tried {}): {why}", tried.join(", "))]
    Unreachable { tried: Vec<String>, why: String },
    /// A write was sent and its answer did not come.
    #[error("the request was sent, but no response was received: {why}")]
    OutcomeUnknown { why: String },
    #[error("{}", .0.body)]
    Refused(Refused),
    /// An endpoint or certificate that cannot be used.
    #[error("{what}")]
    Setting { what: String },
    #[error("failed to read the response from {member}: {why}")]
    NotUnderstood { member: String, why: String },
}

impl Client {
    pub fn new(settings: Settings) -> Result<Self, Error> {
        let members: Result<Vec<_>, _> = settings
            .endpoints
            .iter()
            .map(|endpoint| member(endpoint, settings.authority.as_deref()))
            .collect();
        Ok(Self {
            members: members?,
            settings,
            at: AtomicUsize::new(0),
            leaderless: Mutex::new(None),
        })
    }

    /// What it writes from now on has this reason.
    pub fn because(mut self, reason: String) -> Self {
        self.settings.reason = Some(reason);
        self
    }

    /// Reads; without a leader, unless the caller chose, the member's own state with its age.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let joint = if path.contains('?') { '&' } else { '?' };
        let with = |consistency: Consistency| {
            let word = consistency.to_possible_value();
            let word = word.as_ref().map_or("", |word| word.get_name());
            format!("{path}{joint}consistency={word}")
        };
        if let Some(consistency) = self.settings.consistency {
            return self.ask(&with(consistency)).await;
        }
        let local = with(Consistency::Local);
        // Each member that asks for a leader in vain takes its read timeout; it is waited for once.
        if self.was_leaderless() {
            return self.ask(&local).await;
        }
        match self.get_confirmed(path).await {
            Err(Error::Refused(refused)) if refused.is_leaderless() => {
                self.note_leaderless();
                self.ask(&local).await
            }
            outcome => outcome,
        }
    }

    fn note_leaderless(&self) {
        let mut leaderless = self
            .leaderless
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *leaderless = Some(Instant::now());
    }

    fn was_leaderless(&self) -> bool {
        let leaderless = self
            .leaderless
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        leaderless.is_some_and(|at| at.elapsed() < LEADERLESS_FOR)
    }

    /// Reads what a quorum confirms, or fails: one member without a leader may be cut off alone, all of them are not.
    pub async fn get_confirmed<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        // That there is no leader is an answer here.
        let again = |refused: &Refused| refused.is_worth_retrying() && !refused.is_leaderless();
        let mut outcome = self.call_while(Request::get(path), again).await;
        for _ in 1..self.members.len() {
            match &outcome {
                Err(Error::Refused(refused)) if refused.is_leaderless() => self.turn(),
                _ => break,
            }
            outcome = self.call_while(Request::get(path), again).await;
        }
        outcome
    }

    /// Reads what knows no consistency: the journal, who one is.
    pub async fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call(Request::get(path)).await
    }

    /// Asks what a write would meet; nothing is changed, so it needs no key.
    pub async fn preview<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.call(Request::post(path, body, None)).await
    }

    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.post_keyed(path, body, None).await
    }

    /// Under this request key instead of the settings' own.
    pub async fn post_keyed<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        key: Option<String>,
    ) -> Result<T, Error> {
        let key = key.unwrap_or_else(|| self.key());
        self.call(Request::post(path, body, Some(key))).await
    }

    pub async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.write(Method::PUT, path, body).await
    }

    pub async fn patch<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        self.write(Method::PATCH, path, body).await
    }

    async fn write<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let request = Request {
            method,
            ..Request::post(path, body, Some(self.key()))
        };
        self.call(request).await
    }

    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = Request {
            method: Method::DELETE,
            key: Some(self.key()),
            ..Request::get(path)
        };
        self.call(request).await
    }

    /// Sends a file to the first member that takes the connection; how long that lasts is up to the line.
    pub async fn send_file<T: DeserializeOwned>(&self, to: &str, file: &Path) -> Result<T, Error> {
        let unread = |error: std::io::Error| Error::Setting {
            what: format!("failed to read {}: {error}", file.display()),
        };
        let mut lost = "no endpoint is configured".to_owned();
        for _ in &self.members {
            let Some(member) = self.member() else { break };
            let opened = tokio::fs::File::open(file).await.map_err(unread)?;
            let size = opened.metadata().await.map_err(unread)?.len();
            let body = reqwest::Body::wrap_stream(ReaderStream::with_capacity(opened, CHUNK));
            let request = self.request(member, Method::PUT, to);
            let sent = request.header("content-length", size).body(body).send();
            match sent.await {
                Ok(response) if response.status().is_success() => {
                    return response.json().await.map_err(|error| Error::NotUnderstood {
                        member: member.name.clone(),
                        why: chain(&error),
                    });
                }
                Ok(response) => return Err(Error::Refused(refused(response).await)),
                Err(error) => lost = why(&error),
            }
            // Whoever may not send anything is told at once, and does not hear it in the middle of a file.
            if let Ok(answer) = self.request(member, Method::PUT, to).send().await
                && matches!(answer.status().as_u16(), 401 | 403 | 429)
            {
                return Err(Error::Refused(refused(answer).await));
            }
            self.turn();
        }
        Err(self.unreachable(lost))
    }

    /// A plan's events after the one given, from any member that answers.
    pub async fn events(&self, plan: &str, after: Option<Place>) -> Result<Response, Error> {
        let path = format!("/plans/{plan}/events");
        let mut lost = String::new();
        for _ in &self.members {
            let Some(member) = self.member() else { break };
            let mut request = self.request(member, Method::GET, &path);
            if let Some(after) = after {
                request = request.header("last-event-id", after.to_string());
            }
            match request.send().await {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => return Err(Error::Refused(refused(response).await)),
                Err(error) => lost = why(&error),
            }
            self.turn();
        }
        Err(self.unreachable(lost))
    }

    /// The next call begins at another member.
    pub fn turn(&self) {
        self.at.fetch_add(1, Ordering::Relaxed);
    }

    async fn call<T: DeserializeOwned>(&self, request: Request<'_>) -> Result<T, Error> {
        self.call_while(request, Refused::is_worth_retrying).await
    }

    /// Tries until the timeout, while what is refused may go better at another member or later.
    async fn call_while<T: DeserializeOwned>(
        &self,
        request: Request<'_>,
        again: impl Fn(&Refused) -> bool,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let mut end = began + self.settings.timeout;
        let mut untried = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let mut reached = false;
        // A try of which nobody could say what came of it. What a later one is refused says nothing of it.
        let mut unsettled = None;
        loop {
            let Some(member) = self.member() else {
                return Err(self.unreachable("no endpoint is configured".to_owned()));
            };
            let asked = Instant::now();
            // One that is frozen takes connections and is silent: each of the others gets its share of the time.
            let left = end.saturating_duration_since(asked) / untried.max(1);
            untried = untried.saturating_sub(1);
            let sent = self.filled(member, &request).timeout(left).send().await;
            let (error, pause, took) = match sent {
                Ok(response) if response.status().is_success() => {
                    let why = |error: reqwest::Error| Error::NotUnderstood {
                        member: member.name.clone(),
                        why: chain(&error),
                    };
                    return response.json().await.map_err(why);
                }
                Ok(response) => {
                    reached = true;
                    let pause = retry_after(&response);
                    let refused = refused(response).await;
                    let (is_unknown, goes_on) = (refused.is_unknown(), again(&refused));
                    let is_leaderless = refused.is_leaderless();
                    let error = Error::Refused(refused);
                    if !goes_on {
                        // That nobody can decide anything now says nothing of an earlier try.
                        let doubt = unsettled.filter(|_| is_leaderless);
                        return Err(doubt.unwrap_or(error));
                    }
                    if is_unknown {
                        unsettled = Some(error.clone());
                    }
                    (error, pause, asked.elapsed())
                }
                Err(error) => {
                    let why = why(&error);
                    reached |= !error.is_connect();
                    if request.key.is_some() && !error.is_connect() {
                        unsettled = Some(Error::OutcomeUnknown { why: why.clone() });
                    }
                    (self.unreachable(why), PAUSE, Duration::ZERO)
                }
            };
            match &error {
                // It works on it: another one would begin anew.
                Error::Refused(refused) if refused.is_under_way() => {
                    end = Instant::now() + self.settings.timeout;
                }
                _ => self.turn(),
            }
            let given_up = !reached && began.elapsed() >= UNREACHED_MAX;
            // A further try whose answer cannot be awaited would replace the server's word by a doubt.
            if given_up || Instant::now() + pause + took >= end {
                return Err(unsettled.unwrap_or(error));
            }
            sleep(pause).await;
        }
    }

    fn filled(&self, member: &Member, request: &Request<'_>) -> reqwest::RequestBuilder {
        let mut filled = self.request(member, request.method.clone(), request.path);
        if let Some(key) = &request.key {
            filled = filled.header("idempotency-key", key);
        }
        if let Some(body) = &request.body {
            let kind = "application/json";
            filled = filled.header("content-type", kind).body(body.clone());
        }
        filled
    }

    fn request(&self, member: &Member, method: Method, path: &str) -> reqwest::RequestBuilder {
        let url = format!("{}{PREFIX}{path}", member.base);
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
        self.members.get(self.at.load(Ordering::Relaxed) % count)
    }

    fn key(&self) -> String {
        let random = random::hexadecimal::<16>;
        self.settings.request_key.clone().unwrap_or_else(random)
    }

    fn unreachable(&self, why: String) -> Error {
        let tried = self.members.iter().map(|member| member.name.clone());
        Error::Unreachable {
            tried: tried.collect(),
            why,
        }
    }
}

fn member(endpoint: &Endpoint, authority: Option<&[u8]>) -> Result<Member, Error> {
    let unusable = |what: String| Error::Setting { what };
    let (name, base, builder) = match endpoint {
        Endpoint::ControlSocket(path) => (
            path.display().to_string(),
            "http://localhost".to_owned(),
            outgoing::builder(Trust::Nobody).unix_socket(path.as_path()),
        ),
        Endpoint::Url(url) => {
            let url = url.trim_end_matches('/').to_owned();
            let trust = match authority {
                Some(pem) => Named::read(pem, None)
                    .map(Trust::Named)
                    .map_err(|why| unusable(format!("invalid CA certificate: {why}")))?,
                None if url.starts_with("https:") => Trust::System,
                None => Trust::Nobody,
            };
            (url.clone(), url, outgoing::builder(trust))
        }
    };
    let http = builder.connect_timeout(CONNECT_TIME_MAX).build();
    let http = http.map_err(|error| {
        unusable(format!(
            "failed to create a client for {name}: {}",
            chain(&error)
        ))
    })?;
    Ok(Member { name, base, http })
}

fn retry_after(response: &Response) -> Duration {
    let given = response.headers().get("retry-after");
    let seconds = given.and_then(|value| value.to_str().ok()?.parse().ok());
    seconds.map_or(PAUSE, Duration::from_secs).min(PAUSE_MAX)
}

/// Why the request did not come through. What kept a connection from being made is said alone: whose
/// address it was, the caller says.
fn why(error: &reqwest::Error) -> String {
    let mut at: &dyn std::error::Error = error;
    while let Some(cause) = at.source().filter(|_| error.is_connect()) {
        at = cause;
    }
    chain(at)
}

/// An error with what caused it: reqwest's own text stops at "error sending request".
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut at = error.source();
    while let Some(cause) = at {
        text = format!("{text}: {cause}");
        at = cause.source();
    }
    text
}
