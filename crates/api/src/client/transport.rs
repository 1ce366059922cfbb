//! Classifies and describes a request that received no response.

use std::io;

use aegis_updates_http_client::{causes, is_invalid_certificate};

/// Why a member is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnreachableCause {
    /// The caller lacks permission to connect to the control socket.
    SocketAccessDenied,
    /// The member's certificate is untrusted, has expired, or has another name.
    InvalidCertificate,
    /// The member responded in another protocol, as a TLS listener does to a plain request.
    NotHttp,
    /// The upload was still running at `ClientSettings::upload_timeout`.
    UploadTimedOut,
    Other,
}

impl UnreachableCause {
    pub(super) fn classify(error: &reqwest::Error, is_control_socket: bool) -> Self {
        let is_denied = causes(error)
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
        // hyper keeps the kind of a parse error private, so only its message identifies this one.
        let is_not_http =
            causes(error).any(|cause| cause.to_string().starts_with("invalid HTTP version"));
        if is_denied && is_control_socket {
            Self::SocketAccessDenied
        } else if is_invalid_certificate(error) {
            Self::InvalidCertificate
        } else if is_not_http {
            Self::NotHttp
        } else {
            Self::Other
        }
    }
}

/// Describes a transport error. For a connection failure, returns only the root cause, because the
/// caller adds the address.
pub(super) fn why(error: &reqwest::Error) -> String {
    let mut current: &dyn std::error::Error = error;
    while let Some(cause) = current.source().filter(|_| error.is_connect()) {
        current = cause;
    }
    error_chain(current)
}

/// Formats an error with all of its causes. reqwest's own message is just "error sending request".
pub(super) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next_cause = error.source();
    while let Some(cause) = next_cause {
        text = format!("{text}: {cause}");
        next_cause = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use aegis_updates_http_client::{TlsTrust, builder};
    use reqwest::dns::{Name, Resolve, Resolving};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Fails a connection before it opens a socket. File permissions would not stop root.
    struct FailingResolver(io::ErrorKind);

    impl Resolve for FailingResolver {
        fn resolve(&self, _: Name) -> Resolving {
            let error = io::Error::new(self.0, "Permission denied: invalid peer certificate");
            let error: Box<dyn std::error::Error + Send + Sync> = Box::new(error);
            Box::pin(std::future::ready(Err(error)))
        }
    }

    #[tokio::test]
    async fn cause_depends_on_error_kind_and_endpoint() {
        use io::ErrorKind::{NotFound, PermissionDenied};

        for (kind, is_socket, expected) in [
            (PermissionDenied, true, UnreachableCause::SocketAccessDenied),
            (PermissionDenied, false, UnreachableCause::Other),
            (NotFound, true, UnreachableCause::Other),
        ] {
            let client = builder(TlsTrust::NoCertificates).dns_resolver(FailingResolver(kind));
            let request = client.build().unwrap().get("http://member.invalid/");
            let error = request.send().await.unwrap_err();
            assert_eq!(UnreachableCause::classify(&error, is_socket), expected);
        }
    }

    #[tokio::test]
    async fn tls_alert_is_not_http() {
        const TLS_ALERT: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 0x32];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(&TLS_ALERT).await.unwrap();
            // Closing the stream with unread data would reset the connection.
            stream
        };
        let client = builder(TlsTrust::NoCertificates).build().unwrap();
        let (_stream, response) = tokio::join!(server, client.get(url).send());
        let cause = UnreachableCause::classify(&response.unwrap_err(), false);
        assert_eq!(cause, UnreachableCause::NotHttp);
    }
}
