//! The protocol between the daemon and the supervisor, the separate process that keeps the database
//! running. Each message is one line of JSON, sent over a Unix socket in the supervisor's directory.
//!
//! The two can be of different versions, because the supervisor outlives the daemon. Fields may be
//! added, but their serialized names must never change.

use std::time::Duration;

use aegis_updates_host_os::{KnownDigest, ProcessIdentity};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::LaunchConfig;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub(crate) enum Request {
    Status,
    /// Asks the supervisor to re-execute itself if the aegis-updates binary has been replaced since it
    /// started. A daemon sends this at startup. The supervisor rejects it while the database is stopping.
    #[serde(rename = "renew")]
    Reexec,
    /// Stops the database, and waits up to `timeout_ms` for its exit. The stop signal is sent only
    /// once, even if the request is repeated. The database stays down until a `Start` arrives or
    /// `SupervisorSettings::auto_start_after` elapses.
    Stop {
        timeout_ms: u64,
    },
    /// Forgets that the stop signal was sent, so that the next `Stop` sends it again to a database that
    /// has ignored it. Has no effect while an earlier `Stop` is still waiting for the exit.
    ForgetStop,
    /// Starts the database and keeps it running. Rejected if the installed binary is not
    /// `expected`.
    Start {
        expected: Digest,
        /// Whether to use the configured arguments and environment, or those with which this binary
        /// last ran. A rollback needs the latter, because an older binary may reject newer arguments.
        #[serde(rename = "with")]
        launch_config: LaunchConfig,
        /// The digest that the daemon has already computed for the installed file. Hashing a large
        /// file again on a slow disk would take minutes.
        #[serde(default)]
        installed: Option<KnownDigest>,
    },
}

impl Request {
    pub(crate) fn stop(timeout: Duration) -> Self {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        Self::Stop { timeout_ms }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    pub outcome: Outcome,
    pub status: Status,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Outcome {
    Done,
    /// The database has not exited yet. After a stop timeout, the supervisor kills it only if
    /// `SupervisorSettings::kill_after_stop_timeout` is set.
    StillStopping,
    /// Nothing was started, because the installed binary is not allowed to run, for example because it
    /// is not the `expected` one.
    NotAllowed {
        why: String,
    },
    StartFailed {
        why: String,
    },
}

/// Whether the supervisor should keep the database running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredState {
    Up,
    Down,
}

/// The state of the supervisor and its database, included in every reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub supervisor_pid: u32,
    pub desired: DesiredState,
    pub database: Option<ProcessIdentity>,
    /// Whether the running process has been sent the stop signal.
    pub stopping: bool,
    /// The number of automatic restarts since this supervisor started.
    pub restarts: u64,
    pub last_exit: Option<ProcessExit>,
    /// Set once the database has failed five times in five minutes. The supervisor still restarts it.
    pub crash_loop: bool,
    /// Why the database is down although it should be up, or why it runs a binary other than the
    /// installed one.
    pub problem: Option<String>,
    /// Whether this supervisor or an earlier one started the running process. If not, the process was
    /// started some other way, and its settings did not come from the configuration.
    #[serde(rename = "is_ours")]
    pub started_by_supervisor: bool,
    /// `None` until the supervisor has first compared its configuration with the running process.
    #[serde(default)]
    #[serde(rename = "configured")]
    pub config_comparison: Option<ConfigComparison>,
}

/// How the configuration compares with the running process, and so what the next planned start
/// would change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum ConfigComparison {
    /// The process matches the configuration.
    #[serde(rename = "as_it_runs")]
    Matches,
    /// The process differs from the configuration.
    #[serde(rename = "otherwise")]
    Differs {
        #[serde(rename = "how")]
        difference: String,
    },
    /// The configuration could not be loaded, for example because of a syntax error.
    Unreadable { why: String },
}

/// How a database process exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessExit {
    /// The process that exited.
    #[serde(rename = "life")]
    pub identity: ProcessIdentity,
    /// `code` and `signal` are both `None` for a process adopted from another parent, because only
    /// the parent can read the exit status.
    pub code: Option<i32>,
    pub signal: Option<i32>,
    #[serde(rename = "lived_ms")]
    pub uptime_ms: u64,
    /// Whether the supervisor had asked the process to stop.
    #[serde(rename = "asked")]
    pub stop_requested: bool,
}
