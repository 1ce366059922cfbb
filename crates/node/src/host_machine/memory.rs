//! `Host`, the complete state of the state machine that updates one database host, and `Memory`, its volatile
//! part.
//!
//! `Memory` holds the latest health probe, counters and retry times. It is lost when the daemon exits, and
//! rebuilt from new inputs.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;

use super::cleanup::Cleanup;
use super::contact::Contact;
use super::crash_loop::UnplannedRestart;
use super::exits::ExitWatch;
use super::health_streak::HealthStreak;
use super::input::{AppliedState, HealthProbe};
use super::ledger::Ledger;
use super::reports::ReportTimers;
use super::restore::RecoveryAttempt;
use super::rotation::Balancers;
use super::statements::Tracker;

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
}
