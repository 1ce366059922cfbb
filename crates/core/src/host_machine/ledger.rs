//! What a host must not forget: its newest generation, how far it came, what it reported. Plain data; the
//! driver writes it to disk. What may be forgotten is in `memory`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::data_checks::Protection;
use super::input::{Failure, Process};
use super::written::Copied;
use crate::base::digest::Digest;
use crate::base::ids::{Generation, NodeName};
use crate::fleet::intent::{Goal, Intent, PermitKind};
use crate::fleet::observation::{Answer, Database, Observation, Rejoin};
use crate::plans::progress::Step;
use crate::plans::spec::Binary;

/// Times are boot-time milliseconds of `boot`; `advance` carries them over to another boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    pub node: NodeName,
    pub boot: Option<Digest>,
    /// The newest generation accepted; a lower one is refused.
    pub newest: Generation,
    pub work: Option<Work>,
    /// The newest attempt at any permit.
    pub attempts: u64,
    /// The newest report.
    pub sequence: u64,
    /// Reports the log does not show yet, oldest first. One sequence never has two contents.
    pub outbox: Vec<Observation>,
    /// The newest act's id.
    pub acts: u64,
    /// Written before the act is done, taken out after it ended.
    pub flight: Option<Flight>,
    /// This daemon lets the database take traffic.
    pub ready: bool,
    /// When `ready` went off.
    pub unready_ms: u64,
    /// The adapter was told to drain, and not yet to undrain.
    pub drained: bool,
    /// Lies verified beside the install path.
    pub prepared: Option<Digest>,
    /// This machine renamed over the install path, and no process was started from it yet.
    pub swapped: bool,
    /// Installed for data that are still to be restored from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unrestored: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<Copied>,
    /// Replicated writes may be stored and waiting for a replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_writes: bool,
    /// The node has been out of rotation ever since its last inventory before a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_quiesced: bool,
    /// What the database lacked after its restart. It stays out of rotation while this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_data: Option<String>,
    /// The last binary that was seen healthy.
    pub good: Option<Binary>,
    /// It lies among the backups, whatever becomes of the installed file.
    #[serde(default)]
    pub kept: Option<Digest>,
    /// What somebody else installed, and whether an operator accepted it.
    #[serde(default)]
    pub foreign: Option<Digest>,
    #[serde(default)]
    pub accepted: Option<Digest>,
    /// The database as this machine left it: any other is somebody else's work.
    pub known: Known,
    /// The database of the newest report.
    pub reported: Option<Database>,
    /// What was done without quorum, once per isolation.
    pub alone: Option<Alone>,
}

/// The newest generation's work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    pub intent: Intent,
    pub phase: Phase,
    /// When the phase was entered.
    pub since_ms: u64,
    pub ask: Option<Ask>,
    /// Set before the rename: from here only this host's answer or a rollback ends the work.
    pub acted: bool,
    /// Parts of the phase that are done; each phase counts its own.
    pub part: u8,
    /// Failed tries of the part in hand, and how the last one ended when that is still to be judged.
    pub tries: u32,
    pub failure: Option<Failure>,
    /// The process the restart must replace.
    pub replaces: Option<Process>,
    /// The program that had the data when the work first crossed the boundary.
    #[serde(default)]
    pub ran: Option<Digest>,
    /// What peers said while the database was down; their `last_seen` must grow from here.
    pub marks: Option<BTreeMap<String, Option<u64>>>,
    pub rejoin: Option<Rejoin>,
    /// `None` until `DataEffect::Protect` has run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<Protection>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Accepted; nothing was done. A grant waits here for its drain permit.
    Accepted,
    At(Step),
    /// Install path as the running file, undrained, ready; then the answer, if one is due.
    PuttingBack(Option<Answer>),
    /// `database`: what the newest report of this answer carried.
    Answered {
        answer: Answer,
        database: Database,
    },
}

/// The newest attempt at a permit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    pub kind: PermitKind,
    pub attempt: u64,
    /// When this attempt was sent; `None` when that was in another boot.
    pub sent_ms: Option<u64>,
    /// When this permit was first asked for.
    pub first_ms: u64,
    /// Why the newest attempt was refused.
    pub refused: Option<String>,
    /// Why an older one was.
    pub last_refused: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flight {
    pub id: u64,
    pub act: Effect,
    pub owner: Owner,
}

/// Who asked for an act, and gets its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    Work,
    /// Undraining outside any work.
    Tidying,
    /// What a host does by itself while it hears nobody.
    Alone,
}

/// `None` = not seen since this machine changed it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    pub process: Option<Process>,
    pub digest: Option<Digest>,
    pub installed: Option<Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Alone {
    /// The install path was started, at this time.
    Started { at_ms: u64 },
    /// The rollback target is being put in place; `part` of it is done.
    Restoring { part: u8, digest: Digest },
    /// It healed after the swap: the file that runs is put in place again.
    Undoing { part: u8, digest: Digest },
    /// It healed before it was stopped. A moment of illness does not begin all that again.
    Healed,
    /// Nothing more is done alone.
    Restored,
}

impl Ledger {
    pub fn new(node: NodeName) -> Self {
        Self {
            node,
            boot: None,
            newest: Generation::default(),
            work: None,
            attempts: 0,
            sequence: 0,
            outbox: Vec::new(),
            acts: 0,
            flight: None,
            ready: true,
            unready_ms: 0,
            drained: false,
            prepared: None,
            swapped: false,
            unrestored: None,
            copied: None,
            holds_writes: false,
            is_quiesced: false,
            missing_data: None,
            good: None,
            kept: None,
            foreign: None,
            accepted: None,
            known: Known::default(),
            reported: None,
            alone: None,
        }
    }

    /// The same host as another member: generations and reports begin anew, what lies on it is as it was.
    pub fn of_new_member(self) -> Self {
        Self {
            boot: self.boot,
            ready: self.ready,
            unready_ms: self.unready_ms,
            drained: self.drained,
            prepared: self.prepared,
            unrestored: self.unrestored,
            copied: self.copied,
            holds_writes: self.holds_writes,
            missing_data: self.missing_data,
            good: self.good,
            kept: self.kept,
            foreign: self.foreign,
            accepted: self.accepted,
            known: self.known,
            ..Self::new(self.node)
        }
    }

    /// The step in hand, for people and samples.
    pub fn step(&self) -> Option<Step> {
        match self.work.as_ref()?.phase {
            Phase::At(step) => Some(step),
            _ => None,
        }
    }

    /// What a supervisor may start without asking anybody, the best first.
    pub fn startable(&self) -> Vec<Digest> {
        let good = self.good.as_ref().map(|good| good.digest);
        let goal = self.work.as_ref().map(|work| &work.intent.goal);
        let wanted = goal.and_then(Goal::wants).map(|binary| binary.digest);
        let target = goal.and_then(|goal| match goal {
            Goal::Update {
                rollback_target,
                irreversible: false,
                ..
            } => Some(rollback_target.digest),
            _ => None,
        });
        let mut allowed = Vec::new();
        for digest in [good, wanted, target, self.accepted].into_iter().flatten() {
            if !allowed.contains(&digest) {
                allowed.push(digest);
            }
        }
        allowed
    }

    /// Binaries that must stay on this host. A node may wait for its turn for hours, and its release was perhaps staged for
    /// an earlier plan: then it is the oldest file there.
    pub fn needed(&self) -> BTreeSet<Digest> {
        let staged = self.work.as_ref().and_then(|work| match &work.intent.goal {
            Goal::Stage { target, .. } => Some(target.digest),
            _ => None,
        });
        let known = [self.known.digest, self.known.installed, self.kept, staged];
        let needed = self.startable().into_iter();
        needed.chain(known.into_iter().flatten()).collect()
    }
}

impl Work {
    pub const fn is_answered(&self) -> bool {
        matches!(self.phase, Phase::Answered { .. })
    }
}
