//! Sends a notification over HTTP: through the proxy if one applies, and directly if that fails.
//!
//! The proxy is configured for downloads. It may be the only route to an external receiver, and
//! may refuse an internal one, and a URL does not show which kind it names.

use aegis_updates_host_release::FetchConfig;
use aegis_updates_http_client::{builder, root_cause};
use reqwest::{ClientBuilder, StatusCode};
use url::Url;

use super::receiver::{DELIVERY_TIMEOUT, DeliveryError};

/// The header with the timestamp and the signature, a hex-encoded HMAC-SHA256 of `TIME.BODY`.
const SIGNATURE_HEADER: &str = "x-aegis-updates-signature";

pub(crate) async fn post(
    network: &FetchConfig,
    url: &str,
    body: String,
    signature: Option<String>,
) -> Result<(), DeliveryError> {
    let url = Url::parse(url).map_err(|error| error.to_string())?;
    let client = || {
        network
            .trust()
            .map(builder)
            .map_err(|error| error.to_string())
    };
    let proxies = network.proxies(|name| std::env::var(name).ok());
    let proxied = match proxies.for_url(&url) {
        Some(_) => Some(
            proxies
                .apply(client()?)
                .map_err(|error| error.to_string())?,
        ),
        None => None,
    };
    let direct = client()?;
    Request {
        url,
        body,
        signature,
    }
    .deliver(proxied, direct)
    .await
}

struct Request {
    url: Url,
    body: String,
    signature: Option<String>,
}

/// Why one route did not deliver a request.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it returned {0}")]
    Status(StatusCode),
    #[error("{0}")]
    NoResponse(String),
}

impl Failure {
    /// Whether this route would reject the request again.
    fn is_permanent(&self) -> bool {
        matches!(self, Self::Status(status) if status.is_client_error() && !matches!(status.as_u16(), 408 | 429))
    }

    /// Whether the message itself was rejected. A proxy or an allowlist rejects only the route.
    fn rejects_message(&self) -> bool {
        self.is_permanent()
            && !matches!(self, Self::Status(status) if matches!(status.as_u16(), 403 | 407))
    }
}

impl Request {
    async fn deliver(
        &self,
        proxied: Option<ClientBuilder>,
        direct: ClientBuilder,
    ) -> Result<(), DeliveryError> {
        let Some(proxied) = proxied else {
            return self.send(direct).await.map_err(|failure| DeliveryError {
                why: failure.to_string(),
                is_permanent: failure.is_permanent(),
            });
        };
        let Err(first) = self.send(proxied).await else {
            return Ok(());
        };
        self.send(direct).await.map_err(|second| DeliveryError {
            why: format!("through the proxy: {first}; directly: {second}"),
            is_permanent: first.rejects_message()
                || second.rejects_message()
                || (first.is_permanent() && second.is_permanent()),
        })
    }

    async fn send(&self, client: ClientBuilder) -> Result<(), Failure> {
        // The URL can contain a secret, so it is removed from errors.
        let no_response =
            |error: reqwest::Error| Failure::NoResponse(root_cause(&error.without_url()));
        let client = client.redirect(reqwest::redirect::Policy::none());
        let client = client
            .timeout(DELIVERY_TIMEOUT)
            .build()
            .map_err(no_response)?;
        let mut request = client
            .post(self.url.clone())
            .header("content-type", "application/json");
        if let Some(signature) = &self.signature {
            request = request.header(SIGNATURE_HEADER, signature);
        }
        let response = request.body(self.body.clone()).send().await;
        match response.map_err(no_response)?.status() {
            status if status.is_success() => Ok(()),
            status => Err(Failure::Status(status)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Responds to one request with `status`, or closes the connection if it is 0. Returns the URL,
    /// and a flag that the request sets.
    async fn server(status: u16) -> (Url, Arc<AtomicBool>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let was_called = Arc::new(AtomicBool::new(false));
        let flag = was_called.clone();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            while stream.read_u8().await.unwrap() != b'}' {}
            flag.store(true, Ordering::SeqCst);
            if status != 0 {
                let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        (url.parse().unwrap(), was_called)
    }

    #[tokio::test]
    async fn notification_is_sent_directly_only_if_the_proxy_fails() {
        let (delivered, retried, dropped) = (Ok(()), Err(false), Err(true));
        for (proxied, direct, expected) in [
            (200, 200, delivered),
            (403, 200, delivered),
            (502, 200, delivered),
            (0, 200, delivered),
            (403, 0, retried),
            (503, 403, retried),
            (400, 0, dropped),
            (0, 400, dropped),
            (403, 403, dropped),
        ] {
            let (proxy, _) = server(proxied).await;
            let (url, was_called) = server(direct).await;
            let client = || builder(FetchConfig::default().trust().unwrap());
            let proxy = client().proxy(reqwest::Proxy::http(proxy).unwrap());
            let request = Request {
                url,
                body: "{}".to_owned(),
                signature: None,
            };
            let result = request.deliver(Some(proxy), client()).await;
            let outcome = result.map_err(|error| error.is_permanent);
            assert_eq!(outcome, expected, "{proxied}, {direct}");
            assert_eq!(was_called.load(Ordering::SeqCst), proxied != 200);
        }
    }
}
