//! The transient unit whose `ExecStop=` runs `stop_export` before systemd stops the database.
//!
//! The daemon creates it for the unit in which the process really runs. That is often a login session
//! until the first reboot, even if PM2 has a startup unit. The database's units never refer to this
//! one, so it can neither delay nor fail their start.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_managers::service::systemd::{SECRETS_UNIT_PREFIX, systemctl};
use aegis_updates_host_managers::{Error, run_manager};
use aegis_updates_host_os::process::identity::ProcessIdentity;
use aegis_updates_host_os::process::proc;
use aegis_updates_model::base::digest::Digest;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long the export may take. systemd kills it a little later.
pub const TIME_LIMIT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct StopUnit {
    node: String,
    /// The `systemd-run` command line.
    prefix: Vec<OsString>,
    export: Vec<OsString>,
    failed_at: Mutex<Option<Instant>>,
}

/// The result of an attempt to create the unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arming {
    /// The unit exists, is not wanted, or cannot be created. `doctor` reports the last case.
    Settled,
    /// The database is starting or stopping, so a later attempt may succeed.
    Postponed,
}

/// The units whose stop can end a process.
pub(super) struct Owners(Vec<String>);

/// What systemd has queued for those units.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Jobs {
    pub any: bool,
    pub stop: bool,
}

impl Owners {
    pub fn of(pid: u32) -> Result<Self, Error> {
        let group = proc::control_group(pid)
            .ok_or_else(|| Error::manager("systemd", "cannot read the database's control group"))?;
        // Any unit inside the outermost one belongs to a user's own systemd.
        let unit = group
            .split('/')
            .find(|it| it.ends_with(".service") || it.ends_with(".scope"));
        let unit = unit.filter(|it| *it != "init.scope").map(str::to_owned);
        // This unit runs `pm2 kill`, even if it has not started that PM2.
        let user = proc::environment(pid)
            .filter(|it| it.contains_key("pm_id"))
            .and_then(|mut it| it.remove("username"));
        let user = user.filter(|it| {
            it.chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
        });
        let startup_unit = user.map(|it| format!("pm2-{it}.service"));
        Ok(Self(unit.into_iter().chain(startup_unit).collect()))
    }

    /// Whether systemd is known to have no stop queued for the process.
    pub async fn is_spared(pid: u32) -> bool {
        let jobs = async { Self::of(pid)?.jobs().await };
        jobs.await.is_ok_and(|it| !it.stop)
    }

    async fn jobs(&self) -> Result<Jobs, Error> {
        Ok(self.parse_jobs(&list_jobs().await?))
    }

    /// Whether a service that systemd stops before these units has yet to stop.
    pub async fn has_stopping_clients(&self) -> Result<bool, Error> {
        if self.0.is_empty() {
            return Ok(false);
        }
        let mut command = systemctl();
        command
            .args(["show", "--value", "--property=Before", "--"])
            .args(&self.0);
        let later = run_manager("systemd", command).await?;
        let is_client = |unit: &&str| {
            unit.ends_with(".service")
                && !unit.starts_with(SECRETS_UNIT_PREFIX)
                && self.0.iter().all(|it| it != unit)
        };
        let clients = Vec::from_iter(later.split_whitespace().filter(is_client));
        let list = list_jobs().await?;
        Ok(queued(&list).any(|(unit, stops)| stops && clients.contains(&unit)))
    }

    fn parse_jobs(&self, list: &str) -> Jobs {
        let mut jobs = Jobs::default();
        for (unit, stops) in queued(list) {
            if unit == "shutdown.target" || self.0.iter().any(|it| it == unit) {
                jobs.any = true;
                jobs.stop |= unit == "shutdown.target" || stops;
            }
        }
        jobs
    }
}

async fn list_jobs() -> Result<String, Error> {
    let mut command = systemctl();
    command.args(["list-jobs", "--no-legend", "--full"]);
    run_manager("systemd", command).await
}

/// Returns the unit of each job, and whether the job stops it. A restart becomes a start once its unit
/// has stopped.
fn queued(list: &str) -> impl Iterator<Item = (&str, bool)> {
    list.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (unit, kind) = words.next().zip(words.next())?;
        Some((unit, kind == "stop" || kind.ends_with("restart")))
    })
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

/// This exports nothing, because the database is not stopping.
pub async fn remove(node: &str) -> Result<(), Error> {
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

    /// Stops the unit in the background, so that a plan's stop of the database does not wait for it.
    pub(super) fn disarm(&self) {
        let node = self.node.clone();
        tokio::spawn(async move {
            if let Err(why) = remove(&node).await {
                tracing::debug!(%why, "the export's unit will stop with the database");
            }
        });
    }

    /// Creates the unit for this process, if it is missing.
    pub(super) async fn arm(&self, process: ProcessIdentity) -> Arming {
        let mut failed_at = self.failed_at.lock().await;
        if failed_at.is_some_and(|it| it.elapsed() < RETRY_DELAY) {
            return Arming::Settled;
        }
        let owners = Owners::of(process.pid);
        if !process.is_running() {
            return Arming::Postponed;
        }
        self.create(owners).await.unwrap_or_else(|why| {
            tracing::warn!(%why, "a shutdown will not export the secrets");
            *failed_at = Some(Instant::now());
            Arming::Settled
        })
    }

    async fn create(&self, owners: Result<Owners, Error>) -> Result<Arming, Error> {
        let owners = owners?;
        let units = owners.0.join(" ");
        let settings =
            Digest::of(format!("{:?}", (&units, &self.prefix, &self.export)).as_bytes()).short();
        let description = format!(
            "Export of the secrets of {} before its database stops ({settings})",
            self.node
        );
        if std::fs::read_to_string(unit_file(&self.node)).is_ok_and(|it| it.contains(&description))
        {
            return Ok(Arming::Settled);
        }
        if owners.jobs().await?.any {
            return Ok(Arming::Postponed);
        }
        remove(&self.node).await?;
        let export = Vec::from_iter(self.export.iter().map(|word| format!("{word:?}"))).join(" ");
        let properties = [
            format!("Description={description}"),
            format!("After=network.target {units}"),
            format!("PartOf={units}"),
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
        command.args([
            "--service-type=oneshot",
            "--remain-after-exit",
            "--unit",
            &name(&self.node),
            "true",
        ]);
        run_manager("systemd", command)
            .await
            .map(|_| Arming::Settled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_control_group_is_no_evidence() {
        assert!(Owners::of(u32::MAX).is_err());
        assert!(!Owners::is_spared(u32::MAX).await);
    }

    #[test]
    fn only_a_shutdown_or_a_stop_of_an_owner_counts() {
        for (list, any, stop) in [
            ("7 other.service stop running", false, false),
            ("7 db.service start running", true, false),
            ("7 db.service restart waiting", true, true),
            ("7 shutdown.target start waiting", true, true),
        ] {
            assert_eq!(
                Owners(vec!["db.service".to_owned()]).parse_jobs(list),
                Jobs { any, stop }
            );
        }
    }
}
