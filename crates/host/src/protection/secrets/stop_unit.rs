//! Manages the *stop unit*: a transient systemd unit that exports the database's secrets when the host
//! shuts down. Aegis forgets its secrets when it restarts.
//!
//! The stop unit runs nothing while it is active. It is `PartOf=` and `After=` the database's units, so
//! systemd stops it before them. Its `ExecStop=` then runs the export (the `stop_export` module) while
//! the database still serves. To *arm* the stop unit is to create it, and to *disarm* it is to remove it.
//!
//! "The database's units" are the systemd units in which its process runs now. Under PM2, that is often the
//! login session from which an operator started PM2, and not the unit that starts PM2 at boot. The
//! database's units have no dependency on the stop unit, so the stop unit cannot delay or fail their start.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_managers::systemd::{SECRETS_UNIT_PREFIX, systemctl};
use aegis_updates_host_managers::{ManagerError, OwningUnits, run_manager};
use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::base::digest::Digest;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long the export may take. systemd kills an export that is still running three seconds later.
pub const TIME_LIMIT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Creates and removes one node's stop unit.
pub struct StopUnit {
    node: String,
    /// The start of the command that creates the stop unit: `systemd-run` and its first arguments.
    prefix: Vec<OsString>,
    /// The command line of `ExecStop=`.
    export: Vec<OsString>,
    /// When the creation last failed. The next attempt waits for `RETRY_DELAY`.
    failed_at: Mutex<Option<Instant>>,
}

/// Whether the caller should soon repeat its attempt to create the stop unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arming {
    /// No prompt retry is needed: the stop unit exists, the host does not use one, or the creation has
    /// failed. After a failure, `aegis-updates doctor` reports that the stop unit is missing.
    Settled,
    /// The database is starting or stopping, so a later attempt may succeed.
    Postponed,
}

fn name(node: &str) -> String {
    format!("{SECRETS_UNIT_PREFIX}{node}.service")
}

fn unit_file(node: &str) -> PathBuf {
    PathBuf::from("/run/systemd/transient").join(name(node))
}

pub fn exists(node: &str) -> bool {
    unit_file(node).exists()
}

/// Removes the stop unit by stopping it, because systemd deletes a stopped transient unit. That runs the
/// export command, but that command exports nothing unless the database is stopping too.
pub async fn remove(node: &str) -> Result<(), ManagerError> {
    if !exists(node) {
        return Ok(());
    }
    let mut command = systemctl();
    command.args(["stop", &name(node)]);
    run_manager("systemd", command).await.map(drop)
}

impl StopUnit {
    /// `export` is the command line that runs `stop_export`.
    pub fn new(node: String, prefix: Vec<OsString>, export: Vec<OsString>) -> Self {
        Self {
            node,
            prefix,
            export,
            failed_at: Mutex::default(),
        }
    }

    /// Removes the stop unit before a plan stops the database, because the plan exports the secrets itself.
    /// The removal runs in the background, so that the plan does not wait for it.
    pub(super) fn disarm(&self) {
        let node = self.node.clone();
        tokio::spawn(async move {
            if let Err(why) = remove(&node).await {
                tracing::debug!(%why, "the export's unit will stop with the database");
            }
        });
    }

    /// Creates the stop unit for the database's `process`. Does nothing if a stop unit with the right
    /// settings exists, or if an attempt has failed within the last `RETRY_DELAY`.
    pub(super) async fn arm(&self, process: ProcessIdentity) -> Arming {
        let mut failed_at = self.failed_at.lock().await;
        if failed_at.is_some_and(|it| it.elapsed() < RETRY_DELAY) {
            return Arming::Settled;
        }
        let owners = OwningUnits::of(process.pid);
        // If the process has exited, `owners` may be an error, or the units of a process that reuses the
        // PID.
        if !process.is_running() {
            return Arming::Postponed;
        }
        self.create(owners).await.unwrap_or_else(|why| {
            tracing::warn!(%why, "a shutdown will not export the secrets");
            *failed_at = Some(Instant::now());
            Arming::Settled
        })
    }

    /// Creates the stop unit, or replaces one that has other settings. `owners` are the database's units.
    async fn create(
        &self,
        owners: Result<OwningUnits, ManagerError>,
    ) -> Result<Arming, ManagerError> {
        let owners = owners?;
        let units = owners.names().join(" ");
        let description = self.description(&units);
        let existing = std::fs::read_to_string(unit_file(&self.node));
        if existing.is_ok_and(|it| it.contains(&description)) {
            return Ok(Arming::Settled);
        }
        // Try again later if systemd is starting or stopping one of the database's units.
        if owners.jobs().await?.any {
            return Ok(Arming::Postponed);
        }
        remove(&self.node).await?;
        run_manager("systemd", self.creation_command(&units, &description)).await?;
        Ok(Arming::Settled)
    }

    /// Returns the unit's description. It includes a digest of the settings, so an existing stop unit with
    /// the same description can stay.
    fn description(&self, units: &str) -> String {
        let settings = format!("{:?}", (units, &self.prefix, &self.export));
        let digest = Digest::of(settings.as_bytes()).short();
        format!(
            "Export of the secrets of {} before its database stops ({digest})",
            self.node
        )
    }

    fn creation_command(&self, units: &str, description: &str) -> Command {
        let export = Vec::from_iter(self.export.iter().map(|word| format!("{word:?}"))).join(" ");
        let properties = [
            format!("Description={description}"),
            format!("After=network.target {units}"),
            format!("PartOf={units}"),
            // With `-`, a failed export does not mark the unit as failed.
            format!("ExecStop=-{export}"),
            format!("TimeoutStopSec={}", TIME_LIMIT.as_secs() + 3),
            "KillSignal=SIGKILL".to_owned(),
            "StartLimitIntervalSec=0".to_owned(),
        ];
        let mut words = self.prefix.iter();
        let mut command = Command::new(words.next().cloned().unwrap_or_default());
        command
            .args(words)
            .args(properties.map(|it| format!("--property={it}")));
        // The unit's start command is `true`. It exits at once, and `--remain-after-exit` keeps the unit
        // active.
        command.args([
            "--service-type=oneshot",
            "--remain-after-exit",
            "--unit",
            &name(&self.node),
            "true",
        ]);
        command
    }
}
