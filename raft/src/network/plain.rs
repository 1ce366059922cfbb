//! Plaintext connections between members, for deterministic simulation. Under the `replay` feature,
//! this file replaces `channel.rs` and mirrors its interface.
//!
//! TLS keys and record lengths are random, which would make a simulation irreproducible. Each side
//! sends its identity instead, and the other side accepts it without verification.

use std::future::pending;
use std::io;
use std::sync::Arc;

use anyhow::Context as _;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tls::TlsConfigs;
use super::{PeerIdentity, PresentedIdentity};
use crate::encoding::{decode, encode};
use crate::pki::CertIdentity;
use crate::platform::TcpStream;

pub(super) type Channel = TcpStream;

#[derive(Clone)]
pub(super) struct Connector(Option<CertIdentity>);

#[derive(Clone)]
pub(crate) struct Acceptor(CertIdentity);

/// Stands in for the watch on a client's certificate. `revoked` never completes, because a
/// plaintext peer has no certificate that could become untrusted.
pub(super) struct TrustWatch;

impl Connector {
    pub(super) fn new(me: Option<CertIdentity>, _tls: Arc<ClientConfig>) -> Self {
        Self(me)
    }

    pub(super) async fn connect(
        &self,
        address: &str,
    ) -> anyhow::Result<(Channel, Option<CertIdentity>)> {
        let at = || address.to_owned();
        let mut stream = TcpStream::connect(address).await.with_context(at)?;
        write_identity(&mut stream, self.0.as_ref())
            .await
            .with_context(at)?;
        let peer = read_identity(&mut stream).await.with_context(at)?;
        Ok((stream, peer))
    }
}

impl Acceptor {
    pub(super) fn new(me: &CertIdentity, _tls: &TlsConfigs) -> Self {
        Self(me.clone())
    }

    pub(super) fn renew(&self, _tls: &TlsConfigs) {}

    /// Exchanges identities with the client. Its identity is `None` if it belongs to another
    /// cluster.
    pub(super) async fn accept(
        &self,
        mut stream: TcpStream,
        cluster: &str,
    ) -> io::Result<(Channel, Option<PresentedIdentity>, TrustWatch)> {
        let peer = read_identity(&mut stream).await?;
        write_identity(&mut stream, Some(&self.0)).await?;
        let identity = match peer {
            None => Some((PeerIdentity::Anonymous, None)),
            Some(peer) if peer.cluster == cluster => {
                Some((PeerIdentity::Member(peer.member), None))
            }
            Some(_) => None,
        };
        Ok((stream, identity, TrustWatch))
    }
}

impl TrustWatch {
    pub(super) async fn revoked(self) {
        pending().await
    }
}

async fn write_identity(stream: &mut TcpStream, identity: Option<&CertIdentity>) -> io::Result<()> {
    let encoded = encode(&identity.map(|identity| (&identity.cluster, identity.member)))?;
    let length = u8::try_from(encoded.len()).map_err(io::Error::other)?;
    let mut bytes = vec![length];
    bytes.extend(encoded);
    stream.write_all(&bytes).await
}

async fn read_identity(stream: &mut TcpStream) -> io::Result<Option<CertIdentity>> {
    let length = stream.read_u8().await?;
    let mut encoded = vec![0; length.into()];
    stream.read_exact(&mut encoded).await?;
    let peer: Option<(String, u64)> = decode("peer identity", &encoded)?;
    Ok(peer.map(|(cluster, member)| CertIdentity {
        cluster,
        member,
        key: None,
    }))
}
