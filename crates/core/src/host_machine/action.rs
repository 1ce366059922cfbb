//! What the host's machine asks for: single effects, in the order to do them. How they are done is the
//! executor's; when, and what follows, is decided by `advance` alone.

use serde::{Deserialize, Serialize};

use super::data_checks::DataEffect;
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::{NodeName, PlanId};
use crate::fleet::intent::Permit;
use crate::fleet::observation::Observation;
use crate::plans::spec::Binary;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// The ledger changed: write and fsync it. Nothing after this in the list may happen before.
    /// At most one in a list, and then the first. None where only answered reports left the ledger.
    Persist,
    /// Whether this daemon lets the database take traffic: at once, before the next action, and kept until
    /// told otherwise. What `/ready` answers is this *and* the database's health.
    SetReady(bool),
    /// Look at the database now instead of at the next interval.
    HealthProbe,
    /// To the log. Said again until `Applied` shows its sequence, so it may be lost.
    Propose(Observation),
    /// To the leader, who appends it only while its gates hold. May be lost; a newer attempt follows.
    Ask(Permit),
    /// The one effect in flight on this host. Answered by one `Input::Done` with the same id.
    Run { id: u64, act: Effect },
    /// End the running act with this id soon; it is still answered by its `Done`. An act that cannot be
    /// ended early simply ends as it would have.
    Cancel { id: u64 },
}

/// A single effect. Every one first looks whether it is done already, and then succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Download, verify and probe; the file then lies under its digest.
    Stage {
        target: Binary,
        /// The version that the database said last.
        running: Option<String>,
        url: String,
        /// This host could copy the database's data.
        back_up_data: bool,
        /// And its database keeps the work of its clients for the process after it.
        #[serde(default)]
        delegates: bool,
        /// And has these programs.
        #[serde(default)]
        hooks: Vec<NodeName>,
        timeout: Millis,
    },
    /// The target is among the backups and verifies.
    CheckBackup {
        digest: Digest,
        /// And this host could restore the database's backup of this name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<String>,
    },
    /// The adapter's drain, then what the host's own file has run for it.
    Drain {
        #[serde(default)]
        hooks: Vec<NodeName>,
        timeout: Millis,
    },
    /// Until no connections are left; `TimedOut` after the timeout.
    WaitDrained { timeout: Millis },
    /// Ends the drain, also when the process that was drained is gone.
    Undrain,
    /// The adapter's flush; nothing where stopping is the flush.
    Flush {
        timeout: Millis,
        /// What clients have under way is kept for the process after it.
        #[serde(default)]
        delegates: bool,
    },
    /// This binary is kept and verifies; if it is not kept yet it is copied from `/proc/PID/exe`.
    BackUp { digest: Digest, timeout: Millis },
    /// This binary lies verified beside the install path, with the old file's attributes.
    Prepare {
        digest: Digest,
        from: Source,
        timeout: Millis,
    },
    /// No file lies beside the install path.
    RemovePrepared,
    /// Rename the prepared file over the install path. Refused as `Lapsed`, with nothing done, when the
    /// boot-time clock is past `not_after_ms`.
    Swap {
        digest: Digest,
        not_after_ms: Option<u64>,
        /// Nobody can start it before `Start`: not after a crash, nor after a reboot.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        locked: bool,
    },
    /// The database's process has ended, and our own supervisor does not start it again by itself; another manager does
    /// not either where it `stays_down`.
    Stop { timeout: Millis, stays_down: bool },
    /// A new process runs the install path, and its executable has this digest. The time is for the
    /// process to be there, not for its health. `copy`: what is kept of the data before.
    Start {
        digest: Digest,
        with: With,
        copy: Option<DataCopy>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<Restore>,
        timeout: Millis,
    },
    /// A step of the data checks. Gives `Gave::Data`.
    Data(DataEffect),
    /// `Gave::Peers`.
    AskPeers { timeout: Millis },
    /// What the host's own file has run for the plan, and its checks, have nothing against what runs. `Lasting`: one says no;
    /// else nobody can tell.
    Check {
        #[serde(default)]
        hooks: Vec<NodeName>,
        timeout: Millis,
    },
}

/// The database's data as this binary leaves them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataCopy {
    pub of: Digest,
    /// For which one is enough, however often it is tried.
    pub plan: PlanId,
    pub timeout: Millis,
}

/// A backup that the database made takes the place of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub backup: String,
    pub timeout: Millis,
}

/// With which settings a database is started, where this daemon holds them, and on which data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum With {
    /// As they are configured now, for this plan.
    Configured { plan: PlanId },
    /// As this binary ran last: an older one may know neither the newest arguments nor the newest form of the data. What
    /// this plan has started runs as it did before it.
    Before { plan: Option<PlanId> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// What `Stage` left.
    Staged,
    /// What `BackUp` left.
    Backup,
    /// `/proc/PID/exe`.
    Running,
}

impl Effect {
    /// What only waits or talks ends at once when it is dropped. What writes files or moves a process is let
    /// come to its end, so that nothing of it goes on behind the machine's back.
    pub const fn ends_early(&self) -> bool {
        match self {
            Self::Drain { .. }
            | Self::WaitDrained { .. }
            | Self::Flush { .. }
            | Self::AskPeers { .. }
            | Self::Check { .. } => true,
            Self::Stage { .. }
            | Self::CheckBackup { .. }
            | Self::Undrain
            | Self::Data(_)
            | Self::BackUp { .. }
            | Self::Prepare { .. }
            | Self::RemovePrepared
            | Self::Swap { .. }
            | Self::Stop { .. }
            | Self::Start { .. } => false,
        }
    }

    /// The name for logs, coverage and fail points.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Stage { .. } => "stage",
            Self::CheckBackup { .. } => "check_backup",
            Self::Drain { .. } => "drain",
            Self::WaitDrained { .. } => "wait_drained",
            Self::Undrain => "undrain",
            Self::Flush { .. } => "flush",
            Self::BackUp { .. } => "back_up",
            Self::Prepare { .. } => "prepare",
            Self::RemovePrepared => "remove_prepared",
            Self::Swap { .. } => "swap",
            Self::Stop { .. } => "stop",
            Self::Start { .. } => "start",
            Self::Data(effect) => effect.name(),
            Self::AskPeers { .. } => "ask_peers",
            Self::Check { .. } => "check",
        }
    }
}
