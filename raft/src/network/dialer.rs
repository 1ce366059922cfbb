//! Sends HTTP/1.1 requests to other members over pooled connections, with one request per
//! connection at a time. It enforces each call's timeout and applies injected faults in tests.

use std::collections::BTreeMap;
use std::fmt;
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
use super::faults::{Faults, Kind, Verdict};
use crate::pki::Named;
use crate::types::Configured;

/// The response size limit.
const ANSWER_MAX: usize = 32 << 20;
/// The timeout for a delayed or duplicated request under fault injection.
const COPY_MAX: Duration = Duration::from_secs(5);
/// The timeout for connecting back to a candidate. It is shorter than the candidate's timeout for
/// the vote.
const CALL_BACK_MAX: Duration = Duration::from_millis(100);
/// How long to keep waiting for a heartbeat's response after the caller has timed out.
const LATE_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Dialer {
    connections: Arc<Connections>,
    faults: Option<Arc<dyn Faults>>,
}

/// Why a call returned no response.
#[derive(Debug)]
pub(super) enum CallError {
    NoAddress,
    /// The request was not sent.
    NotSent(String),
    /// The request may have been sent.
    NoAnswer(String),
    /// The call timed out, and the request may have been sent.
    TimedOut,
}

impl Dialer {
    pub(super) fn new(
        me: Named,
        tls: Arc<ClientConfig>,
        fixed: BTreeMap<u64, String>,
        faults: Option<Arc<dyn Faults>>,
    ) -> Self {
        Self {
            connections: Arc::new(Connections::new(me, tls, fixed)),
            faults,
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

    pub(super) fn learn(&self, configured: &Configured) {
        self.connections.learn(configured);
    }

    pub(super) fn expect(&self, id: u64, address: &str) {
        self.connections.expect(id, address);
    }

    pub(super) fn hear(&self, id: u64, address: &str, own: bool) {
        self.connections.hear(id, address, own);
    }

    pub(super) fn moved(&self) -> BTreeMap<u64, String> {
        self.connections.moved()
    }

    /// Returns whether a connection to member `to` exists or can be opened quickly. A slower
    /// attempt continues in the background, so that the next call can succeed.
    pub(super) async fn reaches(&self, to: u64) -> bool {
        let connections = &self.connections;
        if let Some(kept) = connections.kept(to, Lane::Control) {
            connections.keep(to, Lane::Control, kept);
            return true;
        }
        let connected = timeout(CALL_BACK_MAX, connections.connect(to, Lane::Control)).await;
        connected.is_ok_and(|connected| connected.is_ok())
    }

    pub(super) async fn is_refused(&self, to: u64) -> bool {
        self.connections.is_refused(to).await
    }

    /// Sends a request to member `to` and reads the whole response, with a timeout of `within`.
    pub(super) async fn call(
        &self,
        to: u64,
        lane: Lane,
        kind: Kind,
        request: Request<Bytes>,
        within: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let me = self.member();
        let sent = AtomicBool::new(false);
        let called = async {
            self.fault(me, to, kind, &sent, Some((lane, &request)))
                .await?;
            let answer = match lane {
                Lane::Heartbeat => late_or_not(self.connections.clone(), to, request).await?,
                _ => exchange(&self.connections, to, lane, request, &sent).await?,
            };
            self.fault(to, me, Kind::Answer, &sent, None).await?;
            Ok(answer)
        };
        let late = || {
            if sent.load(Ordering::Relaxed) {
                CallError::TimedOut
            } else {
                CallError::NotSent("timed out while connecting".to_owned())
            }
        };
        timeout(within, called)
            .await
            .unwrap_or_else(|_| Err(late()))
    }

    async fn fault(
        &self,
        from: u64,
        to: u64,
        kind: Kind,
        sent: &AtomicBool,
        copy: Option<(Lane, &Request<Bytes>)>,
    ) -> Result<(), CallError> {
        let Some(faults) = &self.faults else {
            return Ok(());
        };
        match faults.before(from, to, kind) {
            Verdict::Pass => Ok(()),
            Verdict::Delay(by) => {
                sleep(by).await;
                Ok(())
            }
            Verdict::Twice(by) => {
                self.send_later(to, copy, by);
                Ok(())
            }
            Verdict::Drop => {
                // The sender cannot tell that the message was lost.
                sent.store(true, Ordering::Relaxed);
                pending().await
            }
            Verdict::Late(by) => {
                self.send_later(to, copy, by);
                sent.store(true, Ordering::Relaxed);
                pending().await
            }
            Verdict::Refuse if kind == Kind::Answer => Err(CallError::NoAnswer(
                "refused by the test's network".to_owned(),
            )),
            Verdict::Refuse => Err(CallError::NotSent(
                "refused by the test's network".to_owned(),
            )),
        }
    }

    /// Sends a copy of the request after a delay and discards the response.
    fn send_later(&self, to: u64, copy: Option<(Lane, &Request<Bytes>)>, by: Duration) {
        let Some((lane, request)) = copy else {
            return;
        };
        let (connections, request) = (self.connections.clone(), request.clone());
        tokio::spawn(async move {
            sleep(by).await;
            let sent = AtomicBool::new(false);
            let _ = timeout(COPY_MAX, exchange(&connections, to, lane, request, &sent)).await;
        });
    }
}

/// Sends a heartbeat in a task that continues after the caller times out.
///
/// Abandoning a response closes its connection. Every late heartbeat would then cost a new
/// handshake and add load to a host that is already busy.
async fn late_or_not(
    connections: Arc<Connections>,
    to: u64,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, CallError> {
    let exchanged = tokio::spawn(async move {
        let sent = AtomicBool::new(false);
        let exchanged = exchange(&connections, to, Lane::Heartbeat, request, &sent);
        let late = |_| Err(CallError::TimedOut);
        timeout(LATE_MAX, exchanged).await.unwrap_or_else(late)
    });
    let ended = |error: tokio::task::JoinError| Err(CallError::NoAnswer(error.to_string()));
    exchanged.await.unwrap_or_else(ended)
}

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
        let Some(mut connection) = connections.kept(to, lane) else {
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
                let body = Limited::new(body, ANSWER_MAX).collect().await;
                let body = body.map_err(|error| CallError::NoAnswer(error.to_string()))?;
                connections.keep(to, lane, connection);
                return Ok(Response::from_parts(head, body.to_bytes()));
            }
            Err(mut error) => match error.take_message() {
                Some(unsent) => {
                    sent.store(false, Ordering::Relaxed);
                    request = unsent;
                }
                None => return Err(CallError::NoAnswer(error.into_error().to_string())),
            },
        }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAddress => f.write_str("the member's address is unknown"),
            Self::NotSent(reason) | Self::NoAnswer(reason) => f.write_str(reason),
            Self::TimedOut => f.write_str("the request timed out"),
        }
    }
}

impl std::error::Error for CallError {}
