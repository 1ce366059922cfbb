//! Sends a request to another member and waits for the response, with a timeout. The caller chooses
//! the member and decides whether to retry.

use std::time::Duration;

use aegis_updates_host::Piece;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::network::{PeerClient, PeerError};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire;
use crate::control::service::{Unavailable, WriteError};

/// Why a request to another member failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerCallError {
    /// The member certainly did not act on the request, so it is safe to retry.
    #[error("{0}")]
    NotProcessed(String),
    /// The member may have acted on the request.
    #[error("{0}")]
    OutcomeUnknown(String),
}

/// Long enough to transfer 1 MiB over a slow link.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches one chunk of a release from another member.
pub(crate) async fn fetch_chunk(
    peers: &PeerClient,
    to: MemberId,
    request: &wire::ChunkRequest,
) -> Result<Piece, PeerCallError> {
    let response = post(peers, to, wire::CHUNK, request, CHUNK_TIMEOUT).await?;
    let size = response.headers().get(wire::SIZE_HEADER);
    Ok(Piece {
        size: size.and_then(|size| size.to_str().ok()?.parse().ok()),
        bytes: response.into_body(),
    })
}

/// Sends `request` to the member `to` and decodes its response.
pub async fn request<A: Serialize, T: DeserializeOwned>(
    peers: &PeerClient,
    to: MemberId,
    path: &str,
    request: &A,
    within: Duration,
) -> Result<T, PeerCallError> {
    let response = post(peers, to, path, request, within).await?;
    wire::decode(response.body()).map_err(|error| PeerCallError::OutcomeUnknown(error.to_string()))
}

async fn post<A: Serialize>(
    peers: &PeerClient,
    to: MemberId,
    path: &str,
    message: &A,
    within: Duration,
) -> Result<Response<Bytes>, PeerCallError> {
    let body =
        wire::encode(message).map_err(|error| PeerCallError::NotProcessed(error.to_string()))?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .body(Bytes::from(body))
        .map_err(|error| PeerCallError::NotProcessed(error.to_string()))?;
    let response = peers
        .request(to.0, request, within)
        .await
        .map_err(|error| match error {
            // `Unknown` means that the peer is not known, so nothing was sent.
            PeerError::Unknown(_) | PeerError::NotSent { .. } => {
                PeerCallError::NotProcessed(error.to_string())
            }
            PeerError::NoResponse { .. } => PeerCallError::OutcomeUnknown(error.to_string()),
        })?;
    if response.status() != StatusCode::OK {
        // The server returns an error status only before it has acted on a request.
        let text = String::from_utf8_lossy(response.body());
        return Err(PeerCallError::NotProcessed(format!(
            "member {to} returned {}: {text}",
            response.status()
        )));
    }
    Ok(response)
}

impl From<PeerCallError> for WriteError {
    fn from(error: PeerCallError) -> Self {
        match error {
            PeerCallError::NotProcessed(_) => Unavailable::NoLeader.into(),
            PeerCallError::OutcomeUnknown(_) => Self::OutcomeUnknown,
        }
    }
}
