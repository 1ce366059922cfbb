//! Recognizes the failures that the daemon's login or certificates cause.

use std::io::{self, ErrorKind};

use aegis_updates_http_client::{causes, find_tls_error};
use rustls::AlertDescription as Alert;

use crate::adapter::Error;
use crate::adapter::http::Endpoint;
use crate::adapter::http::output::Output;

/// Parts of the clients' error messages, in lower case. Their exit codes do not show the cause.
const MESSAGES: &[&str] = &[
    // etcd and Go's TLS library
    "authentication failed",
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "revision of auth store is old",
    "revision in header is old",
    "x509: ",
    "bad certificate",
    "tls: failed to find",
    "tls: private key",
    // valkey-cli
    "noauth ",
    "noperm ",
    "wrongpass ",
    "certificate verify failed",
    "could not negotiate a tls connection: invalid",
    // curl
    "returned error: 401",
    "returned error: 403",
    "curl: (58)",
    "curl: (60)",
    "curl: (77)",
    // TLS alerts
    "certificate expired",
    "certificate required",
    "alert unknown ca",
];

/// Whether an error message reports a refused login or certificate.
pub(crate) fn reports_refusal(message: &[u8]) -> bool {
    let message = String::from_utf8_lossy(message).to_ascii_lowercase();
    MESSAGES.iter().any(|it| message.contains(it))
}

pub(super) fn is_refusal(endpoint: &Endpoint, result: &Result<Output, Error>) -> bool {
    match result {
        Ok(output) => {
            let text = output.document("").as_str().unwrap_or_default();
            match output.status {
                Some(status) if endpoint.statuses.contains(&status) => false,
                Some(401 | 403) => true,
                // The message of a server error may concern the database's own peers.
                Some(status) => status == 400 && reports_refusal(text.as_bytes()),
                // Without `-e`, valkey-cli exits with 0 after an error.
                None => text.starts_with("NOAUTH ") || text.starts_with("NOPERM "),
            }
        }
        Err(Error::CommandFailed { is_refusal, .. }) => *is_refusal,
        Err(Error::NoResponse { source, .. }) => {
            endpoint.url.starts_with("https:") && is_tls_refusal(source)
        }
        Err(_) => false,
    }
}

fn is_tls_refusal(error: &reqwest::Error) -> bool {
    matches!(
        causes(error).find_map(find_tls_error),
        Some(
            rustls::Error::InvalidCertificate(_)
                | rustls::Error::AlertReceived(
                    Alert::AccessDenied
                        | Alert::BadCertificate
                        | Alert::CertificateExpired
                        | Alert::CertificateRequired
                        | Alert::CertificateRevoked
                        | Alert::CertificateUnknown
                        | Alert::DecryptError
                        | Alert::UnknownCA
                        | Alert::UnsupportedCertificate
                )
        )
    ) || is_closed_after_handshake(error)
}

/// Whether the server closed the connection without reading the request. In TLS 1.3, it checks the
/// client's certificate after the client has finished its handshake, and the alert can be lost.
fn is_closed_after_handshake(error: &reqwest::Error) -> bool {
    error.is_request()
        && !error.is_connect()
        && causes(error).any(|cause| {
            let kind = cause.downcast_ref().map(io::Error::kind);
            let unsent = cause.downcast_ref::<hyper::Error>();
            matches!(
                kind,
                Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
            ) || unsent.is_some_and(|it| it.is_canceled() || it.is_closed())
        })
}
