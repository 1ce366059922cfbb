//! The ledger: the state that a host writes to disk so that it can resume an update after a crash.
//! It holds the current work, the progress on it, and the reports not yet delivered.
//!
//! The ledger is plain data, which the daemon stores on `Action::Persist`. Volatile state is in
//! `memory`.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{Generation, NodeName};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::intent::{Goal, Intent, PermitKind};
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Rejoin, Report,
};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::statements::Baseline;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::data_checks::Protection;
use super::data_loss::DataCopyRecord;
use super::exit_rollback::RollbackAtExit;
use super::fence::LastAttempt;
use super::input::{Failure, Process};
use super::part::Part;
use super::reports;
use super::requested_stop::RequestedStop;
use super::runs::Runs;

/// The state that must survive a crash of the daemon or the host.
///
/// Times are boot-time milliseconds of `boot`. `advance` resets them after a reboot.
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
    /// The number of the newest permit attempt, of any kind.
    #[serde(rename = "attempts")]
    pub last_permit_attempt: u64,
    /// The sequence number of the newest report.
    pub sequence: u64,
    /// Reports that have not appeared in the log yet, oldest first. A sequence number is never
    /// reused for a different report.
    pub outbox: Vec<Observation>,
    /// The losses that the cluster has recorded, and no operator has acknowledged. `cluster recover`
    /// can discard them, so a host that rejoins reports those that the cluster lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorded_losses: Vec<LostData>,
    /// The ID of the newest effect.
    #[serde(rename = "acts")]
    pub last_effect_id: u64,
    /// The running effect. It is persisted before the effect starts, so a restarted daemon knows
    /// what may have happened.
    #[serde(rename = "flight")]
    pub in_flight: Option<InFlightEffect>,
    /// Whether the agent allows client traffic to the database.
    pub ready: bool,
    /// When `ready` last became false.
    #[serde(rename = "unready_ms")]
    pub unready_since_ms: u64,
    /// The database was told to drain, and no undrain has succeeded since.
    pub drained: bool,
    /// The binary that is, or may be, copied next to the install path, ready to be renamed into
    /// place.
    pub prepared: Option<Digest>,
    /// The agent replaced the installed binary and has not started a process from it yet.
    pub swapped: bool,
    /// A binary that was installed for a restore from a database backup that is not complete yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "unrestored")]
    pub awaiting_restore: Option<Digest>,
    /// The newest data-directory copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "copied")]
    pub data_copy: Option<DataCopyRecord>,
    /// Writes that peers replicated while the database was down may be stored, waiting for a
    /// replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_writes: bool,
    /// The database may have been restarted, and its data has not been compared since. The node
    /// stays out of rotation while this is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// Why the last comparison failed. The node stays out of rotation while this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_data: Option<String>,
    /// The last good binary, to which recovery returns. Normally the last one that was seen
    /// healthy.
    #[serde(rename = "good")]
    pub last_good: Option<Binary>,
    /// The binary most recently saved as a backup, which is independent of the installed file.
    #[serde(default)]
    #[serde(rename = "kept")]
    pub backed_up: Option<Digest>,
    /// A binary that was installed outside aegis-updates.
    #[serde(default)]
    #[serde(rename = "foreign")]
    pub external_binary: Option<Digest>,
    /// An externally installed binary that an operator accepted.
    #[serde(default)]
    pub accepted: Option<Digest>,
    /// The expected process and binaries. Any difference is an external change.
    #[serde(rename = "known")]
    pub expected: KnownDatabase,
    /// The database state in the newest report.
    pub reported: Option<Database>,
    /// The progress of a recovery outside a plan. It limits recovery to one attempt per isolation.
    #[serde(rename = "alone")]
    pub recovery: Option<IsolatedRecovery>,
    /// The database's latest processes, and how each one ended.
    #[serde(flatten)]
    pub runs: Runs,
    /// A refused rollback that the process's next exit allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_at_exit: Option<RollbackAtExit>,
    /// An operator's stop during a plan, until the database is back.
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
    #[serde(rename = "ask")]
    pub permit_attempt: Option<PermitAttempt>,
    /// The work has passed its commit point: only this host's answer or a rollback ends it. Set
    /// before the rename, so that a crash cannot hide a swap.
    #[serde(rename = "acted")]
    pub past_commit_point: bool,
    /// The part (substep) of the phase that runs next.
    pub part: Part,
    /// Failed attempts at the current part.
    #[serde(rename = "tries")]
    pub failed_attempts: u32,
    /// The latest failure, until the step has handled it.
    pub failure: Option<Failure>,
    /// The process that the restart must replace.
    pub replaces: Option<Process>,
    /// The binary that was using the data when the work first reached its commit point.
    #[serde(default)]
    #[serde(rename = "ran")]
    pub previous_binary: Option<Digest>,
    /// In a rollback, the binary to reinstall if the target does not start. See `fallback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_binary: Option<Digest>,
    /// Each peer's `last_seen` time for this node while the database was down. A later value shows
    /// that the node has rejoined.
    #[serde(rename = "marks")]
    pub peer_baselines: Option<BTreeMap<String, Option<u64>>>,
    /// How the node was found to have rejoined its peers. `None` until then.
    pub rejoin: Option<Rejoin>,
    /// How the data is protected during the restart. `None` until `DataEffect::Protect` has run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
    /// The clients' statements before the update, until the last judgement has been reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement_baseline: Option<Baseline>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<LastAttempt>,
}

/// The phase that a generation's work is in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No step has started. An update waits here for its drain permit.
    Accepted,
    /// The step is running.
    At(Step),
    /// Returning the node to rotation unchanged. The answer, if any, is reported afterwards.
    #[serde(rename = "PuttingBack")]
    Reverting(Option<IntentResult>),
    /// The work has ended. `database` is the state included in the newest report of the answer.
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

/// The part of the machine that started an effect and handles its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EffectOwner {
    Work,
    /// Cleanup outside any work, such as an undrain.
    #[serde(rename = "Tidying")]
    Cleanup,
    /// Recovery outside a plan. See `isolation`.
    #[serde(rename = "Alone")]
    IsolatedRecovery,
}

/// The database's expected identity. A field is `None` if it has not been probed since the agent
/// changed it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDatabase {
    pub process: Option<Process>,
    pub digest: Option<Digest>,
    pub installed: Option<Digest>,
}

/// The progress of a recovery that the host performs outside a plan, usually because it has no
/// quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IsolatedRecovery {
    /// The installed binary was started at this time.
    Started { at_ms: u64 },
    /// The earlier binary `digest` is being restored, and `part` runs next.
    Restoring { part: Part, digest: Digest },
    /// The database recovered after the swap, so the running binary is being reinstalled.
    Undoing { part: Part, digest: Digest },
    /// The database recovered before it was stopped. A brief relapse does not start another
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
            sequence: 0,
            outbox: Vec::new(),
            recorded_losses: Vec::new(),
            last_effect_id: 0,
            in_flight: None,
            ready: true,
            unready_since_ms: 0,
            drained: false,
            prepared: None,
            swapped: false,
            awaiting_restore: None,
            data_copy: None,
            holds_writes: false,
            is_unverified: false,
            missing_data: None,
            last_good: None,
            backed_up: None,
            external_binary: None,
            accepted: None,
            expected: KnownDatabase::default(),
            reported: None,
            recovery: None,
            runs: Runs::default(),
            rollback_at_exit: None,
            requested_stop: None,
        }
    }

    /// Converts the ledger for a host that rejoins as a new member. Generations and reports start
    /// over. Facts about the host's files and database are kept, including unacknowledged losses.
    pub fn reset_for_new_member(self) -> Self {
        let work = self.work.and_then(Work::interrupted);
        // Sequence number 0 counts as applied, so these are sent only if the cluster lacks them.
        let recorded = self.recorded_losses.into_iter().map(|loss| Observation {
            node: self.node.clone(),
            generation: Generation::default(),
            sequence: 0,
            database: Database::default(),
            report: Report::Noticed(Notice::DataLost(loss)),
            outlook: None,
        });
        let mut outbox = Vec::from_iter(recorded.chain(self.outbox));
        outbox.retain(reports::is_loss);
        for loss in &mut outbox {
            loss.generation = Generation::default();
            // The first binary that a new member reports decides whether it returns to its plan.
            loss.database = Database::default();
        }
        Self {
            sequence: outbox.last().map_or(0, |newest| newest.sequence),
            outbox,
            swapped: self.swapped && work.is_some(),
            work,
            boot: self.boot,
            ready: self.ready,
            unready_since_ms: self.unready_since_ms,
            drained: self.drained,
            prepared: self.prepared,
            awaiting_restore: self.awaiting_restore,
            data_copy: self.data_copy,
            holds_writes: self.holds_writes,
            is_unverified: self.is_unverified,
            missing_data: self.missing_data,
            last_good: self.last_good,
            backed_up: self.backed_up,
            external_binary: self.external_binary,
            accepted: self.accepted,
            expected: self.expected,
            runs: self.runs,
            rollback_at_exit: self.rollback_at_exit,
            ..Self::new(self.node)
        }
    }

    /// Returns the losses that no operator has acknowledged, whether or not the cluster has them.
    pub fn unacknowledged_losses(&self) -> impl Iterator<Item = &LostData> {
        let undelivered = self.outbox.iter().filter_map(reports::loss_in);
        self.recorded_losses.iter().chain(undelivered)
    }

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

    /// Returns the binaries that may be started without a permit if they are installed. The one that
    /// last ran comes first.
    ///
    /// Once a binary has run, another one is listed only if a plan, a recovery or an operator has
    /// chosen it. The previous one may not read the data any more (R15).
    pub fn startable_binaries(&self) -> Vec<Digest> {
        let mut known = self.known_binaries();
        if let Some(last) = self.expected.digest.filter(|_| !known.is_empty()) {
            let work = self.work.as_ref();
            let target = work.and_then(|it| it.intent.goal.target_binary());
            let installed = self
                .expected
                .installed
                .filter(|it| self.external_binary != Some(*it));
            let chosen = [target.map(|it| it.digest), installed, self.accepted];
            known.retain(|it| *it != last && chosen.contains(&Some(*it)));
            known.insert(0, last);
        }
        known
    }

    /// Returns the binaries that have run here or that a plan has verified. It omits the rollback
    /// target of an irreversible update, which could corrupt the migrated data.
    fn known_binaries(&self) -> Vec<Digest> {
        let last_good_digest = self
            .last_good
            .as_ref()
            .map(|last_good_digest| last_good_digest.digest);
        let goal = self.work.as_ref().map(|work| &work.intent.goal);
        let target_digest = goal
            .and_then(Goal::target_binary)
            .map(|binary| binary.digest);
        let rollback_digest = goal.and_then(|goal| match goal {
            Goal::Update {
                rollback_target,
                irreversible: false,
                ..
            } => Some(rollback_target.digest),
            _ => None,
        });
        let mut allowed = Vec::new();
        for digest in [
            last_good_digest,
            target_digest,
            rollback_digest,
            self.work.as_ref().and_then(|work| work.working_binary),
            self.accepted,
        ]
        .into_iter()
        .flatten()
        {
            if !allowed.contains(&digest) {
                allowed.push(digest);
            }
        }
        allowed
    }

    /// Returns the binaries that must not be pruned from this host.
    ///
    /// This includes the staged target. A node can wait hours for its update, and a release that an
    /// earlier plan staged would otherwise be pruned as the oldest file.
    pub fn needed_binaries(&self) -> BTreeSet<Digest> {
        let staged = self.work.as_ref().and_then(|work| match &work.intent.goal {
            Goal::Stage { target, .. } => Some(target.digest),
            _ => None,
        });
        let in_use = [
            self.expected.digest,
            self.expected.installed,
            self.backed_up,
            staged,
        ];
        let known = self.known_binaries().into_iter();
        known.chain(in_use.into_iter().flatten()).collect()
    }
}

impl Work {
    /// Turns a restart that was not verified into a failure, which no generation of the new member
    /// reports. The host then starts the installed binary through the data checks, and does not take it
    /// for a good one.
    fn interrupted(mut self) -> Option<Self> {
        if let Phase::At(step @ (Step::Swapping | Step::Restarting | Step::Verifying)) = self.phase
        {
            let detail = "the node was removed during its restart".to_owned();
            let answer = IntentResult::Failed {
                step,
                class: Class::Unreachable,
                detail,
            };
            self.phase = Phase::Answered {
                answer,
                database: Database::default(),
            };
        }
        self.intent.generation = Generation::default();
        let has_failed = matches!(
            self.phase,
            Phase::Answered {
                answer: IntentResult::Failed { .. },
                ..
            }
        );
        (has_failed && self.past_commit_point && !self.intent.hard_fork).then_some(self)
    }

    pub const fn is_answered(&self) -> bool {
        matches!(self.phase, Phase::Answered { .. })
    }
}
