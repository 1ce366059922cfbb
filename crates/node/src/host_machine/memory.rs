//! `Host`, the complete state of the state machine that updates one database host, and `Memory`,
//! its volatile part.
//!
//! `Memory` holds the latest health probe, counters and retry times. It is lost when the daemon exits,
//! and rebuilt from new inputs. This file also computes when the daemon must next probe or wake up.
//!
//! The *ledger* is the durable part. Its *work* is the host's progress on its current intent, such as an
//! update. An *effect* is one operation of that work, such as a stop.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;

use super::contact::Contact;
use super::crash_loop::UnplannedRestart;
use super::exits::ExitWatch;
use super::health_streak::HealthStreak;
use super::input::{AppliedState, HealthProbe};
use super::ledger::{Ledger, Phase};
use super::part::{DrainPart, RejoinPart};
use super::reports::ReportTimers;
use super::restore::RecoveryAttempt;
use super::revert::Cleanup;
use super::rotation::Balancers;
use super::statements::Tracker;

/// The default probe interval. The host drains or stops the database only if its latest probe is at most
/// `PROBE_AGE_MAX` old. Four probes fit into that time, so the host rarely waits for one.
const PROBE_INTERVAL: Millis = Millis(250);
/// The shortest interval between probes of a database that is starting.
const STARTUP_PROBE_INTERVAL: Millis = Millis(20);
const PROBE_TIMEOUT: Millis = Millis(2_000);

/// The state that `advance` operates on: the durable ledger and the volatile memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub ledger: Ledger,
    pub memory: Memory,
}

/// State that is not persisted. Times are in boot-time milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    /// When `Input::Restarted`, the first input after the daemon's start, arrived. The state machine does
    /// nothing before that.
    pub started_ms: Option<u64>,
    /// The node's replicated state, as last received.
    pub applied: Option<AppliedState>,
    /// The latest health probe.
    pub probe: Option<HealthProbe>,
    /// When the daemon started or the last effect ended. A probe from before this time may be out of date.
    pub changed_ms: u64,
    /// A probe was requested and has not arrived yet.
    pub probe_requested: bool,
    /// The current run of good or bad probes.
    pub health: HealthStreak,
    /// When the restarted database was last seen still catching up with its replication group.
    pub catching_up_ms: u64,
    /// The latest restarts that neither this host nor an operator caused, oldest first.
    pub restarts: Vec<UnplannedRestart>,
    /// The evidence that the database process has exited.
    pub exits: ExitWatch,
    /// The *prepared* binary, the file that will replace the installed one, if this daemon process has
    /// verified its digest.
    ///
    /// After a daemon restart, the file is verified again. That happens before a permit is requested,
    /// because on a slow disk, reading a large binary can outlast the permit's lease.
    pub verified_binary: Option<Digest>,
    /// The ID of the effect for which `Action::Cancel` was sent.
    pub cancelled: Option<u64>,
    /// The work does not continue before this time.
    pub retry_at_ms: u64,
    /// The plan whose new release has failed to start on this host. If the previous binary then fails to
    /// start in the rollback too, the host is at fault, and not the release.
    pub failed_start_in: Option<PlanId>,
    /// Whether this host is in contact with a quorum.
    pub(super) contact: Contact,
    /// Which readiness the load balancers have seen.
    pub(super) balancers: Balancers,
    /// The timers that delay the reports to the leader.
    pub(super) reports: ReportTimers,
    /// Limits how often the host repeats a cleanup while it has no work, such as the undrain of a node that
    /// was left drained.
    pub(super) cleanup: Cleanup,
    /// The state of a recovery of the database outside a plan.
    pub(super) recovery: RecoveryAttempt,
    /// Tracks whether more SQL statements fail on a new release than before.
    pub(super) statements: Tracker,
}

impl Memory {
    /// Forgets the health probes and the exit of the previous process, so that they cannot make the new
    /// process pass or fail its verification.
    pub(super) const fn begin_verification(&mut self) {
        self.health = HealthStreak::Unknown;
        self.exits.first_exit_ms = None;
    }
}

impl Host {
    /// Creates the state from a stored ledger. The first input must be `Input::Restarted`.
    pub fn new(ledger: Ledger) -> Self {
        Self {
            ledger,
            memory: Memory::default(),
        }
    }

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
        let interval = match self
            .startup_probe_interval()
            .or(self.rollback_probe_interval())
        {
            Some(urgent) => urgent.min(deadlines.health_interval),
            None => deadlines.health_interval,
        };
        (interval, deadlines.health_timeout)
    }

    /// Returns the probe interval while the new process does not respond yet. It is a fortieth of the
    /// time that the start has taken so far, so waiting for the next probe prolongs the outage by at
    /// most that share.
    fn startup_probe_interval(&self) -> Option<Millis> {
        let (work, probe) = (self.ledger.work.as_ref()?, self.memory.probe.as_ref()?);
        let interval = Millis(probe.at_ms.saturating_sub(work.since_ms) / 40);
        (work.phase == Phase::At(Step::Verifying) && !probe.responds())
            .then(|| interval.max(STARTUP_PROBE_INTERVAL))
    }

    /// Returns a short probe interval while a rollback keeps clients waiting, and the database is healthy
    /// but needs more good probes in a row to pass its verification.
    ///
    /// In an update, those probes are spaced out, so that a bad release crashes before clients reach it. A
    /// rollback starts a binary that has already served, so the spacing would only delay the clients.
    /// Returns `None` if the operator has changed the plan's interval.
    fn rollback_probe_interval(&self) -> Option<Millis> {
        let (work, probe) = (self.ledger.work.as_ref()?, self.memory.probe.as_ref()?);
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
