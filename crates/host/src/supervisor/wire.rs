//! The words between daemon and supervisor: one JSON object a line, over the socket in the data directory.
//! Fields may be added, never renamed: a supervisor outlives the daemon's version that started it.

use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::With;
use serde::{Deserialize, Serialize};

use crate::binary::Known;
use crate::process::Life;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum Request {
    Status,
    /// A daemon has begun: a supervisor whose program was replaced becomes the new one, once nothing is being stopped.
    Renew,
    /// The database goes down by one SIGTERM and stays down until it is asked for, or nobody asks for it.
    Stop {
        timeout_ms: u64,
    },
    /// The database comes up and stays up; `expected` is refused when another binary is installed.
    Start {
        expected: Digest,
        with: With,
        /// What the daemon has read there: a large file on a slow disk takes minutes.
        #[serde(default)]
        installed: Option<Known>,
    },
}

impl Request {
    pub fn stop(timeout: Duration) -> Self {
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
    /// The stop goes on; the database was not killed, unless the configuration says so.
    StillStopping,
    /// Nothing was started: the installed binary is not one that may run.
    NotAllowed {
        why: String,
    },
    StartFailed {
        why: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Desired {
    Up,
    Down,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub supervisor_pid: u32,
    pub desired: Desired,
    pub database: Option<Life>,
    /// SIGTERM was sent to the process that runs.
    pub stopping: bool,
    /// Starts after the first in this supervisor's life that nobody asked for.
    pub restarts: u64,
    pub last_exit: Option<Exit>,
    /// Five ends in five minutes; starting goes on.
    pub crash_loop: bool,
    /// Why the database is down although it should be up, or runs another file than the installed one.
    pub problem: Option<String>,
    /// This supervisor's kind started the process that runs; else its settings are its own.
    pub is_ours: bool,
    /// `None`: nobody has compared yet.
    #[serde(default)]
    pub configured: Option<Configured>,
}

/// What the next planned start would bring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Configured {
    AsItRuns,
    Otherwise {
        how: String,
    },
    /// Somebody forgot a quote in the file.
    Unreadable {
        why: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub life: Life,
    /// Both absent: it was found running, and its parent, who alone could tell, is gone.
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub lived_ms: u64,
    /// It had been told to stop.
    pub asked: bool,
}
