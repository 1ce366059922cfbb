//! Keeps the database's login out of plain HTTP requests to other hosts.

use aegis_updates_model::base::address::is_unencrypted_remote;
use tokio::time::Instant;
use url::Url;

use super::access::Call;
use super::output::Output;
use super::transport::time_until;
use super::{Endpoint, Http};
use crate::adapter::Error;
use crate::adapter::ca_file::Server;

/// Whether a login would cross the network unencrypted. This host's database may have any address.
pub(super) fn would_expose_login(call: Call<'_>) -> bool {
    call.server == Server::Peer && is_unencrypted_remote(&call.endpoint.url)
}

impl Http {
    /// Sends a request to a peer with neither the configured login nor one in the URL.
    pub(super) async fn request_anonymously(
        &self,
        endpoint: &Endpoint,
        deadline: Instant,
    ) -> Result<Output, Error> {
        let mut endpoint = endpoint.clone();
        if let Ok(mut url) = Url::parse(&endpoint.url) {
            // These fail only for URLs that cannot contain a login.
            let _ = (url.set_username(""), url.set_password(None));
            endpoint.url = url.into();
        }
        let client = self.access.client(Server::Peer, None, None)?;
        let output = Self::send(&client, &endpoint, None, time_until(deadline)).await?;
        match output.status {
            Some(status @ (401 | 403)) if !endpoint.statuses.contains(&status) => {
                Err(Error::LoginWithheld { url: output.origin })
            }
            _ => Ok(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::Router;
    use axum::http::{HeaderMap, StatusCode, Uri};
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::adapter::aegis::Credentials;
    use crate::adapter::http::Connection;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn only_plain_http_to_another_host_exposes_the_login() {
        for (server, url, is_exposed) in [
            (Server::Peer, "http://192.0.2.2:1/role", true),
            (Server::Peer, "https://192.0.2.2:1/role", false),
            (Server::Peer, "http://127.0.0.2:1/role", false),
            (Server::Local, "http://192.0.2.1:1/role", false),
        ] {
            let call = Call {
                endpoint: &Endpoint::get(url.to_owned()),
                server,
                is_health: false,
            };
            assert_eq!(would_expose_login(call), is_exposed, "{url}");
        }
    }

    #[tokio::test]
    async fn anonymous_request_has_no_login_and_explains_a_refusal() {
        let routes = Router::new().fallback(|uri: Uri, headers: HeaderMap| {
            std::future::ready(match uri.path() {
                _ if headers.contains_key("authorization") => StatusCode::IM_A_TEAPOT,
                "/open" => StatusCode::OK,
                _ => StatusCode::UNAUTHORIZED,
            })
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(axum::serve(listener, routes).into_future());
        let _server = AbortOnDropHandle::new(server);
        let url = |path: &str| format!("http://user:horse@{address}/{path}");
        let connection = Connection {
            timeout: TIMEOUT,
            credentials: Some(Credentials {
                username: "user".to_owned(),
                password: "horse".to_owned(),
            }),
            ..Connection::default()
        };
        let settings = json!({ "health": { "url": url("open") } });
        let http = Http::new(serde_json::from_value(settings).unwrap(), connection).unwrap();
        let deadline = Instant::now() + TIMEOUT;

        let open = Endpoint::get(url("open"));
        let response = http.request_anonymously(&open, deadline).await;
        assert_eq!(response.unwrap().status, Some(200));

        let closed = Endpoint::get(url("closed"));
        let error = http.request_anonymously(&closed, deadline).await.err();
        assert!(
            matches!(error, Some(Error::LoginWithheld { .. })),
            "{error:?}"
        );
    }
}
