//! The listener for connections from other Raft members. It accepts TLS connections, authorizes
//! each request by the sender's identity, and dispatches it to the Raft handlers in `routes` or to
//! the application's handler.

use std::net::IpAddr;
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
use super::removals::{ABSENT_AT_HEADER, REMOVED_HEADER};
use super::routes::{PeerStatus, Routes, error_response};
use super::wire::{JOIN, PREFIX};
use super::{Body, Handler, JoinFilter, PeerIdentity, version};
use crate::open_files;
use crate::platform::{TcpListener, TcpStream};

/// A connection is closed if the peer is too slow to complete the handshake or to send its request
/// headers.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Some member connections are rarely used. They stay open because a handshake costs more than an
/// idle socket.
const MEMBER_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay after a failed `accept`, usually for lack of file descriptors. It prevents a busy
/// loop.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Authorizes requests and dispatches them to the Raft routes or the application's handler.
pub(crate) struct Router {
    pub(super) routes: Routes,
    pub(super) handler: Handler,
    pub(super) join_filter: JoinFilter,
    pub(super) cluster: String,
}

/// Serves connections until `stop` changes, then closes all of them.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: Acceptor,
    router: Arc<Router>,
    mut stop: watch::Receiver<bool>,
) {
    // The permits bound the unauthenticated connections. A member returns its permit after the
    // handshake.
    let permits = Arc::new(Semaphore::new(open_files::connections_max()));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.changed() => break,
            // Reap finished connection tasks.
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, remote)) => {
                // At the limit, close the new connection without reading from it.
                if let Ok(permit) = permits.clone().try_acquire_owned() {
                    connections.spawn(serve_connection(
                        acceptor.clone(),
                        stream,
                        remote.ip(),
                        router.clone(),
                        permit,
                    ));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    connections.shutdown().await;
}

async fn serve_connection(
    acceptor: Acceptor,
    stream: TcpStream,
    remote: IpAddr,
    router: Arc<Router>,
    permit: OwnedSemaphorePermit,
) {
    let accepted = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream, &router.cluster)).await;
    // Close the connection if the handshake timed out or failed, or if the certificate does not
    // name a member of this cluster.
    let Ok(Ok((stream, Some((identity, key)), trust))) = accepted else {
        return;
    };
    let (permit, idle_timeout) = match identity {
        PeerIdentity::Anonymous => (Some(permit), HEADER_TIMEOUT),
        PeerIdentity::Member(_) => {
            drop(permit);
            (None, MEMBER_IDLE_TIMEOUT)
        }
    };
    let service_router = router.clone();
    let service = service_fn(move |request| {
        let router = service_router.clone();
        async move {
            let mut response = router.dispatch(identity, key, remote, request).await;
            version::add_header(response.headers_mut());
            Ok::<_, !>(response)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle_timeout)
        .serve_connection(TokioIo::new(stream), service);
    let served = tokio::select! {
        served = served => served,
        () = trust.revoked() => {
            tracing::info!(%identity, "closed a peer connection because its CA is no longer trusted");
            return;
        }
    };
    drop(permit);
    // If the member is the leader, a closed connection may mean that its process has exited.
    if let PeerIdentity::Member(member) = identity {
        router.routes.connection_closed(member);
    }
    if let Err(error) = served {
        tracing::debug!(%error, %identity, "a peer connection closed with an error");
    }
}

impl Router {
    async fn dispatch(
        &self,
        identity: PeerIdentity,
        key: Option<[u8; 32]>,
        remote: IpAddr,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        let is_same_version = match version::strip_prefix(request.uri()) {
            Some(uri) => {
                *request.uri_mut() = uri;
                true
            }
            None => false,
        };
        let path = request.uri().path();
        let member = match identity {
            PeerIdentity::Anonymous if !is_same_version => return version::rejection(),
            PeerIdentity::Anonymous if path == JOIN => {
                return (self.handler)(identity, request).await;
            }
            PeerIdentity::Anonymous => {
                return error_response(
                    StatusCode::FORBIDDEN,
                    "a peer without a certificate may only send join requests",
                );
            }
            PeerIdentity::Member(member) => member,
        };
        let is_raft_path = path.starts_with(PREFIX);
        let status = self.routes.peer_status(member, key);
        let admitted = match status {
            PeerStatus::Current => true,
            PeerStatus::Impostor => {
                tracing::error!(
                    member,
                    "rejected a peer whose key does not match the member that it claims to be"
                );
                return error_response(
                    StatusCode::FORBIDDEN,
                    "the key does not match the one that this member joined with",
                );
            }
            PeerStatus::Removed => false,
            // The peer has a certificate for this cluster and an ID above all known ones, so it was
            // admitted by entries that this member has not received yet.
            PeerStatus::Newer => is_raft_path || path == JOIN || (self.join_filter)(member),
        };
        if !admitted {
            tracing::warn!(member, path, "rejected a peer that is not a member");
            let mut response = error_response(
                StatusCode::FORBIDDEN,
                "not a member of this cluster; if this host was removed, run `aegis-updates node leave` on it and join again",
            );
            if status == PeerStatus::Removed {
                self.routes.network.removals().record_caller(member, remote);
                response.headers_mut().insert(REMOVED_HEADER, member.into());
                if let Some(index) = self.routes.absent_at(member) {
                    response
                        .headers_mut()
                        .insert(ABSENT_AT_HEADER, index.into());
                }
            }
            return response;
        }
        // Checked last, so that a removed host learns of its removal whatever its version.
        if !is_same_version {
            version::rejection()
        } else if is_raft_path {
            self.routes.handle(member, request).await
        } else {
            (self.handler)(identity, request).await
        }
    }
}
