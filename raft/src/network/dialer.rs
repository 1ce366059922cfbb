//! Sends HTTP/1.1 requests to other members over pooled connections, with one request per
//! connection at a time. It enforces each call's timeout and applies injected faults in tests.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use rustls::ClientConfig;
use tokio::time::{sleep, timeout};

use super::connections::{Connections, Lane};
use super::faults::{FaultAction, Faults, MessageKind};
use super::removals::{ABSENT_AT_HEADER, REMOVED_HEADER, Removals};
use super::version::{self, Mismatches};
use crate::pki::CertIdentity;
use crate::types::MembershipRecord;

/// The response size limit.
const RESPONSE_MAX: usize = 32 << 20;
/// The timeout for a delayed or duplicated request under fault injection.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for `can_connect`, with which a voter checks that a candidate is reachable. It is
/// shorter than the candidate's timeout for the vote.
const CONNECT_BACK_TIMEOUT: Duration = Duration::from_millis(100);
/// How long to keep waiting for a heartbeat's response after the caller has timed out.
const LATE_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests to other members. Credential and address methods delegate to `Connections`, the
/// connection pool, which keeps separate connections for each `Lane`.
pub(crate) struct Dialer {
    connections: Arc<Connections>,
    faults: Option<Arc<dyn Faults>>,
    pub(super) removals: Removals,
    pub(super) mismatches: Mismatches,
}

/// Why a call returned no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("the member's address is unknown")]
    NoAddress,
    /// The request was not sent. `PeerLink::post` also uses this for a response with an error
    /// status.
    #[error("{0}")]
    NotSent(String),
    /// The request may have been sent.
    #[error("{0}")]
    NoResponse(String),
    /// The call timed out, and the request may have been sent.
    #[error("the request timed out")]
    TimedOut,
}

impl Dialer {
    pub(super) fn new(
        me: CertIdentity,
        tls: Arc<ClientConfig>,
        overrides: BTreeMap<u64, String>,
        faults: Option<Arc<dyn Faults>>,
    ) -> Self {
        Self {
            connections: Arc::new(Connections::new(me, tls, overrides)),
            faults,
            removals: Removals::default(),
            mismatches: Mismatches::default(),
        }
    }

    pub(super) fn renew(&self, tls: Arc<ClientConfig>) {
        self.connections.renew(tls);
    }

    pub(super) fn is_renewed(&self) -> bool {
        self.connections.is_renewed()
    }

    pub(super) fn member(&self) -> u64 {
        self.connections.member()
    }

    pub(super) fn update_membership(&self, record: &MembershipRecord) {
        self.connections.update_membership(record);
    }

    pub(super) fn set_default_address(&self, id: u64, address: &str) {
        self.connections.set_default_address(id, address);
    }

    pub(super) fn record_address(&self, id: u64, address: &str, first_hand: bool) {
        self.connections.record_address(id, address, first_hand);
    }

    pub(super) fn announced_addresses(&self) -> BTreeMap<u64, String> {
        self.connections.announced_addresses()
    }

    /// Returns whether a connection to member `to` exists or can be opened quickly. A slower
    /// attempt continues in the background, so that the next call can succeed.
    pub(super) async fn can_connect(&self, to: u64) -> bool {
        let connections = &self.connections;
        if let Some(idle) = connections.take_idle(to, Lane::Control) {
            connections.put_idle(to, Lane::Control, idle);
            return true;
        }
        let connected = timeout(CONNECT_BACK_TIMEOUT, connections.connect(to, Lane::Control)).await;
        connected.is_ok_and(|connected| connected.is_ok())
    }

    pub(super) fn recovered_at(&self) -> Option<String> {
        self.connections.recovered_at()
    }

    pub(super) async fn is_refused(&self, to: u64) -> bool {
        self.connections.is_refused(to).await
    }

    /// Sends a request to member `to` and reads the whole response within `time_limit`. Fails if the
    /// member has another cluster version.
    pub(super) async fn call(
        &self,
        to: u64,
        lane: Lane,
        kind: MessageKind,
        mut request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        version::add_prefix(&mut request).map_err(|error| CallError::NotSent(error.to_string()))?;
        let result = self.round_trip(to, lane, kind, request, time_limit).await;
        let response = result.as_ref().ok();
        let mismatch = response.and_then(|response| version::check(response.headers()).err());
        self.mismatches.record(to, mismatch);
        match mismatch {
            // The member has not acted on the request.
            Some(mismatch) => Err(CallError::NotSent(mismatch.to_string())),
            None => result,
        }
    }

    async fn round_trip(
        &self,
        to: u64,
        lane: Lane,
        kind: MessageKind,
        request: Request<Bytes>,
        time_limit: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let me = self.member();
        // Records whether the request may have left this host, which decides how a timeout is
        // reported.
        let sent = AtomicBool::new(false);
        let round_trip = async {
            self.inject_fault(me, to, kind, &sent, Some((lane, &request)))
                .await?;
            let response = match lane {
                Lane::Heartbeat => exchange_detached(self.connections.clone(), to, request).await?,
                _ => exchange(&self.connections, to, lane, request, &sent).await?,
            };
            self.inject_fault(to, me, MessageKind::Response, &sent, None)
                .await?;
            let says_removed = response.headers().contains_key(REMOVED_HEADER);
            self.removals.record_response(to, says_removed);
            let absent_at = response.headers().get(ABSENT_AT_HEADER);
            if let Some(index) = absent_at.and_then(|index| index.to_str().ok()?.parse().ok()) {
                self.removals.record_absence(index);
            }
            Ok(response)
        };
        let timed_out = || {
            if sent.load(Ordering::Relaxed) {
                CallError::TimedOut
            } else {
                CallError::NotSent("timed out while connecting".to_owned())
            }
        };
        timeout(time_limit, round_trip)
            .await
            .unwrap_or_else(|_| Err(timed_out()))
    }

    /// Applies the test's fault for one message, if any. `resend` is the request to send again for
    /// a duplicate or a reordering, and is `None` for a response.
    async fn inject_fault(
        &self,
        from: u64,
        to: u64,
        kind: MessageKind,
        sent: &AtomicBool,
        resend: Option<(Lane, &Request<Bytes>)>,
    ) -> Result<(), CallError> {
        let Some(faults) = &self.faults else {
            return Ok(());
        };
        match faults.before(from, to, kind) {
            FaultAction::Pass => Ok(()),
            FaultAction::Delay(delay) => {
                sleep(delay).await;
                Ok(())
            }
            FaultAction::Duplicate(delay) => {
                self.send_later(to, resend, delay);
                Ok(())
            }
            FaultAction::Drop => {
                // The sender cannot tell that the message was lost.
                sent.store(true, Ordering::Relaxed);
                pending().await
            }
            FaultAction::Reorder(delay) => {
                self.send_later(to, resend, delay);
                sent.store(true, Ordering::Relaxed);
                pending().await
            }
            FaultAction::Refuse if kind == MessageKind::Response => Err(CallError::NoResponse(
                "refused by the test's network".to_owned(),
            )),
            FaultAction::Refuse => Err(CallError::NotSent(
                "refused by the test's network".to_owned(),
            )),
        }
    }

    /// Sends a copy of the request after a delay and discards the response.
    fn send_later(&self, to: u64, resend: Option<(Lane, &Request<Bytes>)>, delay: Duration) {
        let Some((lane, request)) = resend else {
            return;
        };
        let (connections, request) = (self.connections.clone(), request.clone());
        tokio::spawn(async move {
            sleep(delay).await;
            let sent = AtomicBool::new(false);
            let _ = timeout(
                DUPLICATE_TIMEOUT,
                exchange(&connections, to, lane, request, &sent),
            )
            .await;
        });
    }
}

/// Sends a heartbeat in a task that continues after the caller times out.
///
/// Abandoning a response closes its connection. Every late heartbeat would then cost a new
/// handshake and add load to a host that is already busy.
async fn exchange_detached(
    connections: Arc<Connections>,
    to: u64,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, CallError> {
    let exchanged = tokio::spawn(async move {
        let sent = AtomicBool::new(false);
        let exchanged = exchange(&connections, to, Lane::Heartbeat, request, &sent);
        let timed_out = |_| Err(CallError::TimedOut);
        timeout(LATE_HEARTBEAT_TIMEOUT, exchanged)
            .await
            .unwrap_or_else(timed_out)
    });
    let join_error = |error: tokio::task::JoinError| Err(CallError::NoResponse(error.to_string()));
    exchanged.await.unwrap_or_else(join_error)
}

/// Sends the request on a pooled connection and reads the response. Sets `sent` once the request
/// may have reached the peer.
async fn exchange(
    connections: &Arc<Connections>,
    to: u64,
    lane: Lane,
    request: Request<Bytes>,
    sent: &AtomicBool,
) -> Result<Response<Bytes>, CallError> {
    let mut request = request.map(Full::new);
    // The peer may have closed an idle connection. hyper then returns the request unsent, and the
    // loop retries it on another connection. The caller's timeout bounds the retries.
    loop {
        let Some(mut connection) = connections.take_idle(to, lane) else {
            connections.connect(to, lane).await?;
            continue;
        };
        if connection.http.ready().await.is_err() {
            continue;
        }
        sent.store(true, Ordering::Relaxed);
        match connection.http.try_send_request(request).await {
            Ok(response) => {
                let (head, body) = response.into_parts();
                let body = Limited::new(body, RESPONSE_MAX).collect().await;
                let body = body.map_err(|error| CallError::NoResponse(error.to_string()))?;
                connections.put_idle(to, lane, connection);
                return Ok(Response::from_parts(head, body.to_bytes()));
            }
            Err(mut error) => match error.take_message() {
                Some(unsent) => {
                    sent.store(false, Ordering::Relaxed);
                    request = unsent;
                }
                None => return Err(CallError::NoResponse(error.into_error().to_string())),
            },
        }
    }
}
