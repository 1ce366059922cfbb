//! Remembers for how long an Aegis server has not responded. Without this, each step in the rollback of a
//! hung server would wait for its own timeout.
//!
//! A *silence* is a period in which one database process responds to no health probe. It does not prove a
//! hang: a probe gives up after two seconds, and an overloaded server may still respond to a request for a
//! *count* of its records, which has a longer timeout. During a silence, the tracker therefore sends one
//! cheap count request in the background. The server *hangs* if that request also gets no response, and the
//! silence has lasted for `STALL_MAX`.

use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::hang::Silence;
use aegis_updates_node::host_machine::HealthProbe;
use tokio::sync::{Semaphore, watch};

/// The longest silence that may be only a temporary stall. With a few hundred megabytes of data, a
/// working Aegis sometimes stalls for up to 14 s.
pub(super) const STALL_MAX: Millis = Millis::seconds(20);
/// How long a silence must last before the background request is sent.
const COUNT_AFTER: Millis = Millis::seconds(4);

pub(crate) struct SilenceTracker {
    /// The current silence, or `None` while the server responds.
    tracked: watch::Sender<Option<Tracked>>,
    /// Allows one background request at a time.
    request: Arc<Semaphore>,
}

struct Tracked {
    silence: Silence,
    /// The error of the latest background request in this silence, if that got no response either.
    unanswered_count: Option<DataError>,
}

impl Tracked {
    /// Returns the background request's error if the server hangs.
    fn hang(&self) -> Option<DataError> {
        if !self.silence.has_lasted(STALL_MAX) {
            return None;
        }
        self.unanswered_count.clone()
    }
}

impl Default for SilenceTracker {
    fn default() -> Self {
        Self {
            tracked: watch::Sender::default(),
            request: Arc::new(Semaphore::new(1)),
        }
    }
}

impl SilenceTracker {
    /// Begins, extends or ends the silence according to a health probe, and sends the background request
    /// if that is due. `timeout` is the probe's time limit. Does nothing for any database but Aegis.
    pub(crate) fn record(&self, probe: &HealthProbe, timeout: Millis, adapter: &Arc<Adapter>) {
        if adapter.as_aegis().is_err() {
            return;
        }
        let silence = Silence::after(self.silence(), probe);
        self.tracked.send_modify(|tracked| {
            let earlier = tracked.take();
            *tracked = silence.map(|silence| Tracked {
                silence,
                // Keep the background request's error only if the same silence continues.
                unanswered_count: earlier
                    .filter(|it| it.silence.since_ms == silence.since_ms)
                    .and_then(|it| it.unanswered_count),
            });
        });
        // Send the request only after a probe that timed out. A probe that fails at once, as when a
        // starting server refuses the connection, does not suggest a hang.
        let has_timed_out = probe.waited_ms >= timeout.0;
        if has_timed_out
            && let Some(silence) = silence
            && silence.has_lasted(COUNT_AFTER)
        {
            self.try_count(silence, adapter.clone());
        }
    }

    /// Sends the background request, unless one is still waiting.
    fn try_count(&self, silence: Silence, adapter: Arc<Adapter>) {
        let Ok(permit) = self.request.clone().try_acquire_owned() else {
            return;
        };
        let tracked = self.tracked.clone();
        tokio::spawn(async move {
            let error = adapter.probe_count().await.err();
            tracked.send_modify(|tracked| match (tracked.as_mut(), error) {
                // A new silence has begun since the request was sent, so the result is out of date.
                (Some(current), _) if current.silence.since_ms != silence.since_ms => {}
                (Some(current), error @ Some(DataError::NoResponse { .. })) => {
                    current.unanswered_count = error;
                }
                // The server has responded, however late, so the silence is over.
                _ => *tracked = None,
            });
            drop(permit);
        });
    }

    /// Returns the current silence, however short.
    pub(crate) fn silence(&self) -> Option<Silence> {
        self.tracked.borrow().as_ref().map(|it| it.silence)
    }

    /// Whether the latest background request in the current silence got no response.
    pub(super) fn ignores_counts(&self) -> bool {
        let tracked = self.tracked.borrow();
        tracked
            .as_ref()
            .is_some_and(|it| it.unanswered_count.is_some())
    }

    /// Waits until the server hangs, and returns the background request's error. A caller can fail with
    /// that error at once, instead of waiting for its own request to time out.
    pub(crate) async fn await_hang(&self) -> DataError {
        let mut changes = self.tracked.subscribe();
        loop {
            let hang = changes.borrow_and_update().as_ref().and_then(Tracked::hang);
            if let Some(error) = hang {
                return error;
            }
            // This cannot fail, because `self` holds a sender.
            let _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};
    use aegis_updates_model::fleet::observation::Database;
    use aegis_updates_node::host_machine::{ManagerStatus, Process};
    use futures_util::FutureExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const PROBE_TIMEOUT: Millis = Millis::seconds(2);

    fn adapter(listener: &TcpListener) -> Arc<Adapter> {
        let settings = AegisSettings {
            address: listener.local_addr().unwrap().to_string(),
            node_id: "n1".to_owned(),
            advertised: None,
            timeout: Duration::from_secs(10),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::LocalHealth,
        };
        Arc::new(Adapter::Aegis(Aegis::new(settings, None).unwrap()))
    }

    fn probe(second: u64, has_response: bool) -> HealthProbe {
        HealthProbe {
            at_ms: second * 1_000,
            inspected_ms: 0,
            waited_ms: PROBE_TIMEOUT.0,
            database: Database {
                digest: None,
                installed: None,
                version: None,
                healthy: false,
                drained: false,
            },
            reports_healthy: false,
            has_response,
            is_access_refused: false,
            process_error: None,
            process: Some(Process {
                pid: 7,
                start_time: 1,
                supervised: true,
            }),
            detail: None,
            serves_alone: false,
            replication: None,
            manager: ManagerStatus::default(),
        }
    }

    /// Records four seconds of silence, and waits for the background request.
    async fn silent_for_a_moment(adapter: &Arc<Adapter>) -> SilenceTracker {
        let tracker = SilenceTracker::default();
        for second in [0, 2] {
            tracker.record(&probe(second, false), PROBE_TIMEOUT, adapter);
        }
        drop(tracker.request.acquire().await);
        tracker
    }

    #[tokio::test(start_paused = true)]
    async fn hang_needs_an_unanswered_count_and_outlasts_a_stall() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let adapter = adapter(&listener);
        let tracker = silent_for_a_moment(&adapter).await;
        assert!(tracker.ignores_counts());
        assert_eq!(tracker.await_hang().now_or_never(), None);

        tracker.record(&probe(18, false), PROBE_TIMEOUT, &adapter);
        let hang = tracker.await_hang().now_or_never();
        assert!(matches!(hang, Some(DataError::NoResponse { .. })));

        tracker.record(&probe(20, true), PROBE_TIMEOUT, &adapter);
        assert!(!tracker.ignores_counts());
        assert_eq!(tracker.await_hang().now_or_never(), None);
    }

    #[tokio::test]
    async fn response_to_the_count_ends_the_silence() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let adapter = adapter(&listener);
        tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
        assert_eq!(silent_for_a_moment(&adapter).await.silence(), None);
    }
}
