//! Lets a plan keep a unit down without a failed start.
//!
//! The start lock alone would make each automatic restart fail, which triggers `OnFailure=` and
//! `StartLimitAction=`. A plan therefore stops the unit, with a drop-in that makes this safe.

use aegis_updates_host_os::installation::install::Install;
use aegis_updates_host_os::process::proc;
use serde::{Deserialize, Serialize};

use super::drop_in::{DropIn, plain_path};
use super::{Properties, Systemd, missing_stop_settings};
use crate::service::change::ChangeError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StopGuard {
    /// Makes systemd signal the database at a stop, and give it the time to save its data.
    LongerTimeout,
    /// For a database that the daemon must signal itself. systemd skips a start during the lock.
    StartCondition,
}

impl StopGuard {
    /// Returns the guard for a unit that systemd cannot stop safely, unless it has one.
    pub(super) fn missing(unit: &str, properties: &Properties) -> Option<Self> {
        let has = |name, value| properties.get(name) == value;
        // Once such a unit is inactive, it cannot be started, or has lost its files.
        let must_stay_active = has("Transient", "yes")
            || has("RefuseManualStart", "yes")
            || has("RefuseManualStop", "yes")
            || has("RuntimeDirectoryPreserve", "restart");
        let is_possible = !must_stay_active && !DropIn::Stop.is_loaded(unit, properties);
        is_possible.then_some(Self::LongerTimeout)
    }
}

impl Systemd {
    pub(crate) async fn guard_stop(
        &self,
        guard: StopGuard,
        install: &Install,
    ) -> Result<(), ChangeError> {
        let settings = match (guard, plain_path(install.program())) {
            (StopGuard::LongerTimeout, _) => {
                let properties = self.properties().await?;
                let programs = install.executable_paths();
                let is_wrapped = !properties
                    .main_pid()
                    .is_some_and(|it| proc::is_executing(it, &programs));
                format!(
                    "[Service]\n{}",
                    missing_stop_settings(&properties, is_wrapped).join("\n")
                )
            }
            (_, Some(path)) => format!("[Unit]\nConditionFileIsExecutable={path}"),
            (_, None) => return Ok(()),
        };
        let text =
            format!("# aegis-updates removes this file when its plan has ended.\n{settings}\n");
        self.add(DropIn::Stop, &text).await
    }

    pub(crate) async fn remove_stop_guard(&self) -> Result<(), ChangeError> {
        self.remove(DropIn::Stop).await
    }
}
