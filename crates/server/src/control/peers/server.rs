//! Dispatches the non-Raft requests on the member listener to `MemberService`.
//!
//! A peer is identified by its TLS certificate, and a peer without one can only ask to join. Each
//! handler does any further authorization.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::BACKUP_SIZE_MAX;
use aegis_updates_raft::network::{Body, Handler, JOIN, PeerIdentity};
use futures_util::FutureExt as _;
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
pub type ServiceCell = Arc<OnceLock<Arc<MemberService>>>;

/// Returns the handler for non-Raft requests. They run on the caller's runtime instead of the Raft
/// thread, so that they cannot delay the heartbeats on the same listener.
pub fn handler(cell: ServiceCell) -> Handler {
    let runtime = Handle::current();
    Arc::new(move |from, request| {
        let cell = cell.clone();
        let task = runtime.spawn(async move {
            let Some(service) = cell.get().cloned() else {
                return text_response(StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
            };
            dispatch(service, from, request).await
        });
        // Cancel the task if the peer disconnects.
        let task = AbortOnDropHandle::new(task);
        // After a panic the request may have taken effect. An empty body fails to decode, so the
        // peer treats the outcome as unknown.
        Box::pin(async move {
            task.await
                .unwrap_or_else(|_| Response::new(full_body(Vec::new())))
        })
    })
}

async fn dispatch(
    service: Arc<MemberService>,
    from: PeerIdentity,
    request: Request<Incoming>,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    // A member may forward the restore of a backup.
    let is_write = path == wire::SUBMIT && matches!(from, PeerIdentity::Member(_));
    let size_max = if is_write { BACKUP_SIZE_MAX } else { BODY_MAX };
    let body = Limited::new(request.into_body(), size_max).collect();
    let body = match timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) => return text_response(StatusCode::BAD_REQUEST, &error.to_string()),
        Err(_) => {
            return text_response(
                StatusCode::REQUEST_TIMEOUT,
                "timed out reading the request body",
            );
        }
    };
    if path == JOIN {
        return handle(&body, |message| service.join(from, message)).await;
    }
    let PeerIdentity::Member(from) = from else {
        return text_response(
            StatusCode::FORBIDDEN,
            "a peer without a certificate may only send join requests",
        );
    };
    let from = MemberId(from);
    match path.as_str() {
        wire::SUBMIT => handle(&body, |message| service.handle_forwarded(from, message)).await,
        wire::PERMIT => handle(&body, |message| service.handle_permit(from, message)).await,
        wire::SAMPLE => handle(&body, async |message| service.handle_sample(from, message)).await,
        wire::DISK => {
            handle(&body, async |fault| {
                let replica = service.replica();
                let state = replica.state();
                replica.evidence().record_disk(&state, from, fault);
            })
            .await
        }
        wire::EXPLAIN => handle(&body, async |()| service.handle_explain()).await,
        wire::HOSTS => handle(&body, async |()| service.handle_hosts()).await,
        wire::OWN_HOST => handle(&body, async |()| service.local_status()).await,
        wire::PREVIEW => {
            handle(&body, async |message| {
                service.handle_preview(&message).await
            })
            .await
        }
        wire::HOST_CHECK => handle(&body, |message| service.check_release(message)).await,
        wire::DATA_CAUTIONS => handle(&body, async |()| service.data_cautions().await).await,
        wire::FORECAST => handle(&body, async |()| service.forecast().await).await,
        wire::NO_PEERS => handle(&body, async |()| service.has_no_peers().await).await,
        wire::SQL_DIGEST => handle(&body, async |()| service.sql_digest().await).await,
        wire::STRANDS_WRITES => handle(&body, async |()| service.strands_writes().await).await,
        wire::DRAIN_CHECK => handle(&body, async |()| service.check_drain().await).await,
        wire::SOURCES => handle(&body, |aliases| service.sources_towards(from, aliases)).await,
        wire::LOG => {
            handle(&body, |lines| {
                service.local_database_log(lines).map(wire::reply)
            })
            .await
        }
        wire::COPIES => handle(&body, |()| service.local_copies().map(wire::reply)).await,
        wire::DELETE_COPY => {
            handle(&body, |copy| {
                service.delete_local_copy(copy).map(wire::reply)
            })
            .await
        }
        wire::AUTHORITY => handle(&body, async |()| service.handle_authority_request(from)).await,
        wire::CERTIFY => handle(&body, async |message| service.certify(from, &message)).await,
        wire::ROTATE_CA => {
            handle(&body, async |message| {
                service.handle_rotate_ca(&message).await
            })
            .await
        }
        wire::CHUNK => serve_chunk(&service, &body).await,
        wire::MEMBERSHIP => {
            handle(&body, async |message| {
                service.handle_membership_request(&message).await
            })
            .await
        }
        _ => text_response(StatusCode::NOT_FOUND, "there is no such route"),
    }
}

/// Serves a chunk of a release as a raw body. Encoding it as a message would double its size.
async fn serve_chunk(service: &MemberService, body: &[u8]) -> Response<Body> {
    let message: wire::ChunkRequest = match wire::decode(body) {
        Ok(message) => message,
        Err(error) => return text_response(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    let Some(chunk) = service.read_chunk(message.sha256, message.offset).await else {
        return text_response(
            StatusCode::NOT_FOUND,
            "this member does not have the requested release",
        );
    };
    let mut response = Response::new(full_body(chunk.bytes.into()));
    if let Some(size) = chunk.size {
        response
            .headers_mut()
            .insert(wire::SIZE_HEADER, size.into());
    }
    response
}

/// Decodes the request, passes it to the handler, and encodes the response.
async fn handle<A, T, F, W>(body: &[u8], handler_fn: F) -> Response<Body>
where
    A: DeserializeOwned,
    T: Serialize,
    F: FnOnce(A) -> W,
    W: Future<Output = T>,
{
    let message = match wire::decode(body) {
        Ok(message) => message,
        Err(error) => return text_response(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    match wire::encode(&handler_fn(message).await) {
        Ok(bytes) => Response::new(full_body(bytes)),
        // The request has taken effect, and an error status would tell the peer that it has not. An
        // empty body makes the peer treat the outcome as unknown.
        Err(error) => {
            tracing::error!(%error, "failed to encode a response to a peer");
            Response::new(full_body(Vec::new()))
        }
    }
}

fn text_response(status: StatusCode, reason: &str) -> Response<Body> {
    let mut response = Response::new(full_body(reason.as_bytes().to_vec()));
    *response.status_mut() = status;
    response
}

fn full_body(bytes: Vec<u8>) -> Body {
    BodyExt::boxed(Full::new(Bytes::from(bytes)).map_err(|never| match never {}))
}
