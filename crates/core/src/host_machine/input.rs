//! What the host's machine is told: the log's word, what was seen, what came of an action, and time.
//! Everything but `Done` and the refusals is a level: told again at will, the same word changes nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data_checks::DataOutcome;
use crate::base::digest::Digest;
use crate::base::ids::Generation;
use crate::fleet::intent::{Intent, Permit};
use crate::fleet::node::{Answered, Node};
use crate::fleet::observation::Database;
use crate::plans::plan::Plan;

/// The boot-time clock (it counts while the host sleeps) and which boot it belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// SHA-256 of the kernel's boot id: times of another boot mean nothing.
    pub boot: Digest,
    pub ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The daemon started and holds the executor's lock, so that no older action is running. An action
    /// in the ledger may have been done, half done, or not done. The first input of every life.
    Restarted,
    /// Time passed. Several times a second.
    Tick,
    /// This member's applied state about this node: on every change, and now and then without one.
    Applied(Applied),
    HealthProbe(HealthProbe),
    /// What came of `Action::Run`. Exactly one for each, but none for those of an earlier life.
    Done(Done),
    /// The log, or the leader, refused this permit, or nobody could be asked. A permit that was granted
    /// shows in `Applied`.
    PermitRefused {
        permit: Permit,
        reason: String,
    },
    /// The log refused this report. A report that was accepted, or could not be delivered, needs no word.
    ReportRefused {
        sequence: u64,
    },
    /// This host put something right that no plan asked for, as the log should tell.
    Mended {
        detail: String,
    },
    /// When this host last had proof that the group commits (a commit, or a leader's heartbeat in a term
    /// it leads); the daemon's start if it had none. On the boot-time clock, with every tick or so.
    Contact {
        at_ms: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The newest generation given, also after its intent was removed.
    pub generation: Generation,
    pub intent: Option<Intent>,
    /// The intent's plan is live.
    pub live: bool,
    /// Accepted permits that are not answered.
    pub open: Vec<Permit>,
    pub answered: Option<Answered>,
    /// The newest report that was applied.
    pub sequence: u64,
    /// What somebody else installed, and an operator accepted.
    #[serde(default)]
    pub accepted: Option<Digest>,
    /// Nothing is done to its database but what keeps it up.
    pub watched: bool,
    /// In a hard fork: another node has not proven itself yet, so no client may reach this one.
    pub others_behind: bool,
    /// The time of a drain has passed.
    pub drain_over: bool,
}

/// The database as this host sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthProbe {
    /// When the look began, on the boot-time clock.
    pub at_ms: u64,
    pub database: Database,
    /// The database itself says that it is healthy, whether or not its process was found. Clients go by this.
    #[serde(default)]
    pub answers: bool,
    /// Why its process could not be looked at, or is not where the configuration says. Then only `answers` counts, and
    /// nothing is done to the database.
    #[serde(default)]
    pub unseen: Option<String>,
    /// `None` when no process runs.
    pub process: Option<Process>,
    /// Why it is not healthy, for people.
    pub detail: Option<String>,
    /// Clients need not wait until the other databases see it again.
    #[serde(default)]
    pub serves_alone: bool,
    #[serde(default)]
    pub managed: Managed,
}

/// What the database's process manager says of it, besides whether it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Managed {
    /// Who it is, for people, as in `systemd (aegis.service)`.
    pub name: String,
    /// A person stopped the database there: it stays stopped.
    pub is_held: bool,
    /// Why a restart needs a person's word first: the database would come back as something that no rollback undoes.
    pub drift: Option<String>,
    /// What changes with the next planned start, as configured.
    pub pending: Option<String>,
    /// What needs somebody, though the database may look well.
    pub trouble: Option<String>,
    /// How its log is read, for people.
    #[serde(default)]
    pub log: String,
    /// How often it has started the database again by itself, since it last began to count.
    #[serde(default)]
    pub restarts: u64,
}

/// One life of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// Start time as the kernel counts it: with the pid it names one process for ever.
    pub started: u64,
    /// Our own supervisor keeps it: a new pid after a crash is no unknown hand.
    pub kept: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Done {
    /// Of the `Action::Run`.
    pub id: u64,
    pub result: Result<Gave, Failure>,
}

/// What an action gave besides having been done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Gave {
    Nothing,
    /// `Effect::Start`: the new process and the digest of its executable.
    Started {
        process: Process,
        digest: Digest,
    },
    /// `Effect::AskPeers`: every *other healthy* database by name, with the `last_seen` it gives for this
    /// node on its own clock, or `None` when it does not list it. Empty when there is no other healthy
    /// one, or the adapter has no peers to ask.
    Peers(BTreeMap<String, Option<u64>>),
    Data(DataOutcome),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// Another try may help.
    Passing,
    /// Another try would give the same: a wrong digest, another architecture.
    Lasting,
    DiskFull,
    /// The action's own time is over.
    TimedOut,
    /// `not_after_ms` had passed before anything was done.
    Lapsed,
    /// `Action::Cancel` was obeyed.
    Cancelled,
}

impl Applied {
    /// `plan`: that of its newest intent.
    pub fn of(node: &Node, plan: Option<&Plan>, drain_over: bool) -> Self {
        let live = plan.is_some_and(|plan| plan.status.is_live());
        Self {
            drain_over,
            others_behind: plan.is_some_and(|plan| plan.has_others_behind(&node.name)),
            generation: node.generation,
            intent: node.intent.clone(),
            live,
            open: node.open.clone(),
            answered: node.answered.clone(),
            sequence: node.sequence,
            accepted: node.accepted,
            watched: node.watched,
        }
    }
}

impl Failure {
    pub fn cancelled() -> Self {
        Self::new(FailureKind::Cancelled, "cancelled before completion")
    }

    pub fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
        }
    }
}
