//! Lets a plan keep a unit down without a failed start.
//!
//! The start lock alone would make each automatic restart fail, which triggers `OnFailure=` and
//! `StartLimitAction=`. A plan therefore stops the unit, with a drop-in that makes this safe.

use serde::{Deserialize, Serialize};

use super::drop_in::{DropIn, plain_path};
use super::{MIN_STOP_TIMEOUT, Properties, Systemd};
use crate::installation::install::Install;
use crate::process::ChangeError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StopGuard {
    /// Gives the database the time to save its data when systemd stops it.
    LongerTimeout,
    /// For a database that the daemon must signal itself. systemd skips a start during the lock.
    StartCondition,
}

impl StopGuard {
    /// Returns the guard for a unit that systemd cannot stop safely, unless it has one.
    pub(super) fn missing(unit: &str, properties: &Properties, gets_signal: bool) -> Option<Self> {
        let has = |name, value| properties.get(name) == value;
        // Once such a unit is inactive, it cannot be started, or has lost its files.
        let must_stay_active = has("Transient", "yes")
            || has("RefuseManualStart", "yes")
            || has("RefuseManualStop", "yes")
            || has("RuntimeDirectoryPreserve", "restart");
        match gets_signal {
            _ if must_stay_active || DropIn::Stop.is_loaded(unit, properties) => None,
            true => Some(Self::LongerTimeout),
            false => Some(Self::StartCondition),
        }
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
                format!("[Service]\nTimeoutStopSec={}", MIN_STOP_TIMEOUT.as_secs())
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
