//! The member listener: accepts, shakes hands, and lets each request through to where its sender may go.
//! Raft's own requests are answered next door.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::channel::Acceptor;
use super::routes::{Routes, Standing, refusal};
use super::wire::{JOIN, PREFIX};
use super::{Body, Handler, Joining, PeerIdentity};
use crate::platform::{TcpListener, TcpStream};

/// A peer that is slower than this to shake hands or to send a head is let go.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const HEAD_MAX: Duration = Duration::from_secs(30);
/// Members ask seldom on some of their connections, and a handshake costs more than a socket.
const MEMBER_IDLE_MAX: Duration = Duration::from_secs(600);
/// Strangers: connections before their handshake ended and those without a certificate. Members do not
/// count, so a flood of strangers costs a bounded number of sockets and no member its connection.
const STRANGERS_MAX: usize = 1_024;
/// After a failed accept (out of file descriptors, mostly) the listener rests instead of spinning.
const ACCEPT_REST: Duration = Duration::from_millis(50);

/// What the listener needs to know of the caller.
pub(crate) struct Doors {
    pub(super) routes: Routes,
    pub(super) handler: Handler,
    pub(super) joining: Joining,
    pub(super) cluster: String,
}

/// Serves until `stop` changes; then no connection is left open.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: Acceptor,
    doors: Arc<Doors>,
    mut stop: watch::Receiver<bool>,
) {
    let strangers = Arc::new(Semaphore::new(STRANGERS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.changed() => break,
            // Ended connections are forgotten as they end.
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) => {
                // Beyond the bound a stranger is dropped unheard.
                if let Ok(permit) = strangers.clone().try_acquire_owned() {
                    connections.spawn(connection(acceptor.clone(), stream, doors.clone(), permit));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection");
                sleep(ACCEPT_REST).await;
            }
        }
    }
    connections.shutdown().await;
}

async fn connection(
    acceptor: Acceptor,
    stream: TcpStream,
    doors: Arc<Doors>,
    permit: OwnedSemaphorePermit,
) {
    let accepted = timeout(HANDSHAKE_MAX, acceptor.accept(stream, &doors.cluster)).await;
    let Ok(Ok((stream, Some((identity, key)), trust))) = accepted else {
        return;
    };
    let (permit, idle_max) = match identity {
        PeerIdentity::Anonymous => (Some(permit), HEAD_MAX),
        PeerIdentity::Member(_) => (None, MEMBER_IDLE_MAX),
    };
    let asked = doors.clone();
    let service = service_fn(move |request| {
        let doors = asked.clone();
        async move { Ok::<_, std::convert::Infallible>(doors.answer(identity, key, request).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle_max)
        .serve_connection(TokioIo::new(stream), service);
    let served = tokio::select! {
        served = served => served,
        () = trust.ended() => {
            tracing::info!(%identity, "closed a peer connection because its CA is no longer trusted");
            return;
        }
    };
    drop(permit);
    if let PeerIdentity::Member(member) = identity {
        doors.routes.ended(member);
    }
    if let Err(error) = served {
        tracing::debug!(%error, %identity, "a peer connection closed with an error");
    }
}

impl Doors {
    async fn answer(
        &self,
        identity: PeerIdentity,
        key: Option<[u8; 32]>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let path = request.uri().path();
        let member = match identity {
            PeerIdentity::Anonymous if path == JOIN => {
                return (self.handler)(identity, request).await;
            }
            PeerIdentity::Anonymous => {
                return refusal(
                    StatusCode::FORBIDDEN,
                    "a peer without a certificate may only send join requests",
                );
            }
            PeerIdentity::Member(member) => member,
        };
        let raft = path.starts_with(PREFIX);
        let admitted = match self.routes.standing(member, key) {
            Standing::Current => true,
            Standing::Impostor => {
                tracing::error!(
                    member,
                    "rejected a peer whose key does not match the member that it claims to be"
                );
                return refusal(
                    StatusCode::FORBIDDEN,
                    "the key does not match the one that this member joined with",
                );
            }
            Standing::Removed => false,
            // A member that this one has not heard of yet: its certificate is of this cluster and its
            // id is higher than any known, so it was admitted by entries that have not arrived here.
            Standing::Newer => raft || path == JOIN || (self.joining)(member),
        };
        if !admitted {
            tracing::warn!(member, path, "rejected a peer that is not a member");
            return refusal(
                StatusCode::FORBIDDEN,
                "not a member of this cluster; if this host was removed, run `aegis-updates node leave` on it and join again",
            );
        }
        if raft {
            self.routes.answer(member, request).await
        } else {
            (self.handler)(identity, request).await
        }
    }
}
