//! Classifies failed HTTP requests to an origin, so that each error message names the cause and a
//! remedy.

use std::io;
use std::time::Duration;

use aegis_updates_http_client::{causes, find_tls_error};
use url::Url;

/// Why a request to an origin or a transfer from another source failed.
///
/// `at` is the endpoint that was contacted: `host:port` or the proxy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error(
        "failed to resolve {host}; check the spelling, or set `origins.proxy` if only a proxy can resolve it"
    )]
    UnknownHost { host: String },
    #[error(
        "{at} refused the connection; check that the server is running and the port is correct"
    )]
    Refused { at: String },
    #[error("failed to connect to {at} ({why}); if this host needs a proxy, set `origins.proxy`")]
    NoConnection { at: String, why: String },
    #[error("{at} accepted the request but did not respond within {within:?}; try another URL")]
    ResponseTimeout { at: String, within: Duration },
    #[error(
        "the certificate of {host} has an untrusted issuer; set `origins.ca_file` to the CA certificate \
         or to the server's own certificate"
    )]
    UnknownIssuer { host: String },
    #[error("invalid certificate for {host}: {why}")]
    Certificate { host: String, why: String },
    #[error(
        "the proxy {proxy} requires authentication; set `origins.proxy` to http://user:password@host:port"
    )]
    ProxyAuthRequired { proxy: String },
    #[error(
        "the proxy {proxy} did not open a tunnel to {host}; check that the proxy allows that host"
    )]
    ProxyTunnelRefused { proxy: String, host: String },
    #[error("{why}")]
    Other { why: String },
}

impl FetchError {
    /// Classifies a failed request for `url`. `proxy` is the proxy that it was sent through.
    pub fn classify(error: &reqwest::Error, url: &Url, proxy: Option<String>) -> Self {
        let host = url.host_str().unwrap_or_default().to_owned();
        let causes: Vec<_> = causes(error).collect();
        let messages: Vec<_> = causes.iter().map(ToString::to_string).collect();
        let why = messages.last().cloned().unwrap_or_default();
        if let Some(tls_error) = causes.iter().find_map(|cause| find_tls_error(*cause)) {
            return match tls_error {
                rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer) => {
                    Self::UnknownIssuer { host }
                }
                // A self-signed certificate, as `openssl req -x509` creates by default.
                rustls::Error::InvalidCertificate(_) if why.contains("CaUsedAsEndEntity") => {
                    Self::UnknownIssuer { host }
                }
                rustls::Error::InvalidCertificate(_) => Self::Certificate { host, why },
                _ => Self::Other { why },
            };
        }
        if !error.is_connect() {
            return Self::Other { why };
        }
        let at = endpoint_name(url, proxy.as_deref());
        // The HTTP client exposes no error types for these cases, so match on the message.
        let has_message = |prefix: &str| messages.iter().any(|text| text.starts_with(prefix));
        match proxy {
            Some(proxy) if has_message("tunnel error: proxy auth") => {
                return Self::ProxyAuthRequired { proxy };
            }
            Some(proxy) if has_message("tunnel error: unsuccessful") => {
                return Self::ProxyTunnelRefused { proxy, host };
            }
            _ => {}
        }
        let io_error = causes
            .iter()
            .find_map(|cause| cause.downcast_ref::<io::Error>());
        match io_error.map(io::Error::kind) {
            // A temporary failure means that the DNS server did not respond. The name may still
            // exist.
            _ if has_message("dns error") && !why.contains("Temporary") => Self::UnknownHost {
                host: proxy.unwrap_or(host),
            },
            Some(io::ErrorKind::ConnectionRefused) => Self::Refused { at },
            _ => Self::NoConnection { at, why },
        }
    }

    /// Whether the same request may succeed later without operator action.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused { .. }
            | Self::NoConnection { .. }
            | Self::ResponseTimeout { .. }
            | Self::Other { .. } => true,
            Self::UnknownHost { .. }
            | Self::UnknownIssuer { .. }
            | Self::Certificate { .. }
            | Self::ProxyAuthRequired { .. }
            | Self::ProxyTunnelRefused { .. } => false,
        }
    }
}

/// Names the endpoint that a request for `url` connects to: the proxy, or `host:port`.
pub(crate) fn endpoint_name(url: &Url, proxy: Option<&str>) -> String {
    let host = url.host_str().unwrap_or_default();
    match (proxy, url.port_or_known_default()) {
        (Some(proxy), _) => format!("the proxy {proxy}"),
        (None, Some(port)) => format!("{host}:{port}"),
        (None, None) => host.to_owned(),
    }
}

/// Returns advice to append to the message for an HTTP error status, or an empty string.
pub(crate) fn status_hint(status: u16, proxy: Option<&str>) -> String {
    match (status, proxy) {
        (401 | 403, _) => "; set `origins.headers_file` if the server requires a token, or check whether a signed URL has expired".to_owned(),
        (404 | 410, _) => "; check the version and file name in the URL. A private server may also return this status if the \
                           request has no token (see `origins.headers_file`)"
            .to_owned(),
        (407, Some(proxy)) => format!("; {}", FetchError::ProxyAuthRequired { proxy: proxy.to_owned() }),
        (502..=504, Some(proxy)) => format!("; the proxy {proxy} may be unable to reach the server"),
        _ => String::new(),
    }
}
