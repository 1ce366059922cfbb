//! Sends a request to another member and waits for the response, with a timeout. The caller chooses
//! the member and decides whether to retry.

use std::fmt;
use std::time::Duration;

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_host::binary::fetch::shared::Piece;
use aegis_updates_raft::network::{PeerClient, PeerError};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire;
use crate::control::service::{Unavailable, WriteError};

/// Why a request to another member failed.
#[derive(Debug)]
pub enum Unanswered {
    /// The member certainly did not act on the request, so it is safe to retry.
    NotTaken(String),
    /// The member may have acted on the request.
    Lost(String),
}

/// Long enough to transfer 1 MiB over a slow link.
const PIECE_WITHIN: Duration = Duration::from_secs(30);

/// Fetches one chunk of a release from another member.
pub async fn piece(
    peers: &PeerClient,
    to: MemberId,
    ask: &wire::PieceAsk,
) -> Result<Piece, String> {
    let answer = post(peers, to, wire::PIECE, ask, PIECE_WITHIN).await;
    let answer = answer.map_err(|error| error.to_string())?;
    let size = answer.headers().get(wire::SIZE);
    Ok(Piece {
        size: size.and_then(|size| size.to_str().ok()?.parse().ok()),
        bytes: answer.into_body(),
    })
}

/// Sends `request` to the member `to` and decodes its response.
pub async fn ask<A: Serialize, T: DeserializeOwned>(
    peers: &PeerClient,
    to: MemberId,
    path: &str,
    ask: &A,
    within: Duration,
) -> Result<T, Unanswered> {
    let answer = post(peers, to, path, ask, within).await?;
    wire::decode(answer.body()).map_err(Unanswered::Lost)
}

async fn post<A: Serialize>(
    peers: &PeerClient,
    to: MemberId,
    path: &str,
    ask: &A,
    within: Duration,
) -> Result<Response<Bytes>, Unanswered> {
    let body = wire::encode(ask).map_err(Unanswered::NotTaken)?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .body(Bytes::from(body))
        .map_err(|error| Unanswered::NotTaken(error.to_string()))?;
    let answer = peers
        .request(to.0, request, within)
        .await
        .map_err(|error| match error {
            PeerError::Unknown(_) | PeerError::NotSent { .. } => {
                Unanswered::NotTaken(error.to_string())
            }
            PeerError::NoAnswer { .. } => Unanswered::Lost(error.to_string()),
        })?;
    if answer.status() != StatusCode::OK {
        // The server returns an error status only before it has acted on a request.
        let text = String::from_utf8_lossy(answer.body());
        return Err(Unanswered::NotTaken(format!(
            "member {to} returned {}: {text}",
            answer.status()
        )));
    }
    Ok(answer)
}

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotTaken(reason) | Self::Lost(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for Unanswered {}

impl From<Unanswered> for WriteError {
    fn from(unanswered: Unanswered) -> Self {
        match unanswered {
            Unanswered::NotTaken(_) => Unavailable::NoLeader.into(),
            Unanswered::Lost(_) => Self::OutcomeUnknown,
        }
    }
}
