//! Sends a request to an Aegis server: adds the session's token if it is the local one, and waits
//! while the server limits the rate.

use std::time::Duration;

use aegis_updates_model::access::secret::Secret;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use tokio::time::sleep;

use super::Aegis;
use super::shield::is_ban;
use crate::adapter::Error;
use crate::adapter::request::{self, BufferedResponse};

/// By default, Aegis admits another request every 0.6 s, although its response advises a minute.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(300);
/// Enough for the lowest limit, which is one request a minute.
const LOCAL_PAUSES_MAX: u32 = 210;
/// Requests to peers are best effort, and must not hold up a drain.
const PEER_PAUSES_MAX: u32 = 10;

/// One server, and how this host reaches it now.
#[derive(Clone)]
pub struct Endpoint {
    client: Client,
    origin: String,
    /// Requests to another node's server are anonymous.
    pub is_peer: bool,
    /// How often a request is repeated after a 429.
    pub pauses_max: u32,
}

impl Endpoint {
    pub fn url(&self, path: &str) -> String {
        format!("{}{path}", self.origin)
    }

    /// Sends a request without logging in. Aegis responds with 429 before it acts on a request, so
    /// any request may be repeated then. A ban is an error, so that no caller blames the login or the route.
    pub async fn send(
        &self,
        method: &Method,
        path: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, Error> {
        let (url, mut pauses) = (self.url(path), 0);
        loop {
            let sent = customize(self.client.request(method.clone(), &url)).send();
            let response = sent.await.map_err(request::no_response(&url))?;
            if response.status() == StatusCode::FORBIDDEN {
                return require_no_ban(request::read(response, &url).await?);
            }
            if response.status() != StatusCode::TOO_MANY_REQUESTS || pauses == self.pauses_max {
                return Ok(response);
            }
            drop(response);
            sleep(RATE_LIMIT_PAUSE).await;
            pauses += 1;
        }
    }
}

fn require_no_ban(refusal: BufferedResponse) -> Result<Response, Error> {
    if is_ban(&refusal.body) {
        return Err(Error::Banned { url: refusal.url });
    }
    let mut response = http::Response::new(refusal.body);
    *response.status_mut() = refusal.status;
    Ok(response.into())
}

impl Aegis {
    pub(super) fn endpoint(&self, address: &str) -> Endpoint {
        let is_peer = address != self.settings.address;
        Endpoint {
            client: self.client_for(address).clone(),
            origin: self.url(address, ""),
            is_peer,
            pauses_max: if is_peer {
                PEER_PAUSES_MAX
            } else {
                LOCAL_PAUSES_MAX
            },
        }
    }

    /// Returns the local server's endpoint for a batch of requests, which then share their connections.
    /// Drop it afterwards, because an idle connection counts as a client.
    pub fn batch_endpoint(&self) -> Endpoint {
        let endpoint = self.endpoint(&self.settings.address);
        match self.pooling_client() {
            Ok(client) => Endpoint { client, ..endpoint },
            Err(_) => endpoint,
        }
    }

    /// Sends a request without a token, and reads the whole response. A server with users responds
    /// with 401. Its shield does not count that as a failed login, so the request may be repeated.
    pub(super) async fn send_anonymous(
        &self,
        method: Method,
        address: &str,
        path: &str,
    ) -> Result<BufferedResponse, Error> {
        let endpoint = self.endpoint(address);
        let response = endpoint.send(&method, path, |it| it).await?;
        request::read(response, &endpoint.url(path)).await
    }

    /// Sends a request, after letting the closure customize it, and reads the whole response.
    pub(super) async fn send_with(
        &self,
        method: Method,
        address: &str,
        path: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<BufferedResponse, Error> {
        let endpoint = self.endpoint(address);
        let response = self.send_logged_in(&endpoint, method, path, customize);
        request::read(response.await?, &endpoint.url(path)).await
    }

    /// Logs in first if credentials are configured, and once more if the token is rejected. A
    /// request to a peer stays anonymous.
    pub(super) async fn send_logged_in(
        &self,
        endpoint: &Endpoint,
        method: Method,
        path: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, Error> {
        let mut rejected: Option<Secret> = None;
        loop {
            let token = match self.login.token(endpoint, rejected.as_ref()).await {
                // A server without users refuses every login, and needs none.
                Err(refusal @ Error::LoginRefused { status: 401, .. }) => {
                    let response = endpoint.send(&method, path, &customize).await?;
                    let status = response.status();
                    let is_denied =
                        matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
                    // A missing route needs no login on any server.
                    if status != StatusCode::NOT_FOUND
                        && self.login.note_anonymous_access(!is_denied)
                    {
                        continue;
                    }
                    return if is_denied {
                        Err(refusal)
                    } else {
                        Ok(response)
                    };
                }
                token => token?,
            };
            let authorize = |request| match &token {
                Some(token) => customize(request).bearer_auth(token.reveal()),
                None => customize(request),
            };
            let response = endpoint.send(&method, path, authorize).await?;
            let is_rejected = response.status() == StatusCode::UNAUTHORIZED;
            if !is_rejected || token.is_none() || rejected.is_some() {
                return Ok(response);
            }
            rejected = token;
        }
    }
}
