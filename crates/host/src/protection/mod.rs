//! The data checks, which protect the database's data during a restart. See `docs/data-safety.md`.
//!
//! The daemon runs four steps:
//!
//! 1. `rehearsal` runs the new binary on a copy of the data, and rejects it if records are missing.
//! 2. `restart` counts the records before the stop, and copies or restores files before the start.
//! 3. `compare` counts the records again after the start.
//! 4. `replay` delivers the writes that peers replicated while the database was down.
//!
//! `verdict` makes the decisions without I/O, `state` persists the progress, and `preview` reports
//! which checks apply on this host.
//!
//! Work that needs more privileges than the daemon's sandbox grants runs in a helper process
//! (`helper`): trial runs in private namespaces (`trial`), copies of the data directory (`copies`),
//! and the listener that stores replicated writes (`listener`).

mod compare;
mod copies;
pub mod helper;
mod listener;
pub mod preview;
mod rehearsal;
mod replay;
mod restart;
mod state;
mod trial;
mod verdict;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aegis_updates_core::host_machine::{DataEffect, DataOutcome, Failure, FailureKind};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::helper::Helper;
use super::adapter::Adapter;
use super::install::Install;
use super::process::ProcessManager;
use super::process::launch::{Launch, argument};
use crate::cluster_link::ClusterLink;

/// Reads how the built-in supervisor would start the database now. Returns `None` under any other
/// process manager. Blocking.
pub type ConfiguredLaunch = Arc<dyn Fn() -> Option<Launch> + Send + Sync>;

/// Runs the data checks of one host.
pub struct Protector {
    pub adapter: Arc<Adapter>,
    pub process: Arc<dyn ProcessManager>,
    pub link: Arc<dyn ClusterLink>,
    pub helper: Helper,
    pub install: Install,
    /// Directories that hold binaries by digest.
    pub binaries: Vec<PathBuf>,
    /// `host:port` of the database.
    pub address: String,
    /// The configured data directory. For Aegis, a `--data-dir` argument takes precedence.
    pub data_dir: Option<PathBuf>,
    pub configured_launch: ConfiguredLaunch,
    /// Cleared once this daemon knows that no replicated writes are stored.
    pub may_hold_writes: AtomicBool,
    /// The result of the last rehearsal, for display.
    pub last_rehearsal: watch::Sender<Option<String>>,
}

impl Protector {
    /// Runs one step of the data checks, and logs its notes for the operator.
    pub async fn run(
        &self,
        effect: &DataEffect,
        cancel: &CancellationToken,
    ) -> Result<DataOutcome, Failure> {
        let outcome = match effect {
            DataEffect::Rehearse(task) => {
                let rehearsed = cancel.run_until_cancelled(self.rehearse(task)).await;
                let notes = rehearsed
                    .ok_or_else(Failure::cancelled)?
                    .map_err(permanent_failure)?;
                DataOutcome {
                    notes,
                    ..DataOutcome::default()
                }
            }
            DataEffect::Protect(task) => self.protect(task).await.map_err(permanent_failure)?,
            DataEffect::Compare => self.compare().await?,
            DataEffect::Replay => self.replay().await.map_err(transient_failure)?,
        };
        for note in &outcome.notes {
            tracing::info!(effect = effect.name(), note);
        }
        Ok(outcome)
    }

    /// Returns the data directory of a database that is started with `launch`, if it is known.
    fn data_dir_of(&self, launch: &Launch) -> Option<PathBuf> {
        let from_arguments = argument(&launch.arguments, &["--data-dir", "-d"]);
        let from_arguments = from_arguments.map(|directory| launch.working_dir.join(directory));
        match *self.adapter {
            Adapter::Aegis(_) => from_arguments.or_else(|| self.data_dir.clone()),
            // Another database may give these flags a different meaning.
            Adapter::Http(_) => self.data_dir.clone(),
        }
    }
}

fn permanent_failure(detail: String) -> Failure {
    Failure::new(FailureKind::Permanent, detail)
}

fn transient_failure(detail: String) -> Failure {
    Failure::new(FailureKind::Transient, detail)
}

/// Formats a file error with its cause.
fn describe(error: super::files::Error) -> String {
    format!("{error}: {}", error.source)
}
