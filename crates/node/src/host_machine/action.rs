//! The outputs of the host state machine (`advance`), which decides each step of a node's update
//! but performs no I/O.
//!
//! An `Action` is an instruction to the driver, the daemon's loop around `advance`. An `Effect` is
//! one operation on the host, which the executor performs. Only `advance` decides when an effect
//! runs and what follows it.
//!
//! The *ledger* is the state machine's durable state. Its *outbox* holds the reports that the cluster has
//! yet to acknowledge. The *adapter* is the client for the database's API, and a *hook* is a command that
//! the operator has configured. A *database backup* is a saved state of the data, whereas `BackUp` and
//! `CheckBackup` concern the saved copy of a binary.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{HookName, PlanId};
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::plans::spec::Binary;
use serde::{Deserialize, Serialize};

use super::data_effect::DataEffect;

/// An instruction to the driver. The driver must perform a list of actions in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write and fsync the ledger before performing any later action. It appears at most once in a
    /// list, always first, and is omitted if the only change is that acknowledged reports left the
    /// outbox.
    Persist,
    /// Allow or forbid client traffic. Takes effect before the next action and lasts until the next
    /// `SetReady`. `/ready` succeeds only if this is set *and* the database is healthy.
    SetReady(bool),
    /// Probe the database now instead of at the next interval.
    HealthProbe,
    /// Propose a report to the Raft log. Losing the proposal is harmless, because `advance` resends it
    /// until this host's replica of the cluster state shows the report's sequence number.
    Propose(Observation),
    /// Request the leader's permit to drain or restart the database. The leader appends the permit to the
    /// log only if its safety checks pass. Losing the request is harmless, because `advance` repeats it.
    RequestPermit(Permit),
    /// Run an effect. Only one is in flight on a host, and it ends with one `Input::EffectDone`
    /// that has the same ID.
    Run { id: u64, effect: Effect },
    /// Ask the running effect to end early. It still ends with an `EffectDone`. An effect that
    /// cannot be interrupted runs to completion.
    Cancel { id: u64 },
}

/// One operation on the host. Every effect is idempotent: it succeeds if its result is already in
/// place, so it can safely be repeated after a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Downloads the binary, verifies it, checks that it runs on this host, and stores it under its
    /// digest.
    Stage {
        target: Binary,
        /// The version that the database last reported.
        running: Option<String>,
        url: String,
        /// Also check that this host can copy the data directory.
        back_up_data: bool,
        /// Also check that the database can hand in-flight client work to its next process.
        #[serde(default)]
        #[serde(rename = "delegates")]
        hands_over_work: bool,
        /// Also check that the host's configuration defines these hooks.
        #[serde(default)]
        hooks: Vec<HookName>,
        timeout: Millis,
    },
    /// Checks that a rollback can use this binary: `BackUp` has saved it, and the file matches its
    /// digest.
    CheckBackup {
        digest: Digest,
        /// Also check that this host can restore the database backup with this name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<String>,
    },
    /// Drains the database through its adapter, then runs the configured drain hooks.
    Drain {
        #[serde(default)]
        hooks: Vec<HookName>,
        timeout: Millis,
    },
    /// Waits until no client connections remain. Fails with `TimedOut` after the timeout.
    WaitDrained {
        timeout: Millis,
        /// Wait only for the requests in progress and for the connections of load balancers. Other
        /// clients may stay connected, because the firewall makes them wait during the restart.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        only_running: bool,
    },
    /// Reverses `Drain`. It must also succeed if the process that was drained has exited since.
    Undrain,
    /// Flushes the database through its adapter. Does nothing if the database flushes when it
    /// stops.
    Flush {
        timeout: Millis,
        /// Save in-flight client work for the next process.
        #[serde(default)]
        #[serde(rename = "delegates")]
        hands_over_work: bool,
        /// Do not flush, but export the data that exists only in the process's memory, such as secrets.
        /// This is set before an operator stops the database, as for a reboot, and before a database
        /// backup replaces its files. The effect returns `EffectOutput::Data` if the database can hold
        /// such data.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        for_reboot: bool,
    },
    /// Ensures that a verified copy of this binary is saved, copying it from `/proc/PID/exe` if
    /// necessary.
    BackUp { digest: Digest, timeout: Millis },
    /// Writes a verified copy of the binary beside the install path, with the old file's
    /// attributes.
    Prepare {
        digest: Digest,
        from: BinarySource,
        timeout: Millis,
    },
    /// Removes the file that `Prepare` wrote.
    RemovePrepared,
    /// Atomically renames the prepared file over the install path. `not_after_ms` is when the restart's
    /// permit expires, on the boot-time clock. After that time the effect changes nothing and fails with
    /// `LeaseExpired`, so a host that was frozen cannot use an old permit.
    Swap {
        digest: Digest,
        not_after_ms: Option<u64>,
        /// Install the file without execute permission, so that nothing can start it before
        /// `Start`, even after a crash or a reboot.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        locked: bool,
    },
    /// Removes or restores the installed binary's execute permission. A running process is unaffected.
    SetStartLock { is_locked: bool },
    /// Stops the database and waits for it to exit. The built-in supervisor does not restart it.
    /// With `stays_down`, an external process manager does not either.
    Stop { timeout: Millis, stays_down: bool },
    /// Starts the installed binary, which must have this digest. `timeout` covers the appearance of
    /// the process, not its health. Before the start, `copy` requests a data-directory copy and
    /// `restore` requests a restore from a database backup.
    Start {
        digest: Digest,
        #[serde(rename = "with")]
        launch_config: LaunchConfig,
        copy: Option<DataCopy>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<Restore>,
        /// During a restart, firewall rules keep clients out. If even a rollback cannot start the
        /// database, those rules may be the cause, so its last attempt sets this flag to remove them
        /// first. They are removed only if the data files were written by the binary that is being
        /// started.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        steps_aside: bool,
        timeout: Millis,
    },
    /// Runs one of the data checks. Returns `EffectOutput::Data`.
    Data(DataEffect),
    /// Asks the other databases when they last saw this one. Returns `EffectOutput::Peers`.
    AskPeers { timeout: Millis },
    /// Runs the plan's hooks and the host's configured checks against the running database. A
    /// `Permanent` failure means that a check failed. Any other failure means that there is no
    /// result.
    Check {
        #[serde(default)]
        hooks: Vec<HookName>,
        timeout: Millis,
    },
}

/// A request to copy the data directory while the database is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataCopy {
    /// The binary whose data format the copy has.
    #[serde(rename = "of")]
    pub binary: Digest,
    /// The plan that needs the copy. Only one copy is made per plan, however often the start is retried.
    pub plan: PlanId,
    pub timeout: Millis,
}

/// A request to replace the data with a database backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub backup: String,
    pub timeout: Millis,
}

/// Selects the settings and the data with which a database starts. The choice of settings (arguments and
/// environment) applies only if aegis-updates supplies them, and not systemd or PM2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LaunchConfig {
    /// The current configuration, applied for this plan.
    Configured { plan: PlanId },
    /// For a rollback: the settings and data that this binary last ran with, because an older binary may
    /// not support the newest arguments or data format. `plan` is the plan that is being rolled back. If
    /// that plan restarted the same binary with new settings, the settings from before the plan apply.
    #[serde(rename = "before")]
    Previous { plan: Option<PlanId> },
}

/// Where `Effect::Prepare` copies the binary from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BinarySource {
    /// The file that `Stage` downloaded.
    Staged,
    /// The file that `BackUp` saved.
    Backup,
    /// The executable of the running process, `/proc/PID/exe`.
    Running,
}

impl Effect {
    /// Whether the effect can be interrupted at any point.
    ///
    /// That is safe for effects that only wait or send requests. Effects that write files or start
    /// or stop a process run to completion. Otherwise they could keep changing the host after `advance`
    /// considers them finished.
    pub const fn is_interruptible(&self) -> bool {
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
            | Self::SetStartLock { .. }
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
            Self::SetStartLock { .. } => "set_start_lock",
            Self::Stop { .. } => "stop",
            Self::Start { .. } => "start",
            Self::Data(effect) => effect.name(),
            Self::AskPeers { .. } => "ask_peers",
            Self::Check { .. } => "check",
        }
    }
}
