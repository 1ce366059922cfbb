//! Logs in to the local server, and keeps its session.
//!
//! A peer never gets a login or a token. Without TLS, either would cross the network in plain text,
//! and with TLS, the peer's host would still learn this host's password.
//!
//! The login follows its file (R14). `refusals` limits the failed attempts, and `trial` chooses the
//! login for a server on a scratch copy.

pub(super) mod refusals;
mod trial;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use aegis_updates_host_os::{MutexExt as _, files, run_blocking};
use aegis_updates_model::access::secret::Secret;
use reqwest::Method;
use serde_json::json;

use self::refusals::{Refusals, Retry};
use super::Credentials;
use super::count::with_count_options;
use super::transport::Endpoint;
use crate::adapter::reloaded::Reloaded;
use crate::adapter::{Error, request};

const LOGIN_PATH: &str = "/api/v1/auth/login";

/// The credentials and the session of one client. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Login(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    configured: Option<Reloaded<Credentials>>,
    /// The file with the login of an administrator that a plan has added. It is tried last.
    first_administrator: Option<PathBuf>,
    /// The logins of a trial, which replace the configured one.
    trial: Option<Vec<Credentials>>,
    local: Arc<Session>,
}

#[derive(Debug, Default)]
struct Session {
    token: Mutex<Option<Secret>>,
    refusals: Refusals,
    /// The server has refused the login, but has served a request without one.
    has_no_users: AtomicBool,
    /// Held during a login, so that concurrent requests cause only one.
    attempt: Arc<tokio::sync::Mutex<()>>,
}

impl Login {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        Self(Arc::new(Mutex::new(State {
            configured: credentials.map(Reloaded::new),
            ..State::default()
        })))
    }

    pub(crate) fn follow(&self, file: PathBuf) {
        if let Some(configured) = &mut self.0.locked().configured {
            configured.follow(file, Credentials::from_file);
        }
    }

    pub(crate) fn follow_first_administrator(&self, file: PathBuf) {
        self.0.locked().first_administrator = Some(file);
    }

    pub(crate) async fn keep_first_administrator(
        &self,
        login: Credentials,
    ) -> Result<(), files::Error> {
        let file = self.0.locked().first_administrator.clone();
        let Some(file) = file.filter(|_| !self.0.locked().candidates().contains(&login)) else {
            return Ok(());
        };
        run_blocking(move || files::write_durably(&file, login.to_text().as_bytes(), 0o600)).await
    }

    /// Records whether a server that has refused the login needs none. Returns true, and allows the
    /// login again, if the server has gained its first user since.
    pub(crate) fn note_anonymous_access(&self, is_served: bool) -> bool {
        let mut state = self.0.locked();
        let session = state.local.clone();
        let has_gained_users =
            session.has_no_users.swap(is_served, Ordering::Relaxed) && !is_served;
        for login in state.candidates().iter().filter(|_| has_gained_users) {
            session.refusals.retry(login, Retry::Change);
        }
        has_gained_users
    }

    /// Returns the administrator that the previous step of a trial has created.
    pub(crate) fn trial_administrator(&self) -> Option<Credentials> {
        self.0.locked().trial.as_ref()?.last().cloned()
    }

    /// Whether a trial's server has refused every login that the live one would be sent.
    pub(crate) fn needs_trial_administrator(&self) -> bool {
        let state = self.0.locked();
        let live = state.trial.as_ref().and_then(|it| it.split_last());
        live.is_some_and(|(_, live)| {
            !live.is_empty() && !live.iter().any(|it| state.local.refusals.allows(it))
        })
    }

    pub(crate) fn set_refusals(&self, refusals: Refusals) {
        self.0.locked().local = Arc::new(Session {
            refusals,
            ..Session::default()
        });
    }

    /// Switches to a new server in a sandbox, whose refusals do not count against the live one.
    /// Without an `administrator`, requests are anonymous.
    pub(crate) fn begin_trial(&self, administrator: Option<Credentials>) {
        let mut state = self.0.locked();
        let configured = state.configured.as_ref().map(|it| it.working().clone());
        let live = configured.into_iter().chain(state.first_administrator());
        let logins = administrator.map(|it| live.chain([it]).collect());
        (state.trial, state.local) = (Some(logins.unwrap_or_default()), Arc::default());
    }

    pub(crate) fn has_credentials(&self) -> bool {
        !self.0.locked().candidates().is_empty()
    }

    pub(crate) fn has_session(&self) -> bool {
        let session = self.0.locked().local.clone();
        session.token.locked().is_some()
    }

    /// Whether the session is from the file's earlier content, which no other process knows.
    pub(crate) fn relies_on_previous_login(&self) -> bool {
        let state = self.0.locked();
        let Some(configured) = &state.configured else {
            return false;
        };
        let working = configured.working();
        let has_session = state.local.token.locked().is_some();
        has_session
            && working != configured.latest()
            && state.first_administrator().as_ref() != Some(working)
    }

    pub(crate) fn forget_session(&self) {
        *self.0.locked().local.token.locked() = None;
    }

    /// Allows the file's login again, if the local server has refused it.
    pub(crate) fn retry(&self, reason: Retry) {
        let mut state = self.0.locked();
        if let Some(latest) = state.candidates().first() {
            state.local.refusals.retry(latest, reason);
        }
    }

    /// Returns the token for a request, or `None` for a peer or without credentials. Logs in if there
    /// is no session, or if the server has `rejected` its token.
    pub(crate) async fn token(
        &self,
        endpoint: &Endpoint,
        rejected: Option<&Secret>,
    ) -> Result<Option<Secret>, Error> {
        if endpoint.is_peer || !self.has_credentials() {
            return Ok(None);
        }
        let session = self.0.locked().local.clone();
        let attempt = session.attempt.clone().lock_owned().await;
        session
            .token
            .locked()
            .take_if(|it| Some(it.reveal()) == rejected.map(Secret::reveal));
        if let Some(token) = session.token.locked().clone() {
            return Ok(Some(token));
        }
        // The server counts a failure even if the caller stops waiting, so the login runs to its end.
        let (login, target) = (self.clone(), endpoint.clone());
        let task = tokio::spawn(async move {
            let _attempt = attempt;
            let token = login.log_in(&target, &session.refusals).await?;
            *session.token.locked() = Some(token.clone());
            Ok(Some(token))
        });
        task.await.map_err(|error| Error::InvalidResponse {
            url: endpoint.url(LOGIN_PATH),
            why: error.to_string(),
        })?
    }

    /// Logs in with the file's credentials or, if they are refused, with those that last worked.
    async fn log_in(&self, endpoint: &Endpoint, refusals: &Refusals) -> Result<Secret, Error> {
        let mut candidates = self.0.locked().candidates();
        let mut status = 401;
        while let Some(index) = candidates.iter().position(|it| refusals.allows(it)) {
            let credentials = candidates.remove(index);
            match request_token(endpoint, &credentials).await {
                Ok(token) => {
                    self.0.locked().confirm(credentials);
                    return Ok(token);
                }
                Err(Error::LoginRefused {
                    status: refusal @ (200 | 401),
                    ..
                }) => status = refusal,
                Err(error) => return Err(error),
            }
            refusals.add(&credentials);
            // The previous password has stopped working, so the server may now have the file's.
            if index > 0 {
                refusals.retry(&candidates[0], Retry::Change);
            }
        }
        let url = endpoint.url(LOGIN_PATH);
        Err(Error::LoginRefused { url, status })
    }
}

impl State {
    /// Returns the logins to try, in order.
    fn candidates(&mut self) -> Vec<Credentials> {
        if let Some(trial) = &self.trial {
            return trial.clone();
        }
        let mut candidates = self.configured_candidates();
        candidates.extend(
            self.first_administrator()
                .filter(|it| !candidates.contains(it)),
        );
        candidates
    }

    fn first_administrator(&self) -> Option<Credentials> {
        Credentials::from_file(self.first_administrator.as_ref()?).ok()
    }

    /// A change of the file ends the local session.
    fn configured_candidates(&mut self) -> Vec<Credentials> {
        let Some(configured) = &mut self.configured else {
            return Vec::new();
        };
        let earlier = configured.latest().clone();
        let candidates = configured.candidates();
        if candidates[0] != earlier {
            *self.local.token.locked() = None;
            self.local.refusals.retry(&candidates[0], Retry::Change);
        }
        candidates
    }

    fn confirm(&mut self, credentials: Credentials) {
        if let (None, Some(configured)) = (&self.trial, &mut self.configured) {
            configured.confirm(credentials);
        }
    }
}

async fn request_token(endpoint: &Endpoint, credentials: &Credentials) -> Result<Secret, Error> {
    let url = endpoint.url(LOGIN_PATH);
    let body = json!({ "username": credentials.username, "password": credentials.password });
    let customize = |request| with_count_options(request).json(&body);
    let response = endpoint.send(&Method::POST, LOGIN_PATH, customize).await?;
    let response = request::read(response, &url).await?;
    // The token of a user with a second factor opens no route.
    if !response.status.is_success() || response.json()?["requires_mfa"] == true {
        let status = response.status.as_u16();
        return Err(Error::LoginRefused { url, status });
    }
    let token = response.json()?["token"].as_str().map(Secret::from);
    token.ok_or_else(|| Error::InvalidResponse {
        url,
        why: "the token is missing".to_owned(),
    })
}
