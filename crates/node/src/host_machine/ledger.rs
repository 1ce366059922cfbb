//! The ledger: the state that a host writes to disk so that it can resume an update after a crash.
//! It holds the current work, the progress on it, and the reports not yet delivered.
//!
//! The *commit point* is the rename (swap) of the new binary into place. Before it, the work can be
//! abandoned without changing the node.
//!
//! The ledger is plain data, which the daemon stores on `Action::Persist`. State that need not survive
//! a crash is in the module `memory`.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, HookName, NodeName};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::intent::{Goal, Intent, PermitKind};
use aegis_updates_model::fleet::observation::{Database, IntentResult, Observation};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::statements::Baseline;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::binaries::Binaries;
use super::data_checks::DataVerification;
use super::data_loss::DataCopyRecord;
use super::exit_rollback::RollbackAtExit;
use super::input::Process;
use super::part::{Part, Progress, RestorePart, UndoPart};
use super::rejoin::PeerEvidence;
use super::reports;
use super::reports::Reported;
use super::requested_stop::RequestedStop;
use super::restart::Restart;
use super::rotation::Rotation;
use super::runs::Runs;

/// The state that must survive a crash of the daemon or the host.
///
/// Times are milliseconds since the boot that `boot` identifies, and `advance` resets them after a
/// reboot. The `serde` attributes keep the stored JSON one flat object, with the names that every
/// release has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The name of this host's node.
    pub node: NodeName,
    /// Identifies the boot to which the stored times refer.
    pub boot: Option<Digest>,
    /// The newest accepted generation. Lower ones are ignored, so that a stale intent cannot run.
    #[serde(rename = "newest")]
    pub newest_generation: Generation,
    /// The current or most recently finished work.
    pub work: Option<Work>,
    /// The number of the host's newest request for a permit to drain or restart. Each attempt gets a new
    /// one.
    #[serde(rename = "attempts")]
    pub last_permit_attempt: u64,
    /// What the host has reported so far, including the sequence number of its newest report.
    #[serde(flatten)]
    pub reports: Reported,
    /// Reports that have not appeared in the log yet, oldest first. A sequence number is never
    /// reused for a different report.
    pub outbox: Vec<Observation>,
    /// The ID of the newest effect.
    #[serde(rename = "acts")]
    pub last_effect_id: u64,
    /// The running effect. It is persisted before the effect starts, so a restarted daemon knows
    /// what may have happened.
    #[serde(rename = "flight")]
    pub in_flight: Option<InFlightEffect>,
    /// Whether load balancers may send clients to the node.
    #[serde(flatten)]
    pub rotation: Rotation,
    /// The binaries that the host has prepared, swapped in or saved for a rollback.
    #[serde(flatten)]
    pub binaries: Binaries,
    /// Whether the data has passed the checks after the last restart.
    #[serde(flatten)]
    pub data: DataVerification,
    /// The newest data-directory copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "copied")]
    pub data_copy: Option<DataCopyRecord>,
    /// The process and binaries that the host expects to find. Any difference is a change made outside
    /// aegis-updates.
    #[serde(rename = "known")]
    pub expected: KnownDatabase,
    /// The progress of an attempt to recover an unhealthy database outside a plan. It is stored so that the
    /// host makes only one attempt each time it loses contact with the quorum.
    #[serde(rename = "alone")]
    pub recovery: Option<IsolatedRecovery>,
    /// The database's latest processes, and how each one ended.
    #[serde(flatten)]
    pub runs: Runs,
    /// An automatic rollback that the host has postponed, because stopping the database would lose data
    /// that exists only in memory. The rollback runs when the database next exits, because that data is
    /// then gone anyway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_at_exit: Option<RollbackAtExit>,
    /// Set if an operator has stopped the database during a plan, until the database runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_stop: Option<RequestedStop>,
}

/// The host's progress on its newest generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    pub intent: Intent,
    pub phase: Phase,
    /// When the phase was entered.
    pub since_ms: u64,
    /// The newest request for a permit.
    #[serde(rename = "ask")]
    pub permit_attempt: Option<PermitAttempt>,
    /// The work has passed its commit point, so the leader can no longer just withdraw it: only this
    /// host's answer or a rollback ends it. Set before the rename, so that a crash cannot hide a swap.
    #[serde(rename = "acted")]
    pub past_commit_point: bool,
    /// Which part of the current phase runs next, and how often that part has failed.
    #[serde(flatten)]
    pub progress: Progress,
    #[serde(flatten)]
    pub restart: Restart,
    /// What the other databases have reported about this one since its restart.
    #[serde(flatten)]
    pub peers: PeerEvidence,
    /// The database's counts of executed and failed statements from before the update. The host compares
    /// later counts with them, to see whether the new release fails more statements. Cleared once the host
    /// has reported its final comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement_baseline: Option<Baseline>,
}

/// The phase that a generation's work is in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No step has started. An update waits here for its drain permit.
    Accepted,
    /// The step is running.
    At(Step),
    /// The work was abandoned before its commit point, and the node is returning to rotation unchanged. The
    /// value is the answer, if any, that the host reports once the node is back.
    #[serde(rename = "PuttingBack")]
    Reverting(Option<IntentResult>),
    /// The work has ended. `database` is the database's state as it was last reported with the answer.
    Answered {
        answer: IntentResult,
        database: Database,
    },
}

/// The newest request for a permit, the short lease that allows a disruptive step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitAttempt {
    pub kind: PermitKind,
    pub attempt: u64,
    /// When this attempt was sent, or `None` if that was before a reboot.
    pub sent_ms: Option<u64>,
    /// When the first attempt at this permit was sent.
    #[serde(rename = "first_ms")]
    pub first_sent_ms: u64,
    /// Why this attempt was rejected.
    #[serde(rename = "refused")]
    pub rejection: Option<String>,
    /// Why the most recently rejected earlier attempt was rejected.
    #[serde(rename = "last_refused")]
    pub previous_rejection: Option<String>,
}

/// An effect that has started and has not returned a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlightEffect {
    pub id: u64,
    #[serde(rename = "act")]
    pub effect: Effect,
    pub owner: EffectOwner,
}

/// The part of the host state machine that started an effect and handles its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EffectOwner {
    Work,
    /// Cleanup outside any work, such as an undrain.
    #[serde(rename = "Tidying")]
    Cleanup,
    /// A recovery outside a plan, which the module `isolation` runs.
    #[serde(rename = "Alone")]
    IsolatedRecovery,
}

/// The process and binaries that the host expects a probe to find. A field is `None` if the host has
/// changed it and has not probed it since.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDatabase {
    pub process: Option<Process>,
    /// The binary that the process runs.
    pub digest: Option<Digest>,
    /// The binary at the install path.
    pub installed: Option<Digest>,
}

/// The progress of a recovery that the host performs outside a plan, usually because it has no quorum.
/// The host first starts a database that is down. If that does not help, it *restores* an earlier
/// binary: it swaps that binary in, and restarts the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IsolatedRecovery {
    /// The installed binary was started at this time.
    Started { at_ms: u64 },
    /// The earlier binary `digest` is being restored, and `part` runs next.
    Restoring { part: RestorePart, digest: Digest },
    /// The database recovered after the earlier binary was swapped in, but before it was stopped. The
    /// host is therefore reinstalling the binary that is running.
    Undoing { part: UndoPart, digest: Digest },
    /// The database recovered, so the restore was abandoned. A brief relapse does not start another
    /// restore, which would swap the binary back and forth.
    Healed,
    /// The restore was attempted or was not possible. The host takes no further action.
    Restored,
}

impl Ledger {
    pub fn new(node: NodeName) -> Self {
        Self {
            node,
            boot: None,
            newest_generation: Generation::default(),
            work: None,
            last_permit_attempt: 0,
            reports: Reported::default(),
            outbox: Vec::new(),
            last_effect_id: 0,
            in_flight: None,
            rotation: Rotation::default(),
            binaries: Binaries::default(),
            data: DataVerification::default(),
            data_copy: None,
            expected: KnownDatabase::default(),
            recovery: None,
            runs: Runs::default(),
            rollback_at_exit: None,
            requested_stop: None,
        }
    }

    /// Returns the losses that no operator has acknowledged, whether or not the cluster has them.
    pub fn unacknowledged_losses(&self) -> impl Iterator<Item = &LostData> {
        let undelivered = self.outbox.iter().filter_map(reports::loss_in);
        self.reports.recorded_losses.iter().chain(undelivered)
    }

    pub(super) fn has_unfinished_work(&self) -> bool {
        self.work.as_ref().is_some_and(|work| !work.is_answered())
    }

    /// Whether unfinished work has passed its commit point.
    pub(super) fn is_committed(&self) -> bool {
        self.work.as_ref().is_some_and(Work::is_committed)
    }

    /// Whether the latest work has failed after its commit point, so the node may need a rollback.
    pub(super) fn has_failed_after_commit_point(&self) -> bool {
        let work = self.work.as_ref();
        work.is_some_and(Work::has_failed_after_commit_point)
    }

    /// Whether the host is restoring an earlier binary outside a plan.
    pub(super) const fn is_restoring(&self) -> bool {
        matches!(self.recovery, Some(IsolatedRecovery::Restoring { .. }))
    }

    /// Returns the current step, for display and health samples.
    pub fn step(&self) -> Option<Step> {
        match self.work.as_ref()?.phase {
            Phase::At(step) => Some(step),
            _ => None,
        }
    }
}

impl Work {
    pub fn new(intent: Intent, now_ms: u64) -> Self {
        Self {
            intent,
            phase: Phase::Accepted,
            since_ms: now_ms,
            permit_attempt: None,
            past_commit_point: false,
            progress: Progress::at(Part::FIRST),
            restart: Restart::default(),
            peers: PeerEvidence::default(),
            statement_baseline: None,
        }
    }

    /// Returns the result, once the work has ended.
    pub const fn answer(&self) -> Option<&IntentResult> {
        match &self.phase {
            Phase::Answered { answer, .. } => Some(answer),
            Phase::Accepted | Phase::At(_) | Phase::Reverting(_) => None,
        }
    }

    pub const fn is_answered(&self) -> bool {
        self.answer().is_some()
    }

    /// Whether the work has passed its commit point and has not ended.
    pub(super) const fn is_committed(&self) -> bool {
        self.past_commit_point && !self.is_answered()
    }

    pub(super) const fn has_failed_after_commit_point(&self) -> bool {
        self.past_commit_point && matches!(self.answer(), Some(IntentResult::Failed { .. }))
    }

    /// Whether the work is a rollback, either within its plan or of a plan that has ended.
    pub const fn is_rollback(&self) -> bool {
        matches!(
            self.intent.goal,
            Goal::Rollback { .. }
                | Goal::Update {
                    is_rollback_plan: true,
                    ..
                }
        )
    }

    /// Whether the work is the staging with which a rollback begins. It has no URL, because it uses a saved
    /// binary. The only other staging without a URL is that of a plan that restarts the current binary.
    pub(super) const fn stages_rollback(&self) -> bool {
        matches!(self.intent.goal, Goal::Stage { url: None, .. }) && !self.intent.restart
    }

    /// Returns the hooks to run. A rollback runs none, so that a broken hook cannot block it.
    pub fn hooks(&self) -> Vec<HookName> {
        if self.is_rollback() {
            Vec::new()
        } else {
            self.intent.hooks.clone()
        }
    }

    /// Whether an operator has drained the node for maintenance.
    pub fn is_drained(&self) -> bool {
        self.phase == Phase::At(Step::Drained)
    }

    /// Returns the binary that an update or a rollback installs.
    pub(super) fn target_digest(&self) -> Option<Digest> {
        self.intent.goal.target_binary().map(|target| target.digest)
    }

    /// Whether the host may decide on its own to change this node's binary again, or to repeat its
    /// start. It may not in a hard fork, in which all nodes must run the same version, or if a database
    /// backup has replaced the data.
    pub(super) const fn is_independent(&self) -> bool {
        !self.intent.hard_fork && self.intent.backup_to_restore.is_none()
    }
}
