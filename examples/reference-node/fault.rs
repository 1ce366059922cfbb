//! The faults that tests can inject into the reference node, the stand-in database. A fault is
//! built into a release or set on a running node.
//!
//! This file defines the faults, their text form, and the switch that holds the active one. Each
//! fault is implemented in the module whose behavior it affects.

use std::fmt;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::trailer::Release;

/// A way to misbehave. The text form is `kind` or `kind=argument`, with times in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    None,
    CrashAtStart,
    /// Opens another port, as a database may for its peers, but never its client port.
    HangAtStart,
    /// Healthy for `ms`, then exits with status 1 without saving.
    ExitAfter {
        ms: u64,
    },
    /// Healthy for `ms`, then `/health` returns 503.
    UnhealthyAfter {
        ms: u64,
    },
    /// `/health` returns `reported` instead of the release's version.
    WrongVersion {
        reported: String,
    },
    /// Ignores SIGTERM and SIGINT.
    IgnoreTerm,
    /// After the node exits, a child process holds the listening socket for `ms`.
    KeepPort {
        ms: u64,
    },
    /// Waits `ms` after a stop signal before it saves and exits.
    SlowStop {
        ms: u64,
    },
    /// `/health` returns 503.
    NeverHealthy,
    /// `/health` returns 200 with invalid JSON.
    GarbageHealth,
    /// Alternates between healthy and unhealthy every `period_ms`.
    Flapping {
        period_ms: u64,
    },
    /// `/health` passes while every write fails.
    LyingHealth,
    /// Delays each `/health` response by `ms`.
    SlowHealth {
        ms: u64,
    },
    /// Rewrites the data so that a release without this fault refuses to open it.
    ChangesFormat,
    /// Deletes the first document at every start.
    LosesDocuments,
    /// Rewrites the documents in a form that other releases skip without an error.
    CompressesDocuments,
    /// `/health` passes while the routes that count data return 503.
    DataRoutesFail,
}

impl Fault {
    /// Returns true if the fault takes effect during startup, and so cannot be enabled on a running
    /// node.
    pub fn acts_only_at_start(&self) -> bool {
        matches!(
            self,
            Self::CrashAtStart
                | Self::HangAtStart
                | Self::ChangesFormat
                | Self::LosesDocuments
                | Self::CompressesDocuments
        )
    }

    /// Returns the fault that `release` has on this node at start number `start`, counted from 1.
    pub fn from_release(release: &Release, node_id: &str, start: u64) -> Result<Self, String> {
        let fault = release.fault.parse()?;
        let on_this_node =
            release.only_nodes.is_empty() || release.only_nodes.iter().any(|id| id == node_id);
        Ok(if on_this_node && start >= release.from_start {
            fault
        } else {
            Self::None
        })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, argument) = match text.split_once('=') {
            Some((kind, argument)) => (kind, Some(argument)),
            None => (text, None),
        };
        let ms = |default: u64| match argument {
            None => Ok(default),
            Some(argument) => argument.parse().map_err(|_| {
                format!("`{argument}` is not a number of milliseconds in the fault `{text}`")
            }),
        };
        let fault = match kind {
            "exit-after" => Self::ExitAfter { ms: ms(30_000)? },
            "unhealthy-after" => Self::UnhealthyAfter { ms: ms(30_000)? },
            "wrong-version" => Self::WrongVersion {
                reported: argument.unwrap_or("0.0.0-wrong").to_owned(),
            },
            "keep-port" => Self::KeepPort { ms: ms(30_000)? },
            "slow-stop" => Self::SlowStop { ms: ms(10_000)? },
            "flapping" => Self::Flapping {
                period_ms: ms(1_000)?.max(1),
            },
            "slow-health" => Self::SlowHealth { ms: ms(10_000)? },
            _ if argument.is_some() => {
                return Err(format!(
                    "the fault `{kind}` takes no argument, or is unknown"
                ));
            }
            "none" => Self::None,
            "crash-at-start" => Self::CrashAtStart,
            "hang-at-start" => Self::HangAtStart,
            "ignore-term" => Self::IgnoreTerm,
            "never-healthy" => Self::NeverHealthy,
            "garbage-health" => Self::GarbageHealth,
            "lying-health" => Self::LyingHealth,
            "loses-documents" => Self::LosesDocuments,
            "compresses-documents" => Self::CompressesDocuments,
            "data-routes-fail" => Self::DataRoutesFail,
            "changes-format" => Self::ChangesFormat,
            _ => return Err(format!("`{kind}` is not a fault; see --help for the list")),
        };
        Ok(fault)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::CrashAtStart => f.write_str("crash-at-start"),
            Self::HangAtStart => f.write_str("hang-at-start"),
            Self::ExitAfter { ms } => write!(f, "exit-after={ms}"),
            Self::UnhealthyAfter { ms } => write!(f, "unhealthy-after={ms}"),
            Self::WrongVersion { reported } => write!(f, "wrong-version={reported}"),
            Self::IgnoreTerm => f.write_str("ignore-term"),
            Self::KeepPort { ms } => write!(f, "keep-port={ms}"),
            Self::SlowStop { ms } => write!(f, "slow-stop={ms}"),
            Self::NeverHealthy => f.write_str("never-healthy"),
            Self::GarbageHealth => f.write_str("garbage-health"),
            Self::Flapping { period_ms } => write!(f, "flapping={period_ms}"),
            Self::LyingHealth => f.write_str("lying-health"),
            Self::SlowHealth { ms } => write!(f, "slow-health={ms}"),
            Self::LosesDocuments => f.write_str("loses-documents"),
            Self::CompressesDocuments => f.write_str("compresses-documents"),
            Self::DataRoutesFail => f.write_str("data-routes-fail"),
            Self::ChangesFormat => f.write_str("changes-format"),
        }
    }
}

/// The active fault of a running node. `POST /fault` changes it.
pub struct FaultSwitch {
    active: Mutex<(Fault, Instant)>,
}

impl FaultSwitch {
    pub fn new(fault: Fault) -> Self {
        Self {
            active: Mutex::new((fault, Instant::now())),
        }
    }

    /// Returns the fault and how long it has been active.
    pub fn read(&self) -> (Fault, Duration) {
        let active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
        (active.0.clone(), active.1.elapsed())
    }

    pub fn set(&self, fault: Fault) {
        *self.active.lock().unwrap_or_else(PoisonError::into_inner) = (fault, Instant::now());
    }
}
