//! `Host`, the complete state of the state machine that updates one database host, and `Memory`,
//! its volatile part.
//!
//! `Memory` holds the latest health probe, counters and retry times. It is lost when the daemon
//! exits, and rebuilt from new inputs. This file also detects crash loops, and computes when the
//! daemon must next probe or wake up.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{Generation, PlanId};
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;

use super::input::{Acknowledgement, AppliedState, HealthProbe, Process};
use super::ledger::{IsolatedRecovery, Ledger, Phase};
use super::part::{DrainPart, RejoinPart};
use super::statements::Tracker;

/// The default probe interval. It fits four probes into `PROBE_AGE_MAX`, so a disruptive step
/// rarely waits for one.
const PROBE_INTERVAL: Millis = Millis(250);
/// The shortest interval between probes of a database that is starting.
const STARTUP_PROBE_INTERVAL: Millis = Millis(20);
const PROBE_TIMEOUT: Millis = Millis(2_000);
/// Two crashes within this time are a crash loop, which ends when the database stays up this long.
const CRASH_LOOP_WINDOW: Millis = Millis(60_000);
/// The number of restarts remembered. No rule needs to count more.
const RESTART_HISTORY_LEN: usize = 3;

/// The state that `advance` operates on: the durable ledger and the volatile memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub ledger: Ledger,
    pub memory: Memory,
}

/// State that is not persisted. Times are in boot-time milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    /// Whether `Input::Restarted` has been received. `started_ms` is when.
    pub started: bool,
    pub started_ms: u64,
    /// The node's replicated state, as last received.
    pub applied: Option<AppliedState>,
    /// The latest health probe.
    pub probe: Option<HealthProbe>,
    /// When the daemon started or the last effect ended. An earlier probe may not reflect that
    /// change.
    pub changed_ms: u64,
    /// A probe was requested and has not arrived yet.
    pub probe_requested: bool,
    /// The latest process that a probe has found.
    pub last_seen_process: Option<Process>,
    /// The time and binary of recent restarts that this agent did not cause, oldest first.
    pub restarts: Vec<(u64, Option<Digest>)>,
    /// The process manager's restart count when it was first read after a planned start.
    pub restart_count_baseline: Option<u64>,
    /// When the new process was first found to have exited during verification.
    pub first_exit_ms: Option<u64>,
    /// The database restarted after verification, and has not been healthy since.
    pub has_unreported_restart: bool,
    /// When the database was last seen catching up with its group after verification.
    pub catching_up_ms: u64,
    /// Consecutive probes that showed the expected state.
    pub good_probes: u32,
    /// Consecutive probes that showed the expected binary with an unexpected version.
    pub wrong_versions: u32,
    /// The start of the current unbroken run of healthy or unhealthy probes.
    pub healthy_since_ms: Option<u64>,
    pub unhealthy_since_ms: Option<u64>,
    /// When the database's state first differed from the last report.
    pub differs_since_ms: Option<u64>,
    /// The sequence number of the oldest pending report, and when it was last sent.
    pub last_sent_report: Option<(u64, u64)>,
    /// The prepared binary that this daemon process has verified.
    ///
    /// After a daemon restart, the file is verified again before a permit is requested. On a slow
    /// disk, reading a large binary can outlast the permit's lease.
    pub verified_binary: Option<Digest>,
    /// The ID of the effect for which `Action::Cancel` was sent.
    pub cancelled: Option<u64>,
    /// The work does not continue before this time.
    pub retry_at_ms: u64,
    /// The earliest time to retry saving a copy of the running binary.
    pub backup_retry_at_ms: u64,
    /// The generation after whose failure the database was already started once.
    pub restarted_for: Option<Generation>,
    /// The generation whose failed rollback this daemon has tried to undo.
    pub fallback_for: Option<Generation>,
    /// The plan whose release has failed to start on this host.
    pub failed_start_in: Option<PlanId>,
    /// The data checks have allowed the restore of an earlier binary outside a plan.
    pub is_restore_protected: bool,
    /// That binary did not start, so its next attempt is made without the firewall rules.
    pub has_restore_failed_to_start: bool,
    /// The host had no quorum when the current recovery began.
    pub recovery_began_isolated: bool,
    /// The state to which the recovery returns if the data checks of its restore cannot run.
    pub recovery_before_restore: Option<IsolatedRecovery>,
    /// The earliest time to try that restore again.
    pub restore_retry_at_ms: u64,
    /// When the cluster was last known to commit.
    pub contact_ms: Option<u64>,
    /// When that contact last resumed after a gap.
    pub reconnected_ms: Option<u64>,
    /// What the load balancers have acknowledged, as last received.
    pub balancers: Option<Acknowledgement>,
    pub skipped_waits: BTreeSet<BalancerWait>,
    pub statements: Tracker,
}

impl Memory {
    /// Records an unplanned restart that `probe` revealed.
    pub(crate) fn record_restart(&mut self, probe: &HealthProbe) {
        self.restarts.push((probe.at_ms, probe.database.digest));
        let surplus = self.restarts.len().saturating_sub(RESTART_HISTORY_LEN);
        self.restarts.drain(..surplus);
    }

    /// Whether the probed binary has recently exited unexpectedly.
    pub(crate) fn has_crashed(&self, probe: &HealthProbe) -> bool {
        self.restarts.iter().any(|(at_ms, digest)| {
            *digest == probe.database.digest
                && probe.at_ms.saturating_sub(*at_ms) < CRASH_LOOP_WINDOW.0
        })
    }

    /// Marks the probe as unhealthy if the database is in a crash loop.
    ///
    /// A crash-looping database is up most of the time, so plans would otherwise treat it as
    /// healthy. Only crashes of the running binary count, so that a bad release cannot fail the
    /// rollback that replaces it.
    pub fn flag_crash_loop(&self, mut probe: HealthProbe) -> HealthProbe {
        if probe.database.healthy && self.is_crash_looping(&probe) {
            probe.database.healthy = false;
            let reason = "restarted unexpectedly twice within a minute; unhealthy until it stays up for one minute";
            probe.detail = Some(reason.to_owned());
        }
        probe
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn is_crash_looping(&self, probe: &HealthProbe) -> bool {
        let restart_times = self.restarts.iter();
        let restart_times = restart_times.filter(|(_, digest)| *digest == probe.database.digest);
        let restart_times: Vec<u64> = restart_times.map(|(at_ms, _)| *at_ms).collect();
        match restart_times[..] {
            [.., previous, last] => {
                last.saturating_sub(previous) <= CRASH_LOOP_WINDOW.0
                    && probe.at_ms.saturating_sub(last) < CRASH_LOOP_WINDOW.0
            }
            _ => false,
        }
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

    /// Returns the probe interval and the probe timeout. The plan's interval applies from
    /// `Verifying` on.
    pub fn probe_timing(&self) -> (Millis, Millis) {
        let deadlines = self.ledger.work.as_ref().map(|work| &work.intent.deadlines);
        let verifying = self
            .ledger
            .step()
            .is_some_and(|step| step >= Step::Verifying);
        let timeout = deadlines.map_or(PROBE_TIMEOUT, |deadlines| deadlines.health_timeout);
        match deadlines.filter(|_| verifying) {
            Some(deadlines) => {
                let interval = deadlines.health_interval;
                (
                    self.startup_probe_interval()
                        .or(self.rollback_probe_interval())
                        .map_or(interval, |it| it.min(interval)),
                    timeout,
                )
            }
            None => (PROBE_INTERVAL, timeout),
        }
    }

    /// Returns the interval while the new process does not respond yet. It grows, so that waiting for
    /// the next probe adds about a fortieth to the time of the start.
    fn startup_probe_interval(&self) -> Option<Millis> {
        let (work, probe) = (self.ledger.work.as_ref()?, self.memory.probe.as_ref()?);
        let interval = Millis(probe.at_ms.saturating_sub(work.since_ms) / 40);
        (work.phase == Phase::At(Step::Verifying) && !probe.responds())
            .then(|| interval.max(STARTUP_PROBE_INTERVAL))
    }

    /// Returns the interval in a rollback whose clients wait, unless the operator has set one. Only a
    /// new release needs time in which to crash before clients reach it.
    fn rollback_probe_interval(&self) -> Option<Millis> {
        let (work, probe) = (self.ledger.work.as_ref()?, self.memory.probe.as_ref()?);
        let deadlines = &work.intent.deadlines;
        let is_urgent = work.is_rollback() && self.ledger.holds_writes && probe.database.healthy;
        (is_urgent
            && self.memory.good_probes < deadlines.health_successes
            && deadlines.health_interval == Deadlines::default().health_interval)
            .then_some(STARTUP_PROBE_INTERVAL)
    }

    /// Returns the next time after `now_ms` at which a timed wait ends, if there is one.
    pub fn next_wakeup_ms(&self, now_ms: u64) -> Option<u64> {
        let retry_ms = Some(self.memory.retry_at_ms);
        let times = [retry_ms, self.wait_ends_ms()].into_iter().flatten();
        times.filter(|due_ms| *due_ms > now_ms).min()
    }

    /// Returns when the current step's timed wait ends: the drain grace period, the settling time
    /// after the node is ready, or the soak.
    fn wait_ends_ms(&self) -> Option<u64> {
        let work = self.ledger.work.as_ref()?;
        let Phase::At(step) = work.phase else {
            return None;
        };
        let deadlines = &work.intent.deadlines;
        let (since_ms, wait) = match step {
            // Load balancers need time to notice that the node is no longer ready.
            Step::Draining if DrainPart::from(work.part) == DrainPart::Drain => {
                (self.ledger.unready_since_ms, deadlines.drain_grace)
            }
            Step::Rejoining if RejoinPart::from(work.part) == RejoinPart::Settle => {
                (work.since_ms, deadlines.ready_settle)
            }
            Step::Soaking => {
                let healthy_since_ms = self.memory.healthy_since_ms?;
                (healthy_since_ms.max(work.since_ms), deadlines.soak)
            }
            _ => return None,
        };
        Some(since_ms.saturating_add(wait.0))
    }
}
