//! Restarts the services that depend on the database after an update.
//!
//! systemd stops a unit's dependents together with it, but starts them again only as part of a
//! single `systemctl restart`. An update stops and starts the database separately, so it records
//! the active dependents before the stop and starts them itself.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{ProcessIdentity, files, json_file, proc, run_blocking, since_boot_ms};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::service::backend::ServiceBackend;

/// How long a new database process must run before the record is dropped. Until then, a bad release
/// can still crash and take the dependents down again.
const STABLE_AFTER_MS: u64 = 600_000;

/// The file that lists the dependents to start. It survives a daemon restart.
pub(crate) struct Dependents(PathBuf);

#[derive(Default, Serialize, Deserialize)]
struct Record {
    units: BTreeSet<String>,
    /// The database process for which the units are known to have been started.
    started_for: Option<ProcessIdentity>,
    /// Whether that process has been asked to stop since.
    is_stopping: bool,
}

impl Dependents {
    pub(crate) fn new(directory: &Path) -> Self {
        Self(directory.join("dependents.json"))
    }

    /// Records the active dependents. Call it before stopping `running`, the database's process.
    pub(crate) async fn record(
        &self,
        backend: &dyn ServiceBackend,
        running: Option<ProcessIdentity>,
    ) -> Result<(), Error> {
        let mut units = backend.active_dependents().await?;
        // Keep earlier units if they went down with the database, and were not stopped on purpose.
        let earlier = self
            .read()
            .await
            .filter(|earlier| earlier.is_stopping || earlier.started_for != running);
        // Units that are down already must also start if this stop fails.
        let started_for =
            running.filter(|_| earlier.as_ref().is_none_or(|it| it.started_for.is_some()));
        units.extend(earlier.unwrap_or_default().units);
        self.write(Record {
            units,
            started_for,
            is_stopping: true,
        })
        .await
    }

    /// Stops the active dependents while `running` still serves them. The next `start` undoes that,
    /// even if the database is never stopped.
    pub(crate) async fn stop(
        &self,
        backend: &dyn ServiceBackend,
        running: ProcessIdentity,
    ) -> Result<(), Error> {
        self.record(backend, Some(running)).await?;
        let Some(record) = self.read().await else {
            return Ok(());
        };
        let units = record.units.clone();
        self.write(Record {
            started_for: None,
            ..record
        })
        .await?;
        backend.stop_dependents(&units).await
    }

    /// Starts the recorded dependents once for each new database process.
    pub(crate) async fn start(
        &self,
        backend: &dyn ServiceBackend,
        running: ProcessIdentity,
    ) -> Result<(), Error> {
        let Some(Record {
            units,
            started_for,
            is_stopping,
        }) = self.read().await
        else {
            return Ok(());
        };
        if started_for != Some(running) {
            // Try only once. Repeating the request would also restart units that an operator stopped.
            match backend.start_dependents(&units).await {
                Ok(()) => tracing::info!(?units, "started the units that depend on the database"),
                Err(error) => {
                    tracing::error!(?units, %error, "failed to start a unit that depends on the database")
                }
            }
            return self
                .write(Record {
                    units,
                    started_for: Some(running),
                    is_stopping: false,
                })
                .await;
        }
        let is_stable = proc::start_ms(running.pid)
            .is_some_and(|start_ms| since_boot_ms() > start_ms + STABLE_AFTER_MS);
        if is_stable && !is_stopping {
            self.write(Record::default()).await?;
        }
        Ok(())
    }

    async fn read(&self) -> Option<Record> {
        let path = self.0.clone();
        run_blocking(move || json_file::read(&path)).await.ok()?
    }

    /// Removes the file if the record has no units.
    async fn write(&self, record: Record) -> Result<(), Error> {
        let path = self.0.clone();
        let written = run_blocking(move || match (record.units.is_empty(), path.exists()) {
            (false, _) => json_file::write(&path, &record),
            (true, true) => files::remove_durably(&path),
            (true, false) => Ok(()),
        });
        written.await.map_err(Error::Io)
    }
}
