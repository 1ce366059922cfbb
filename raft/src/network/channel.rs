//! Establishes TLS connections between members, or from a joining host, and identifies the peer by
//! its certificate. `server` authorizes the peer's requests.

use std::future::pending;
use std::io;
use std::sync::Arc;

use anyhow::Context as _;
use http::uri::Authority;
use rustls::ClientConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::tls::TlsConfigs;
use super::{PeerIdentity, PresentedIdentity};
use crate::pki::{CertIdentity, parse_identity};
use crate::platform::TcpStream;

pub(super) type Channel = TlsStream<TcpStream>;

/// Opens outgoing TLS connections.
#[derive(Clone)]
pub(super) struct Connector(TlsConnector);

/// Accepts incoming TLS connections. Clones share one TLS configuration, which can be replaced
/// while the listener runs.
#[derive(Clone)]
pub(crate) struct Acceptor(watch::Sender<ServerTls>);

#[derive(Clone)]
struct ServerTls {
    tls: TlsAcceptor,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

/// Watches whether a client's certificate is still trusted after the CAs change.
pub(super) struct TrustWatch {
    server_tls: watch::Receiver<ServerTls>,
    client_cert: Option<CertificateDer<'static>>,
}

impl Connector {
    /// `_me` is unused because the certificate carries the identity. Only the plaintext version in
    /// `plain.rs` needs it.
    pub(super) fn new(_me: Option<CertIdentity>, tls: Arc<ClientConfig>) -> Self {
        Self(TlsConnector::from(tls))
    }

    /// Connects and returns the server's identity. The certificate chain is verified, but the
    /// caller must check that the identity is the expected one.
    pub(super) async fn connect(
        &self,
        address: &str,
    ) -> anyhow::Result<(Channel, Option<CertIdentity>)> {
        let at = || address.to_owned();
        let stream = TcpStream::connect(address).await.with_context(at)?;
        stream.set_nodelay(true).with_context(at)?;
        let name = match server_name(address) {
            Some(name) => name,
            None => stream.peer_addr().with_context(at)?.ip().into(),
        };
        let stream = self.0.connect(name, stream).await.with_context(at)?;
        let (_, session) = stream.get_ref();
        let chain = session.peer_certificates();
        let identity = chain
            .and_then(|chain| chain.first())
            .and_then(parse_identity);
        Ok((TlsStream::Client(stream), identity))
    }
}

/// Returns the host of `host:port`, if it is a DNS name or an IPv4 address. An IPv6 address comes
/// from the socket instead, because it can be written with or without brackets.
fn server_name(address: &str) -> Option<ServerName<'static>> {
    let authority: Authority = address.parse().ok()?;
    authority.host().to_owned().try_into().ok()
}

impl Acceptor {
    /// `_me` is unused, as in `Connector::new`.
    pub(super) fn new(_me: &CertIdentity, tls: &TlsConfigs) -> Self {
        Self(watch::Sender::new(ServerTls::new(tls)))
    }

    /// Uses `tls` for new connections, and closes existing ones whose certificate is no longer
    /// trusted.
    pub(super) fn renew(&self, tls: &TlsConfigs) {
        self.0.send_replace(ServerTls::new(tls));
    }

    /// Performs the handshake and returns the client's identity. The identity is `None` if the
    /// certificate names no member or belongs to another cluster.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        cluster: &str,
    ) -> io::Result<(Channel, Option<PresentedIdentity>, TrustWatch)> {
        let mut server_tls = self.0.subscribe();
        let tls = server_tls.borrow_and_update().tls.clone();
        let stream = tls.accept(stream).await?;
        let (socket, session) = stream.get_ref();
        // Without `TCP_NODELAY`, small responses wait for an ACK. A failure only adds latency.
        let _ = socket.set_nodelay(true);
        let chain = session.peer_certificates();
        let client_cert = chain.and_then(|chain| chain.first());
        let trust = TrustWatch {
            server_tls,
            client_cert: client_cert.map(|client_cert| client_cert.clone().into_owned()),
        };
        let identity = match client_cert {
            None => Some((PeerIdentity::Anonymous, None)),
            Some(certificate) => parse_identity(certificate)
                .filter(|certified| certified.cluster == cluster)
                .map(|certified| (PeerIdentity::Member(certified.member), certified.key)),
        };
        Ok((TlsStream::Server(stream), identity, trust))
    }
}

impl ServerTls {
    fn new(tls: &TlsConfigs) -> Self {
        Self {
            tls: TlsAcceptor::from(tls.server.clone()),
            client_verifier: tls.client_verifier.clone(),
        }
    }
}

impl TrustWatch {
    /// Completes when the client's certificate is no longer trusted. Without this, the holder of a
    /// replaced CA's key could keep its access by leaving a connection open.
    pub(super) async fn revoked(mut self) {
        while let Some(client_cert) = &self.client_cert
            && self.server_tls.changed().await.is_ok()
        {
            let client_verifier = self.server_tls.borrow_and_update().client_verifier.clone();
            let now = UnixTime::now();
            if client_verifier
                .verify_client_cert(client_cert, &[], now)
                .is_err()
            {
                return;
            }
        }
        pending().await
    }
}

#[test]
fn server_name_is_the_host_unless_it_is_ipv6() {
    let name = |address| server_name(address).map(|name| name.to_str().into_owned());
    assert_eq!(name("db_1.example:7461").unwrap(), "db_1.example");
    assert_eq!(name("192.0.2.1:7461").unwrap(), "192.0.2.1");
    assert_eq!(name("[2001:db8::1]:7461"), None);
    assert_eq!(name("2001:db8::1:7461"), None);
}
