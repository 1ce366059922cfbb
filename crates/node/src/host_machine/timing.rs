//! Tells the driver how often to probe the database, and when to wake the state machine.
//!
//! Clients wait during a restart, so any delay in noticing that the database is up, or that a timed wait has
//! ended, adds to the outage.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;

use super::ledger::Phase;
use super::memory::Host;
use super::part::{DrainPart, RejoinPart};

/// The default probe interval. The host drains or stops the database only if its latest probe is at most
/// `PROBE_AGE_MAX` old. Four probes fit into that time, so the host rarely waits for one.
const PROBE_INTERVAL: Millis = Millis(250);
/// The shortest interval between probes of a database that is starting.
const STARTUP_PROBE_INTERVAL: Millis = Millis(20);
const PROBE_TIMEOUT: Millis = Millis(2_000);

impl Host {
    /// Returns the probe interval and the probe timeout. The interval is `PROBE_INTERVAL` until the work
    /// reaches `Verifying`, the step that checks the restarted database. From then on it is the plan's
    /// interval, unless one of the next two functions returns a shorter one.
    pub fn probe_timing(&self) -> (Millis, Millis) {
        let Some(work) = &self.ledger.work else {
            return (PROBE_INTERVAL, PROBE_TIMEOUT);
        };
        let deadlines = &work.intent.deadlines;
        if self.ledger.step() < Some(Step::Verifying) {
            return (PROBE_INTERVAL, deadlines.health_timeout);
        }
        let urgent = self
            .startup_probe_interval()
            .or(self.rollback_probe_interval());
        let interval = match urgent {
            Some(urgent) => urgent.min(deadlines.health_interval),
            None => deadlines.health_interval,
        };
        (interval, deadlines.health_timeout)
    }

    /// Returns the probe interval while the new process does not respond yet. It is a fortieth of the
    /// time that the start has taken so far, so waiting for the next probe prolongs the outage by at
    /// most that share.
    fn startup_probe_interval(&self) -> Option<Millis> {
        let work = self.ledger.work.as_ref()?;
        let probe = self.memory.probe.as_ref()?;
        if work.phase != Phase::At(Step::Verifying) || probe.responds() {
            return None;
        }
        let starting_ms = probe.at_ms.saturating_sub(work.since_ms);
        Some(Millis(starting_ms / 40).max(STARTUP_PROBE_INTERVAL))
    }

    /// Returns a short probe interval while a rollback keeps clients waiting, and the database is healthy
    /// but needs more good probes in a row to pass its verification.
    ///
    /// In an update, those probes are spaced out, so that a bad release crashes before clients reach it. A
    /// rollback starts a binary that has already served, so the spacing would only delay the clients.
    /// Returns `None` if the operator has changed the plan's interval.
    fn rollback_probe_interval(&self) -> Option<Millis> {
        let work = self.ledger.work.as_ref()?;
        let probe = self.memory.probe.as_ref()?;
        let deadlines = &work.intent.deadlines;
        let do_clients_wait = work.is_rollback() && self.ledger.data.holds_writes;
        let needs_more_probes =
            probe.database.healthy && self.memory.health.good_probes() < deadlines.health_successes;
        let is_default = deadlines.health_interval == Deadlines::default().health_interval;
        (do_clients_wait && needs_more_probes && is_default).then_some(STARTUP_PROBE_INTERVAL)
    }

    /// Returns the next time after `now_ms` at which a timed wait ends, if there is one.
    pub fn next_wakeup_ms(&self, now_ms: u64) -> Option<u64> {
        let retry_ms = Some(self.memory.retry_at_ms);
        let times = [retry_ms, self.wait_ends_ms()].into_iter().flatten();
        times.filter(|due_ms| *due_ms > now_ms).min()
    }

    /// Returns when the current step's timed wait ends. The waits are the grace period of a drain, the
    /// settling time after the node is ready again, and the *soak*, in which the updated node must stay
    /// healthy.
    fn wait_ends_ms(&self) -> Option<u64> {
        let work = self.ledger.work.as_ref()?;
        let Phase::At(step) = work.phase else {
            return None;
        };
        let deadlines = &work.intent.deadlines;
        let (since_ms, wait) = match step {
            // Load balancers need time to notice that the node is no longer ready.
            Step::Draining if DrainPart::from(work.progress.part) == DrainPart::Drain => {
                (self.ledger.rotation.unready_since_ms, deadlines.drain_grace)
            }
            Step::Rejoining if RejoinPart::from(work.progress.part) == RejoinPart::Settle => {
                (work.since_ms, deadlines.ready_settle)
            }
            Step::Soaking => {
                let healthy_since_ms = self.memory.health.healthy_since_ms()?;
                (healthy_since_ms.max(work.since_ms), deadlines.soak)
            }
            _ => return None,
        };
        Some(since_ms.saturating_add(wait.0))
    }
}
