//! Dispatches the non-Raft requests on the member listener to `MemberService`.
//!
//! A peer is identified by its TLS certificate, and a peer without one can only ask to join. Each
//! handler does any further authorization.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_raft::network::{Body, Handler, JOIN, PeerIdentity};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::wire;
use crate::control::member_service::MemberService;

/// The request size limit. A plan of a thousand nodes is far smaller.
const BODY_MAX: usize = 1 << 20;
/// The time limit for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Set once the member has started. Until then, requests get a 503 response.
pub type Slot = Arc<OnceLock<Arc<MemberService>>>;

/// Returns the handler for non-Raft requests. They run on the caller's runtime instead of the Raft
/// thread, so that they cannot delay the heartbeats on the same listener.
pub fn handler(slot: Slot) -> Handler {
    let runtime = Handle::current();
    Arc::new(move |from, request| {
        let slot = slot.clone();
        let answered = runtime.spawn(async move {
            let Some(member_service) = slot.get().cloned() else {
                return plain(StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
            };
            answer(member_service, from, request).await
        });
        // Cancel the task if the peer disconnects.
        let answered = AbortOnDropHandle::new(answered);
        // After a panic the request may have taken effect. An empty body fails to decode, so the
        // peer treats the outcome as unknown.
        Box::pin(async move {
            answered
                .await
                .unwrap_or_else(|_| Response::new(full(Vec::new())))
        })
    })
}

async fn answer(
    member_service: Arc<MemberService>,
    from: PeerIdentity,
    request: Request<Incoming>,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), BODY_MAX).collect();
    let body = match timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => return plain(StatusCode::BAD_REQUEST, &error.to_string()),
        Err(_) => {
            return plain(
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body",
            );
        }
    };
    if path == JOIN {
        return on(&body, |ask| member_service.join(from, ask)).await;
    }
    let PeerIdentity::Member(from) = from else {
        return plain(
            StatusCode::FORBIDDEN,
            "a peer without a certificate may only send join requests",
        );
    };
    let from = MemberId(from);
    match path.as_str() {
        wire::SUBMIT => on(&body, |ask| member_service.carried(from, ask)).await,
        wire::PERMIT => on(&body, |ask| member_service.permit(from, ask)).await,
        wire::SAMPLE => on(&body, async |ask| member_service.sample(from, ask)).await,
        wire::EXPLAIN => on(&body, async |()| member_service.explained()).await,
        wire::HOSTS => on(&body, async |()| member_service.heard_hosts()).await,
        wire::OWN_HOST => on(&body, async |()| member_service.own_word()).await,
        wire::PREVIEW => on(&body, async |ask| member_service.previewed(&ask).await).await,
        wire::LOOK => on(&body, |ask| member_service.look(ask)).await,
        wire::DATA_CAUTIONS => on(&body, async |()| member_service.data_cautions().await).await,
        wire::LOG => on(&body, |lines| member_service.own_log(lines)).await,
        wire::AUTHORITY => on(&body, async |()| member_service.give_authority(from)).await,
        wire::CERTIFY => on(&body, async |ask| member_service.certify(from, &ask)).await,
        wire::REPLACE => on(&body, async |ask| member_service.replace(&ask).await).await,
        wire::PIECE => piece(&member_service, &body).await,
        wire::STEER => on(&body, async |ask| member_service.steer(&ask).await).await,
        _ => plain(
            StatusCode::NOT_FOUND,
            "this daemon version does not support the requested peer route",
        ),
    }
}

/// Serves a chunk of a release as a raw body. Encoding it as a message would double its size.
async fn piece(member_service: &MemberService, body: &[u8]) -> Response<Body> {
    let ask: wire::PieceAsk = match wire::decode(body) {
        Ok(ask) => ask,
        Err(error) => return plain(StatusCode::BAD_REQUEST, &error),
    };
    let Some(piece) = member_service.piece(ask.sha256, ask.offset).await else {
        return plain(
            StatusCode::NOT_FOUND,
            "this member does not have the requested release",
        );
    };
    let mut response = Response::new(full(piece.bytes.into()));
    if let Some(size) = piece.size {
        response.headers_mut().insert(wire::SIZE, size.into());
    }
    response
}

/// Decodes the request, passes it to the handler, and encodes the response.
async fn on<A, T, F, W>(body: &[u8], act: F) -> Response<Body>
where
    A: DeserializeOwned,
    T: Serialize,
    F: FnOnce(A) -> W,
    W: Future<Output = T>,
{
    let ask = match wire::decode(body) {
        Ok(ask) => ask,
        Err(error) => return plain(StatusCode::BAD_REQUEST, &error),
    };
    match wire::encode(&act(ask).await) {
        Ok(bytes) => Response::new(full(bytes)),
        // The request has taken effect, and an error status would tell the peer that it has not. An
        // empty body makes the peer treat the outcome as unknown.
        Err(error) => {
            tracing::error!(%error, "failed to encode a response to a peer");
            Response::new(full(Vec::new()))
        }
    }
}

fn plain(status: StatusCode, reason: &str) -> Response<Body> {
    let mut response = Response::new(full(reason.as_bytes().to_vec()));
    *response.status_mut() = status;
    response
}

fn full(bytes: Vec<u8>) -> Body {
    Full::new(Bytes::from(bytes))
        .map_err(|never| match never {})
        .boxed()
}
