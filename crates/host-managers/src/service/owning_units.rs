//! Finds the systemd units whose stop ends the database's process under any manager, and the jobs that
//! are queued for them.

use aegis_updates_host_os::proc;

use super::systemd::{SECRETS_UNIT_PREFIX, systemctl};
use crate::commands::run;
use crate::error::Error;

/// The units whose stop can end a process.
pub struct OwningUnits(Vec<String>);

/// What systemd has queued for those units.
#[derive(Debug, Default, PartialEq)]
pub struct QueuedJobs {
    pub any: bool,
    pub stop: bool,
}

impl OwningUnits {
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

    pub fn names(&self) -> &[String] {
        &self.0
    }

    /// Whether systemd is known to have no stop queued for the process.
    pub async fn is_spared(pid: u32) -> bool {
        let jobs = async { Self::of(pid)?.jobs().await };
        jobs.await.is_ok_and(|it| !it.stop)
    }

    pub async fn jobs(&self) -> Result<QueuedJobs, Error> {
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
        let later = run("systemd", command).await?;
        let is_client = |unit: &&str| {
            unit.ends_with(".service")
                && !unit.starts_with(SECRETS_UNIT_PREFIX)
                && self.0.iter().all(|it| it != unit)
        };
        let clients = Vec::from_iter(later.split_whitespace().filter(is_client));
        let list = list_jobs().await?;
        Ok(queued(&list).any(|(unit, stops)| stops && clients.contains(&unit)))
    }

    fn parse_jobs(&self, list: &str) -> QueuedJobs {
        let mut jobs = QueuedJobs::default();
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
    run("systemd", command).await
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_control_group_is_no_evidence() {
        assert!(OwningUnits::of(u32::MAX).is_err());
        assert!(!OwningUnits::is_spared(u32::MAX).await);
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
                OwningUnits(vec!["db.service".to_owned()]).parse_jobs(list),
                QueuedJobs { any, stop }
            );
        }
    }
}
