//! HTTP clients for the non-Raft routes that the application serves on each member's peer listener:
//! `PeerClient` for members, and `request_join` for a host that is not a member yet.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use tokio::time::timeout;

use super::channel::Connector;
use super::connections::{Lane, http_handshake};
use super::dialer::{CallError, Dialer};
use super::faults::MessageKind;
use super::{tls, version};
use crate::pki;

/// The size limit for a join response, which is normally a few kilobytes.
const JOIN_RESPONSE_MAX: usize = 1 << 20;

/// Calls the application's routes on other members. It does not share connections with Raft
/// traffic.
#[derive(Clone)]
pub struct PeerClient {
    pub(super) dialer: Arc<Dialer>,
}

impl PeerClient {
    /// Sends a request to member `to` and reads the whole response within `time_limit`. The URI
    /// must be a path with an optional query. A non-2xx status is returned as a response, not as an
    /// error.
    pub async fn request(
        &self,
        to: u64,
        request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Bytes>, PeerError> {
        let result = self
            .dialer
            .call(
                to,
                Lane::Application,
                MessageKind::Application,
                request,
                time_limit,
            )
            .await;
        result.map_err(|error| match error {
            CallError::NoAddress => PeerError::Unknown(to),
            CallError::NotSent(reason) => PeerError::NotSent { to, reason },
            CallError::NoResponse(reason) => PeerError::NoResponse { to, reason },
            CallError::TimedOut => PeerError::NoResponse {
                to,
                reason: error.to_string(),
            },
        })
    }

    /// Records a member's address. It applies until the membership has a new address for that
    /// member.
    pub fn set_address(&self, id: u64, address: &str) {
        // `true` is `first_hand`, so this address replaces an earlier announcement.
        self.dialer.record_address(id, address, true);
    }
}

/// Why a request to another member got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No address is known for this member id.
    #[error("the address of member {0} is unknown")]
    Unknown(u64),
    /// The request did not reach the member.
    #[error("member {to} is unreachable: {reason}")]
    NotSent { to: u64, reason: String },
    /// The request may have reached the member.
    #[error("member {to} did not respond: {reason}")]
    NoResponse { to: u64, reason: String },
}

/// Sends a join request to the member at `address`. The joining host has no certificate yet. It
/// authenticates the member by the CA fingerprint from the join token.
pub async fn request_join(
    address: &str,
    fingerprint: [u8; 32],
    mut request: Request<Bytes>,
    time_limit: Duration,
) -> Result<Response<Bytes>, JoinError> {
    version::add_prefix(&mut request).map_err(|error| JoinError(error.to_string()))?;
    let tls = tls::join_config(fingerprint).map_err(|pki::Error(reason)| JoinError(reason))?;
    let exchange = async {
        let connector = Connector::new(None, tls);
        let not_sent = |error: anyhow::Error| JoinError(format!("{error:#}"));
        let (stream, _) = connector.connect(address).await.map_err(not_sent)?;
        let mut connection = http_handshake(stream).await.map_err(not_sent)?;
        let failed = |error: &dyn fmt::Display| JoinError(format!("{address}: {error}"));
        let response = connection
            .send_request(request.map(Full::new))
            .await
            .map_err(|e| failed(&e))?;
        let (head, body) = response.into_parts();
        version::check(&head.headers).map_err(|e| failed(&e))?;
        let body = Limited::new(body, JOIN_RESPONSE_MAX)
            .collect()
            .await
            .map_err(|e| failed(&e))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    let timed_out = || JoinError(format!("{address} did not respond within {time_limit:?}"));
    timeout(time_limit, exchange)
        .await
        .unwrap_or_else(|_| Err(timed_out()))
}

/// Returns the ID of the member that is listening at `address`, or `None` if no member of the
/// cluster with this CA fingerprint responds within `time_limit`.
pub async fn member_at(address: &str, fingerprint: [u8; 32], time_limit: Duration) -> Option<u64> {
    let connector = Connector::new(None, tls::join_config(fingerprint).ok()?);
    let (_, identity) = timeout(time_limit, connector.connect(address))
        .await
        .ok()?
        .ok()?;
    Some(identity?.member)
}

/// Returns whether the member at `address` responds, and treats `credentials` as a member's.
pub async fn accepts_as_member(
    address: &str,
    credentials: &pki::Credentials,
    time_limit: Duration,
) -> bool {
    let exchange = async {
        let connector = Connector::new(None, tls::member_configs(credentials, false).ok()?.client);
        let (stream, _) = connector.connect(address).await.ok()?;
        let mut connection = http_handshake(stream).await.ok()?;
        // The server returns 403 to a non-member before it routes the request.
        let response = connection
            .send_request(Request::new(Full::default()))
            .await
            .ok()?;
        Some(response.status() != http::StatusCode::FORBIDDEN)
    };
    timeout(time_limit, exchange).await == Ok(Some(true))
}

/// The join request failed, or the member's CA does not match the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the join request failed: {0}")]
pub struct JoinError(pub String);
