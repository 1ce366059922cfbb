//! Probes the database's health, and passes each result on: to the load balancers as the node's readiness,
//! to the leader as a health sample, and to the state machine as an input.

use std::time::Duration;

use aegis_updates_host_managers::INSPECTION_MAX;
use aegis_updates_node::host_machine::{HealthProbe, Input};
use tokio::time::{Instant, timeout};

use super::{Background, Driver, DriverEvent, is_due};
use crate::availability::readiness::State;

/// The probe interval outside an update. It matches the rate at which the leader needs samples.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The latest probe and sample.
#[derive(Default)]
pub(super) struct Health {
    /// Only one probe runs at a time.
    is_probing: bool,
    probe_started_at: Option<Instant>,
    latest_probe: Option<HealthProbe>,
    last_sample: Option<(Instant, SampleKey)>,
}

/// The values of a health sample that must not wait for `SAMPLE_INTERVAL`. If one changes, a new sample is
/// sent to the leader immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SampleKey {
    term: u64,
    healthy: bool,
    drained: bool,
    ready: bool,
    /// Whether the database is the primary of its replication group, and whether it is caught up.
    replication: Option<(bool, bool)>,
}

impl Health {
    /// Returns when the next probe is due, or `None` while one is running.
    pub(super) fn next_probe(&self, interval: Duration) -> Option<Instant> {
        if self.is_probing {
            return None;
        }
        self.probe_started_at.map(|at| at + interval)
    }

    /// Returns when the next sample is due. Samples continue during a slow probe, or the leader would
    /// consider this host unreachable.
    pub(super) fn next_sample(&self) -> Option<Instant> {
        self.last_sample.map(|(at, _)| at + SAMPLE_INTERVAL)
    }

    fn has_recently_sent(&self, key: SampleKey) -> bool {
        self.last_sample
            .is_some_and(|(at, sent)| at.elapsed() < SAMPLE_INTERVAL && sent == key)
    }

    /// Whether the database responded as healthy to the latest probe. `None` if that is unknown.
    ///
    /// The response counts even if the probe could not find the database's process. The cause could be the
    /// same on every host, and would then take all healthy databases out of rotation.
    fn reports_healthy(&self) -> Option<bool> {
        let probe = self.latest_probe.as_ref()?;
        // A probe that found the process and still has an error went to a port on which that process does
        // not listen.
        let is_from_another_process = probe.process.is_some() && probe.process_error.is_some();
        (!is_from_another_process).then_some(probe.reports_healthy)
    }
}

impl Driver {
    pub(super) fn probe_interval(&self) -> Duration {
        if !self.is_updating() {
            return IDLE_PROBE_INTERVAL;
        }
        let (interval, _timeout) = self.host.probe_timing();
        interval.as_duration()
    }

    pub(super) fn start_probe_if_due(&self, background: &mut Background) {
        if is_due(background.health.probe_started_at, self.probe_interval()) {
            self.start_probe(background);
        }
    }

    /// Starts a health probe in the background, unless one is already running.
    pub(super) fn start_probe(&self, background: &mut Background) {
        if background.health.is_probing {
            return;
        }
        background.health.is_probing = true;
        background.health.probe_started_at = Some(Instant::now());
        let (_interval, request_timeout) = self.host.probe_timing();
        // A probe inspects the database's process, and then sends it a request. The limit keeps a hung
        // probe from blocking the next one.
        let time_limit = INSPECTION_MAX
            .as_duration()
            .saturating_add(request_timeout.as_duration());
        let effects = self.effects.clone();
        let events = background.events.clone();
        let drained = self.host.ledger.rotation.drained;
        tokio::spawn(async move {
            let probe = timeout(time_limit, effects.probe(drained, request_timeout)).await;
            if probe.is_err() {
                tracing::warn!("database probe timed out");
            }
            // Sending fails only if the loop has ended.
            let _ = events.send(DriverEvent::Probed(probe.ok()));
        });
    }

    /// Records and publishes the result of a probe, which is `None` after a timeout. Returns the input for
    /// the state machine, unless the probe timed out or failed to inspect the database's process.
    pub(super) fn finish_probe(
        &self,
        background: &mut Background,
        probe: Option<HealthProbe>,
    ) -> Option<Input> {
        background.health.is_probing = false;
        let probe = probe?;
        if let Some(protector) = self.effects.protector() {
            // While the database is down, it misses the writes that its peers replicate.
            protector.standby.note_probe(&probe);
        }
        let previous = background.health.latest_probe.replace(probe.clone());
        self.update_readiness(background);
        self.send_sample_if_due(background);

        let Some(why) = &probe.process_error else {
            return Some(Input::HealthProbe(probe));
        };
        let is_new_error = previous.is_none_or(|it| it.process_error != probe.process_error);
        if is_new_error {
            tracing::warn!(why, "failed to inspect the database process");
        }
        None
    }

    /// Sets the node ready if the state machine allows traffic and the database responds as healthy.
    pub(super) fn update_readiness(&self, background: &Background) {
        let (state, reason) = match (background.ready, background.health.reports_healthy()) {
            (true, Some(true)) => (State::Ready, "the database is healthy"),
            (true, Some(false)) => (State::Drained, "the database is not healthy"),
            // There is no usable probe, as after a daemon restart, so keep the previous state.
            (true, None) => return,
            (false, _) => (State::Drained, "the node is being updated"),
        };
        let previous = self.readiness.current();
        if previous.state != state || previous.reason != reason {
            self.readiness.set(state, reason);
        }
    }

    /// Sends a health sample to the leader every second. Sends one immediately if there is a new
    /// leader, which has no samples yet, or if a value used by the safety checks has changed.
    pub(super) fn send_sample_if_due(&self, background: &mut Background) {
        let Some(probe) = background.health.latest_probe.clone() else {
            return;
        };
        let probe = self.host.memory.flag_crash_loop(probe);
        let replication = probe.replication.as_ref();
        let key = SampleKey {
            term: self.link.term(),
            healthy: probe.database.healthy,
            drained: probe.database.drained,
            ready: self.readiness.current().state == State::Ready,
            replication: replication.map(|it| (it.is_leader, it.caught_up.is_ok())),
        };
        if background.health.has_recently_sent(key) {
            return;
        }
        background.health.last_sample = Some((Instant::now(), key));
        let effects = self.effects.clone();
        let link = self.link.clone();
        let ledger = self.host.ledger.clone();
        let switch = self.readiness.clone();
        tokio::spawn(async move {
            let sample = effects.sample(&ledger, &probe, &switch).await;
            link.send_sample(sample).await;
        });
    }
}
