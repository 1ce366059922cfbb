//! Remembers for how long an Aegis server has not responded, so that each step of its rollback need not
//! wait to find that out again.
//!
//! A health probe gives up after two seconds, and an overloaded server may still respond to a count,
//! which waits longer. A silent server is therefore also sent a count's first request, in the background.

use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::hang::Silence;
use aegis_updates_node::host_machine::HealthProbe;
use tokio::sync::{Semaphore, watch};

/// With a few hundred megabytes, Aegis stalls for up to 14 s at times. A longer silence is no stall.
pub(super) const STALL_MAX: Millis = Millis::seconds(20);
/// A shorter silence is not worth another request.
const COUNT_AFTER: Millis = Millis::seconds(4);

pub(crate) struct SilenceTracker {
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
    fn hang(&self) -> Option<DataError> {
        let error = self.unanswered_count.clone();
        error.filter(|_| self.silence.has_lasted(STALL_MAX))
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
    /// Takes each health probe, and the timeout that it had. Ignores any database but Aegis.
    pub(crate) fn record(&self, probe: &HealthProbe, timeout: Millis, adapter: &Arc<Adapter>) {
        if adapter.as_aegis().is_err() {
            return;
        }
        let silence = Silence::after(self.silence(), probe);
        self.tracked.send_modify(|tracked| {
            let earlier = tracked.take();
            *tracked = silence.map(|silence| Tracked {
                silence,
                unanswered_count: earlier
                    .filter(|it| it.silence.since_ms == silence.since_ms)
                    .and_then(|it| it.unanswered_count),
            });
        });
        // A server that is still starting refuses the connection at once, and needs no such request.
        let has_timed_out = probe.waited_ms >= timeout.0;
        if let Some(silence) = silence.filter(|it| has_timed_out && it.has_lasted(COUNT_AFTER)) {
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
                (Some(current), _) if current.silence.since_ms != silence.since_ms => {}
                (Some(current), error @ Some(DataError::NoResponse { .. })) => {
                    current.unanswered_count = error;
                }
                // A late response is still a response.
                _ => *tracked = None,
            });
            drop(permit);
        });
    }

    /// Returns the current silence, however short.
    pub(crate) fn silence(&self) -> Option<Silence> {
        self.tracked.borrow().as_ref().map(|it| it.silence)
    }

    /// Whether a count's first request has just gone without a response.
    pub(super) fn ignores_counts(&self) -> bool {
        let tracked = self.tracked.borrow();
        tracked
            .as_ref()
            .is_some_and(|it| it.unanswered_count.is_some())
    }

    /// Waits until the server has responded to nothing for longer than a stall, and returns the error
    /// with which a count would fail.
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
