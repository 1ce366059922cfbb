//! Finds, stops and starts the units that systemd stops together with the database's.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::{Systemd, ownership, systemctl};
use crate::commands::run;
use crate::error::Error;
use crate::service::backend::ServiceBackend as _;

/// These list the units that have `Requires=`, `Requisite=`, `BindsTo=` or `PartOf=` on a unit, and
/// those in its `PropagatesStopTo=`.
const DEPENDENTS: [&str; 5] = [
    "RequiredBy",
    "RequisiteOf",
    "BoundBy",
    "ConsistsOf",
    "PropagatesStopTo",
];
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Systemd {
    /// Returns the active units that stop with `root`. That includes `root` only if it is in a cycle.
    pub(super) async fn stopped_with(&self, root: &str) -> Result<BTreeSet<String>, Error> {
        let wanted = format!("ActiveState,{}", DEPENDENTS.join(","));
        let (mut visited, mut active) = (BTreeSet::new(), BTreeSet::new());
        let mut queue = vec![self.show(root, &wanted).await?];
        while let Some(properties) = queue.pop() {
            let names = DEPENDENTS.map(|name| properties.get(name)).join(" ");
            for unit in names.split_whitespace() {
                if !unit.starts_with(super::SECRETS_UNIT_PREFIX) && visited.insert(unit.to_owned())
                {
                    let properties = self.show(unit, &wanted).await?;
                    if matches!(properties.get("ActiveState"), "active" | "reloading") {
                        active.insert(unit.to_owned());
                        queue.push(properties);
                    }
                }
            }
        }
        Ok(active)
    }

    /// Stops those of `units` that take neither the database nor this daemon with them, and waits.
    pub(super) async fn stop_units(&self, units: &BTreeSet<String>) -> Result<(), Error> {
        if self
            .show(&self.unit, "StopWhenUnneeded")
            .await?
            .get("StopWhenUnneeded")
            == "yes"
        {
            return Ok(());
        }
        let is_needed =
            |unit: &String| *unit == self.unit || ownership::is_in_unit(std::process::id(), unit);
        let mut stopped = BTreeSet::new();
        for unit in units {
            if !self
                .stopped_with(unit)
                .await?
                .iter()
                .chain([unit])
                .any(is_needed)
            {
                stopped.insert(unit.clone());
            }
        }
        // If one unit refuses a manual stop, the others still stop.
        let requested = self.request("stop", &stopped).await;
        for unit in &stopped {
            while !self.show(unit, "Job").await?.get("Job").is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        requested
    }

    pub(super) async fn start_units(&self, units: &BTreeSet<String>) -> Result<(), Error> {
        // A dependent may have reached its start limit while the database was down.
        let _ = self.request("reset-failed", units).await;
        self.request("start", units).await
    }

    async fn request(&self, verb: &str, units: &BTreeSet<String>) -> Result<(), Error> {
        if units.is_empty() {
            return Ok(());
        }
        let mut command = systemctl();
        command.args([verb, "--no-block", "--"]).args(units);
        run(&self.name(), command).await.map(drop)
    }
}
