//! The plaintext replacement for `channel.rs` under the `replay` feature. TLS keys and record
//! lengths are random, which would make a simulation irreproducible. Each side sends its identity
//! instead, and the other side accepts it without verification.

use std::future::pending;
use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tls::TlsConfigs;
use super::{PeerIdentity, Shown};
use crate::encoding::{decode, encode};
use crate::pki::Named;
use crate::platform::TcpStream;

pub(super) type Channel = TcpStream;

#[derive(Clone)]
pub(super) struct Connector(Option<Named>);

#[derive(Clone)]
pub(crate) struct Acceptor(Named);

/// Never completes, because a plaintext peer has no certificate that could become untrusted.
pub(super) struct Trust;

impl Connector {
    pub(super) fn new(me: Option<Named>, _tls: Arc<ClientConfig>) -> Self {
        Self(me)
    }

    pub(super) async fn connect(&self, address: &str) -> Result<(Channel, Option<Named>), String> {
        let failed = |error: io::Error| format!("{address}: {error}");
        let mut stream = TcpStream::connect(address).await.map_err(failed)?;
        say(&mut stream, self.0.as_ref()).await.map_err(failed)?;
        let named = hear(&mut stream).await.map_err(failed)?;
        Ok((stream, named))
    }
}

impl Acceptor {
    pub(super) fn new(me: &Named, _tls: &TlsConfigs) -> Self {
        Self(me.clone())
    }

    pub(super) fn renew(&self, _tls: &TlsConfigs) {}

    pub(super) async fn accept(
        &self,
        mut stream: TcpStream,
        cluster: &str,
    ) -> io::Result<(Channel, Option<Shown>, Trust)> {
        let named = hear(&mut stream).await?;
        say(&mut stream, Some(&self.0)).await?;
        let identity = match named {
            None => Some((PeerIdentity::Anonymous, None)),
            Some(named) if named.cluster == cluster => {
                Some((PeerIdentity::Member(named.member), None))
            }
            Some(_) => None,
        };
        Ok((stream, identity, Trust))
    }
}

impl Trust {
    pub(super) async fn ended(self) {
        pending().await
    }
}

async fn say(stream: &mut TcpStream, named: Option<&Named>) -> io::Result<()> {
    let said = encode(&named.map(|named| (&named.cluster, named.member)))?;
    let length = u8::try_from(said.len()).map_err(io::Error::other)?;
    let mut bytes = vec![length];
    bytes.extend(said);
    stream.write_all(&bytes).await
}

async fn hear(stream: &mut TcpStream) -> io::Result<Option<Named>> {
    let length = stream.read_u8().await?;
    let mut said = vec![0; length.into()];
    stream.read_exact(&mut said).await?;
    let named: Option<(String, u64)> = decode("peer identity", &said)?;
    Ok(named.map(|(cluster, member)| Named {
        cluster,
        member,
        key: None,
    }))
}
