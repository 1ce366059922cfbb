//! Establishes TLS connections between members, or from a joining host, and identifies the peer by
//! its certificate. `server` authorizes the peer's requests.

use std::future::pending;
use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::tls::Configurations;
use super::{PeerIdentity, Shown};
use crate::pki::{Named, named_by};
use crate::platform::TcpStream;

pub(super) type Channel = TlsStream<TcpStream>;

/// Opens outgoing TLS connections.
#[derive(Clone)]
pub(super) struct Connector(TlsConnector);

/// Accepts incoming TLS connections. Clones share one TLS configuration, which can be replaced
/// while the listener runs.
#[derive(Clone)]
pub(crate) struct Acceptor(watch::Sender<Answering>);

#[derive(Clone)]
struct Answering {
    tls: TlsAcceptor,
    callers: Arc<dyn ClientCertVerifier>,
}

/// Watches whether a client's certificate is still trusted after the CAs change.
pub(super) struct Trust {
    answering: watch::Receiver<Answering>,
    caller: Option<CertificateDer<'static>>,
}

impl Connector {
    /// `_me` is unused because the certificate carries the identity. Only the plaintext version in
    /// `plain.rs` needs it.
    pub(super) fn new(_me: Option<Named>, tls: Arc<ClientConfig>) -> Self {
        Self(TlsConnector::from(tls))
    }

    /// Connects and returns the server's identity. The certificate chain is verified, but the
    /// caller must check that the identity is the expected one.
    pub(super) async fn connect(&self, address: &str) -> Result<(Channel, Option<Named>), String> {
        let failed = |error: io::Error| format!("{address}: {error}");
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = ServerName::try_from(host).map_err(|error| format!("{address}: {error}"))?;
        let stream = self.0.connect(name, stream).await.map_err(failed)?;
        let (_, session) = stream.get_ref();
        let chain = session.peer_certificates();
        let named = chain.and_then(|chain| chain.first()).and_then(named_by);
        Ok((TlsStream::Client(stream), named))
    }
}

impl Acceptor {
    pub(super) fn new(_me: &Named, tls: &Configurations) -> Self {
        Self(watch::Sender::new(Answering::of(tls)))
    }

    /// Uses `tls` for new connections, and closes existing ones whose certificate is no longer
    /// trusted.
    pub(super) fn renew(&self, tls: &Configurations) {
        self.0.send_replace(Answering::of(tls));
    }

    /// Performs the handshake and returns the client's identity. The identity is `None` if the
    /// certificate names no member or belongs to another cluster.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        cluster: &str,
    ) -> io::Result<(Channel, Option<Shown>, Trust)> {
        let mut answering = self.0.subscribe();
        let tls = answering.borrow_and_update().tls.clone();
        let stream = tls.accept(stream).await?;
        let (socket, session) = stream.get_ref();
        // Without `TCP_NODELAY`, small responses wait for an ACK. A failure only adds latency.
        let _ = socket.set_nodelay(true);
        let chain = session.peer_certificates();
        let caller = chain.and_then(|chain| chain.first());
        let trust = Trust {
            answering,
            caller: caller.map(|caller| caller.clone().into_owned()),
        };
        let identity = match caller {
            None => Some((PeerIdentity::Anonymous, None)),
            Some(certificate) => named_by(certificate)
                .filter(|named| named.cluster == cluster)
                .map(|named| (PeerIdentity::Member(named.member), named.key)),
        };
        Ok((TlsStream::Server(stream), identity, trust))
    }
}

impl Answering {
    fn of(tls: &Configurations) -> Self {
        Self {
            tls: TlsAcceptor::from(tls.server.clone()),
            callers: tls.callers.clone(),
        }
    }
}

impl Trust {
    /// Completes when the client's certificate is no longer trusted. Without this, the holder of a
    /// replaced CA's key could keep its access by leaving a connection open.
    pub(super) async fn ended(mut self) {
        while let Some(caller) = &self.caller
            && self.answering.changed().await.is_ok()
        {
            let callers = self.answering.borrow_and_update().callers.clone();
            let now = UnixTime::now();
            if callers.verify_client_cert(caller, &[], now).is_err() {
                return;
            }
        }
        pending().await
    }
}
