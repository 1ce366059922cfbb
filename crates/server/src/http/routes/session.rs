//! Browser sessions for the web page.
//!
//! Signing in exchanges a token for a random secret, in a cookie that scripts cannot read and other
//! sites cannot use. The session exists only in this daemon's memory, and is deleted at sign-out.

use std::sync::Mutex;

use aegis_updates_api::{PREFIX, WriteOutcome, random};
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::address::port_of;
use aegis_updates_model::base::digest::Digest;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use tokio::time::Instant;

use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::middleware::auth;
use crate::http::route::{Respond, ResponseSpec, routes};

/// The session lifetime in seconds, enough for a working day. A session also ends when its token
/// does.
const SESSION_TTL_S: u64 = 12 * 3_600;
/// The maximum number of sessions per token, which a whole team may share. Beyond this, the token's
/// oldest session is ended.
const SESSIONS_PER_TOKEN_MAX: usize = 256;
/// The header that the web page sends with writes. Browsers do not let other sites send it without
/// CORS permission.
const CSRF_HEADER: &str = "x-aegis-updates";

routes! {
    POST "/session" Viewer "Exchange the request's token for a browser session cookie" sign_in, query(&[]);
    DELETE "/session" Viewer "End the browser session" sign_out, query(&[]);
}

/// This daemon's open sessions, oldest first.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<OpenSession>>);

/// An open session. Only hashes of the cookie and the token are stored.
struct OpenSession {
    cookie: Digest,
    token: Digest,
    expires_wall_ms: u64,
    /// Limits the session's lifetime even if the host's clock is set back.
    opened_at: Instant,
}

impl OpenSession {
    fn is_valid_at(&self, wall_ms: u64) -> bool {
        wall_ms < self.expires_wall_ms && self.opened_at.elapsed().as_secs() < SESSION_TTL_S
    }
}

/// A response that sets or clears the session cookie.
struct SetCookie {
    cookie: String,
}

impl Sessions {
    /// Returns the hash of the token behind a session cookie, unless the session is unknown or has
    /// expired.
    pub(crate) fn token(&self, cookie: &Digest, wall_ms: u64) -> Option<Digest> {
        let mut sessions = self.0.locked();
        sessions.retain(|session| session.is_valid_at(wall_ms));
        let session = sessions
            .iter()
            .find(|candidate| candidate.cookie == *cookie)?;
        Some(session.token)
    }

    fn open(&self, cookie: Digest, token: Digest, wall_ms: u64) {
        let mut sessions = self.0.locked();
        sessions.retain(|session| session.is_valid_at(wall_ms));
        let has_same_token = |session: &OpenSession| session.token == token;
        if sessions
            .iter()
            .filter(|session| has_same_token(session))
            .count()
            >= SESSIONS_PER_TOKEN_MAX
            && let Some(oldest) = sessions.iter().position(has_same_token)
        {
            sessions.remove(oldest);
        }
        sessions.push(OpenSession {
            cookie,
            token,
            expires_wall_ms: wall_ms.saturating_add(SESSION_TTL_S * 1_000),
            opened_at: Instant::now(),
        });
    }

    fn end(&self, cookie: Option<Digest>) {
        self.0
            .locked()
            .retain(|session| Some(session.cookie) != cookie);
    }
}

async fn sign_in(call: Call) -> Result<SetCookie, Problem> {
    let (api, headers) = (&call.api, &call.headers);
    api.allowed_hosts.check(headers)?;
    let missing = || Kind::Unauthorized.problem("the request has no token");
    let token = auth::bearer(headers)?.ok_or_else(missing)?;
    let secret = random::hexadecimal::<32>();
    // The new cookie replaces the browser's current one, so end that session.
    api.sessions.end(cookie_hash(headers));
    let hash = Digest::of(secret.as_bytes());
    api.sessions.open(hash, token.hash(), api.core.wall_ms());
    let mut cookie = cookie(headers, &secret, SESSION_TTL_S);
    // Cookies are not scoped by scheme. Without `Secure`, the browser would also send this one to
    // any plaintext server on the same host.
    let origin = header_text(headers, header::ORIGIN.as_str());
    if origin.is_some_and(|origin| origin.starts_with("https://")) {
        cookie.push_str("; Secure");
    }
    Ok(SetCookie { cookie })
}

async fn sign_out(call: Call) -> Result<SetCookie, Problem> {
    call.api.sessions.end(cookie_hash(&call.headers));
    // An empty value with a lifetime of zero deletes the cookie.
    let cookie = cookie(&call.headers, "", 0);
    Ok(SetCookie { cookie })
}

fn cookie(headers: &HeaderMap, value: &str, max_age_s: u64) -> String {
    let name = name(headers);
    format!("{name}={value}; Path={PREFIX}; Max-Age={max_age_s}; HttpOnly; SameSite=Strict")
}

/// Returns the cookie's name, which includes the port. Cookies are not scoped by port, so tunnels
/// to two daemons would otherwise overwrite each other's cookie.
fn name(headers: &HeaderMap) -> String {
    let host = header_text(headers, header::HOST.as_str());
    match host.and_then(port_of) {
        Some(port) => format!("aegis-updates-{port}"),
        None => "aegis-updates".to_owned(),
    }
}

/// Returns the hash of the request's session cookie.
fn cookie_hash(headers: &HeaderMap) -> Option<Digest> {
    let cookie_name = name(headers);
    let lines = headers.get_all(header::COOKIE).into_iter();
    let cookies = lines.filter_map(|line| line.to_str().ok());
    let cookies = cookies.flat_map(|line| line.split(';'));
    let mut pairs = cookies.filter_map(|pair| pair.trim().split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == cookie_name)?;
    Some(Digest::of(value.as_bytes()))
}

/// Returns the hash of the session cookie that authenticates a request. The cookie is ignored if
/// the request has an `Authorization` header.
pub(crate) fn authenticating_cookie(headers: &HeaderMap) -> Option<Digest> {
    cookie_hash(headers).filter(|_| !headers.contains_key(header::AUTHORIZATION))
}

/// Protects against cross-site request forgery. A browser attaches the cookie to requests from any
/// page, so a write must have the page's custom header and an `Origin` that matches `Host`.
pub(crate) fn check_same_origin(headers: &HeaderMap) -> Result<(), Problem> {
    let host = header_text(headers, header::HOST.as_str());
    let origin =
        header_text(headers, header::ORIGIN.as_str()).and_then(|origin| origin.split_once("://"));
    let is_same_origin = origin.is_some_and(|(_, origin)| Some(origin) == host);
    if headers.contains_key(CSRF_HEADER) && is_same_origin {
        return Ok(());
    }
    let message = "a write that uses a session cookie must come from this daemon's web page";
    let help = "if you use a proxy, configure it to forward the `Host` header unchanged";
    Err(Kind::Forbidden.problem(message).help(help))
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Respond for SetCookie {
    fn response_spec() -> ResponseSpec {
        WriteOutcome::response_spec()
    }

    fn respond(self) -> Response<Body> {
        let mut response = WriteOutcome { changed: true }.respond();
        if let Ok(cookie) = HeaderValue::from_str(&self.cookie) {
            response.headers_mut().insert(header::SET_COOKIE, cookie);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_expire_and_are_evicted_per_token() {
        let sessions = Sessions::default();
        let (first_token, second_token) = (Digest::of(b"ours"), Digest::of(b"theirs"));
        let cookie = |number: usize| Digest::of(&number.to_be_bytes());
        sessions.open(cookie(0), first_token, 0);
        // Exceed the second token's limit by one. That evicts its oldest session, cookie 1, and no
        // other.
        for number in 1..=SESSIONS_PER_TOKEN_MAX + 1 {
            sessions.open(cookie(number), second_token, 0);
        }
        let tokens = [0, 1, 2].map(|number| sessions.token(&cookie(number), 1));
        assert_eq!(tokens, [Some(first_token), None, Some(second_token)]);
        assert_eq!(sessions.token(&cookie(0), SESSION_TTL_S * 1_000), None);
        // Setting the clock back does not revive the session.
        assert_eq!(sessions.token(&cookie(0), 1), None);
    }
}
