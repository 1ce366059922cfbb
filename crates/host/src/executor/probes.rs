//! Probes the database's process, installed binary and health endpoint, and builds the health
//! sample for the leader. The agent's state machine interprets the results.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::fleet::observation::Database;
use aegis_updates_core::fleet::view::{Remarks, Sample};
use aegis_updates_core::host_machine::{HealthProbe, Ledger};
use tokio::time::timeout;

use super::process::seen;
use super::{Executor, Places};
use crate::adapter::HealthSample;
use crate::binary::install::start_lock;
use crate::binary::room;
use crate::boot;
use crate::files::off_runtime;
use crate::process::{Error, Running, proc};
use crate::readiness::{State, Switch};

const LOCKED: &str = "the binary is locked until a plan starts the database";

impl Executor {
    /// Runs one health probe. The duration limits how long the database may take to respond.
    pub(super) async fn probe_database(&self, drained: bool, patience: Millis) -> HealthProbe {
        let at_ms = boot::now_ms();
        // Identify the process first, so that a response from a previous process is never
        // attributed to this one.
        let looked = self.look().await;
        let word = self.health(patience).await;
        let (running, installed, unseen) = match looked {
            Ok((None, installed)) if word.healthy => (None, installed, Some(self.hidden())),
            Ok((running, installed)) => {
                let silent = running.as_ref().filter(|_| !word.healthy);
                let unseen = match silent {
                    Some(running) => self.elsewhere(running.life.pid).await,
                    None => None,
                };
                (running, installed, unseen)
            }
            Err(error) => (None, None, Some(error.to_string())),
        };
        let (runs, healthy) = (running.is_some(), word.healthy && running.is_some());
        let managed = self.process.managed().await;
        let is_locked = !runs && self.is_locked().await;
        HealthProbe {
            at_ms,
            database: Database {
                digest: running.as_ref().map(|running| running.digest),
                installed,
                version: word.version.filter(|_| runs || word.healthy),
                healthy,
                drained,
            },
            answers: word.healthy,
            unseen,
            process: running.map(|running| seen(running.life, self.process.restarts())),
            detail: match (runs, managed.is_held) {
                (true, _) => (!healthy).then_some(word.detail),
                (false, _) if is_locked => Some(LOCKED.to_owned()),
                (false, true) => Some(format!("stopped through {}", managed.name)),
                (false, false) => Some("no database process found".to_owned()),
            },
            serves_alone: self.adapter.serves_alone(),
            managed,
        }
    }

    async fn is_locked(&self) -> bool {
        let install = self.places.install.clone();
        off_runtime(move || start_lock::is_locked(&install)).await
    }

    /// Describes the case that a database responds but its process cannot be found.
    fn hidden(&self) -> String {
        let Places { install, port, .. } = &self.places;
        let path = install.program().display();
        format!("a database is responding, but no process running {path} was found on port {port}")
    }

    /// Returns a message if the process listens on a port other than the configured one. Such a
    /// node stays in rotation, because the same wrong port on every host would otherwise drain the
    /// whole cluster.
    async fn elsewhere(&self, pid: u32) -> Option<String> {
        let port = self.places.port;
        let listens = off_runtime(move || proc::listens_elsewhere(pid, port)).await?;
        Some(format!(
            "the database listens on port {listens}, but `database.address` has port {port}; correct the \
             configuration and restart the daemon"
        ))
    }

    /// Returns the running process and the installed binary's digest. An error means that the
    /// process manager or the disk could not be queried, and implies nothing about the database's
    /// health.
    async fn look(&self) -> Result<(Option<Running>, Option<Digest>), Error> {
        let running = Running::find(&*self.process, &self.digests).await?;
        Ok((running, self.installed().await?))
    }

    async fn health(&self, patience: Millis) -> HealthSample {
        let answered = timeout(patience.as_duration(), self.adapter.health()).await;
        answered.unwrap_or_else(|_| HealthSample::sick(format!("no response within {patience}")))
    }

    /// Returns the installed binary's digest, or `None` if the file is missing.
    pub(super) async fn installed(&self) -> Result<Option<Digest>, Error> {
        let (digests, path) = (
            self.digests.clone(),
            self.places.install.program().to_owned(),
        );
        off_runtime(move || match digests.of_path(&path) {
            Ok(digest) => Ok(Some(digest)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(Error::Io(error)),
        })
        .await
    }

    /// Builds the health sample that is sent to the leader every second, from the latest `probe`.
    pub(super) async fn sample_of(
        &self,
        ledger: &Ledger,
        probe: &HealthProbe,
        switch: &Switch,
    ) -> Sample {
        let Database {
            digest,
            installed: _,
            version,
            healthy,
            drained,
        } = probe.database.clone();
        // The leader counts the nodes that serve clients. A database that reports healthy counts
        // even if its process was not found.
        let hidden = probe.unseen.clone().filter(|_| probe.answers);
        let artifacts = self.places.artifacts.clone();
        let room = off_runtime(move || room(&artifacts)).await;
        Sample {
            healthy: healthy || hidden.is_some(),
            version,
            digest,
            ready: switch.now().state == State::Ready,
            drained,
            safe_to_stop: self.adapter.safe_to_stop().await,
            disk_free_bytes: room.map_or(0, |room| room.bytes),
            generation: ledger.newest,
            step: ledger.step(),
            remarks: Remarks {
                unwell: probe.unseen.clone().or(probe.detail.clone()),
                manager: Some(probe.managed.name.clone()).filter(|name| !name.is_empty()),
                pending: probe.managed.pending.clone(),
                trouble: hidden
                    .or(ledger
                        .missing_data
                        .as_ref()
                        .map(|missing| ledger.missing_data_advice(missing)))
                    .or(probe.unseen.clone())
                    .or(probe.managed.drift.clone())
                    .or(probe.managed.trouble.clone())
                    .or_else(|| self.local.trouble(ledger.step()))
                    .or_else(|| switch.forgotten()),
                updater: Some(env!("CARGO_PKG_VERSION").to_owned()),
            },
        }
    }
}
