//! Queries and controls a database that runs as a systemd unit, using `systemctl`. This is one of
//! the backends of `ExternalManager`.

pub(crate) mod credentials;
mod dependents;
mod drift;
pub(crate) mod drop_in;
mod next_start;
mod ownership;
pub(crate) mod program;
mod properties;
mod reload_flag;
mod setup;
mod start_hold;
mod status;
pub(crate) mod stop_guard;
mod stop_settings;

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_os::{Install, Launch, run_blocking, shell_quote};
use futures_util::future::BoxFuture;
use tokio::process::Command;

pub use self::drift::words;
pub use self::drop_in::drop_in_command;
pub use self::next_start::Sight;
pub use self::ownership::unit_of;
pub(crate) use self::ownership::{find_rival, started_process};
use self::properties::{PROPERTIES, Properties, parse_time_span};
use super::backend::{ServiceBackend, ServiceState, ServiceStatus};
use super::detect::DetectedManager;
use super::relocation::Relocation;
use crate::commands::run;
use crate::error::Error;
use crate::service::change::ServiceChange;
use crate::service::declared::Declared;

/// The daemon creates these units again after every stop. See `stop_unit`.
pub const SECRETS_UNIT_PREFIX: &str = "aegis-updates-secrets-";

pub struct Systemd {
    pub unit: String,
}

impl Systemd {
    /// Takes a unit name such as `aegis.service`. The suffix is optional.
    pub fn new(unit: &str) -> Self {
        let unit = if unit.contains('.') {
            unit.to_owned()
        } else {
            format!("{unit}.service")
        };
        Self { unit }
    }

    async fn run_systemctl(&self, arguments: &[&str]) -> Result<(), Error> {
        let mut command = systemctl();
        command.args(arguments).arg(&self.unit);
        run(&self.name(), command).await.map(drop)
    }

    async fn show(&self, unit: &str, properties: &str) -> Result<Properties, Error> {
        let mut command = systemctl();
        command.args(["show", "--property", properties, "--", unit]);
        let properties = Properties::parse(&run(&self.name(), command).await?);
        Ok(reload_flag::narrow_to_unit(unit, properties).await)
    }

    async fn properties(&self) -> Result<Properties, Error> {
        let properties = self.show(&self.unit, PROPERTIES).await?;
        let why = match properties.get("LoadState") {
            "loaded" => return Ok(properties),
            "masked" => format!(
                "the unit is masked; run `systemctl unmask {}`",
                shell_quote(&self.unit)
            ),
            state => format!("unit not found ({state}); check `database.unit`"),
        };
        Err(Error::manager(self.name(), why))
    }
}

pub fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.env("LC_ALL", "C").arg("--no-pager");
    command
}

impl ServiceBackend for Systemd {
    fn name(&self) -> String {
        format!("systemd ({})", self.unit)
    }

    fn log_command(&self) -> String {
        format!("journalctl -u {}", self.unit)
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<String, Error>> {
        let mut command = Command::new("journalctl");
        command.args(["--no-pager", "--quiet", "--output=cat"]);
        // Unlike `--unit`, this leaves out the messages of systemd itself.
        command.arg(format!("_SYSTEMD_UNIT={}", self.unit));
        command.arg(format!("--lines={lines}"));
        Box::pin(async move { run(&self.name(), command).await })
    }

    fn is_replaced_by(&self, actual: &DetectedManager) -> bool {
        matches!(actual, DetectedManager::Systemd { unit } if *unit != self.unit)
    }

    fn start_command(&self) -> Option<String> {
        let unit = shell_quote(&self.unit);
        Some(format!(
            "systemctl reset-failed {unit}; systemctl restart {unit}"
        ))
    }

    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let properties = self.properties().await?;
            let (unit, install) = (self.unit.clone(), install.clone());
            Ok(run_blocking(move || status::read(&unit, properties, &install)).await)
        })
    }

    fn declared<'a>(
        &'a self,
        install: &'a Install,
        running: &'a Launch,
    ) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async move {
            Ok(Declared::Unit(Box::new(
                self.next_start(install, running, Sight::Sandboxed).await?,
            )))
        })
    }

    fn active_dependents(&self) -> BoxFuture<'_, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            let mut units = self.stopped_with(&self.unit).await?;
            units.remove(&self.unit);
            Ok(units)
        })
    }

    fn stop_dependents<'a>(
        &'a self,
        units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.stop_units(units))
    }

    fn start_dependents<'a>(
        &'a self,
        units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.start_units(units))
    }

    fn start(&self, _state: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // This fails if systemd has unloaded the unit, but then there is nothing to reset.
            let _ = self.run_systemctl(&["reset-failed"]).await;
            // `start` would wait for a pending automatic restart. `restart` does not, and it is
            // safe because the database is not running.
            self.run_systemctl(&["restart", "--no-block"]).await
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.run_systemctl(&["restart", "--no-block"]))
    }

    fn relocation(&self) -> Option<Relocation> {
        let unit = self.unit.clone();
        Some(Relocation::Systemd { unit })
    }

    fn pending_cleanup(&self) -> Option<ServiceChange> {
        let unit = self.unit.clone();
        self.has_stop_guard()
            .then_some(ServiceChange::RemoveStopGuard { unit })
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.run_systemctl(&["stop", "--no-block"]))
    }

    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async move {
            let properties = self.properties().await?;
            let timeout = self.read_own_stop_timeout(&properties).await;
            Ok(parse_time_span(&timeout).unwrap_or(Duration::MAX))
        })
    }

    fn counts_restarts(&self) -> bool {
        true
    }

    fn status_cache_ttl(&self) -> Duration {
        Duration::from_secs(30)
    }
}
