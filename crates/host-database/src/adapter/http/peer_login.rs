//! Keeps the database's login out of unencrypted requests to other hosts.

use std::path::Path;

use aegis_updates_model::base::address::is_unencrypted_remote;
use tokio::time::Instant;
use url::Url;

use super::access::Call;
use super::output::Output;
use super::transport::time_until;
use super::{Endpoint, Environment, Http};
use crate::adapter::Error;
use crate::adapter::ca_file::Server;

/// Whether a login would cross the network unencrypted. This host's database may have any address.
pub(super) fn would_expose_login(call: Call<'_>) -> bool {
    call.server == Server::Peer && is_unencrypted_remote(&call.endpoint.url)
}

/// Whether `etcdctl` would send its password unencrypted to the member at `address`.
///
/// Valkey is exempt. Its replication sends the same password over the same network, and a host that
/// cannot probe its peers keeps a crashed primary down.
pub(super) fn would_expose_password(
    command: &[String],
    environment: &Environment,
    address: &str,
) -> bool {
    let is_etcdctl = command
        .first()
        .is_some_and(|it| Path::new(it).ends_with("etcdctl"));
    let is_password = |name: &str| matches!(name, "ETCDCTL_USER" | "ETCDCTL_PASSWORD");
    let has_password = environment
        .iter()
        .any(|(name, value)| is_password(name) && !value.is_empty());
    let uses_tls = command.iter().any(|word| word.contains("https://"));
    is_etcdctl && has_password && !uses_tls && is_unencrypted_remote(&format!("http://{address}"))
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

    #[test]
    fn only_etcdctl_without_tls_exposes_its_password() {
        let (peer, own) = ("192.0.2.2:1", "127.0.0.2:1");
        for (command, variable, address, is_exposed) in [
            ("etcdctl --endpoints=http://x", "ETCDCTL_USER", peer, true),
            ("etcdctl --endpoints=https://x", "ETCDCTL_USER", peer, false),
            ("etcdctl --endpoints=http://x", "ETCDCTL_USER", own, false),
            ("etcdctl --endpoints=http://x", "ETCDCTL_API", peer, false),
            ("probe.sh", "ETCDCTL_USER", peer, false),
        ] {
            let words = Vec::from_iter(command.split(' ').map(str::to_owned));
            let environment = vec![(variable.to_owned(), "horse".to_owned())];
            let found = would_expose_password(&words, &environment, address);
            assert_eq!(found, is_exposed, "{command} {variable} {address}");
        }
    }

    #[tokio::test]
    async fn command_that_would_expose_its_password_is_not_run() {
        // The program does not exist, so nothing connects anywhere if the check fails.
        let command = ["/no/such/etcdctl", "--endpoints=http://{host}"];
        let settings = json!({ "health": { "command": command } });
        let mut connection = Connection::default();
        connection.commands.environment = vec![("ETCDCTL_USER".to_owned(), "horse".to_owned())];
        let http = Http::new(serde_json::from_value(settings).unwrap(), connection).unwrap();
        for (remote, is_withheld) in [(Some("192.0.2.2:1"), true), (None, false)] {
            let error = http
                .fetch(&http.settings.health, remote, TIMEOUT)
                .await
                .err();
            let found = matches!(error, Some(Error::PasswordWithheld { .. }));
            assert_eq!(found, is_withheld, "{error:?}");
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
