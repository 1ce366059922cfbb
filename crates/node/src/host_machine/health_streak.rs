//! Counts consecutive good or bad health probes. The verification of an update needs several good
//! probes in a row. Two timers also measure how long a streak has lasted: the *soak*, for which an
//! updated node must stay healthy, and the *grace period*, for which an unhealthy node is tolerated.
//!
//! A probe is good if the database is healthy. After an update has restarted the database, a good probe
//! also requires that the database runs the update's target binary and reports that binary's version.

use aegis_updates_model::plans::spec::Binary;

use super::input::HealthProbe;

/// The current unbroken run of probes with the same verdict. `since_ms` is the time of its first probe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HealthStreak {
    /// The health is unknown. Either the current process has not been probed yet, or the database responded
    /// to the latest probe with "access denied", which shows neither good nor bad health.
    #[default]
    Unknown,
    Good {
        since_ms: u64,
        probes: u32,
    },
    Bad {
        since_ms: u64,
        /// How many of the latest probes in a row were bad only because the database reported the wrong
        /// version. After several of them, the verification fails without waiting for its timeout.
        wrong_versions: u32,
    },
}

impl HealthStreak {
    /// Returns the streak that includes `probe`. `target` is the binary that must be running, if any.
    pub(super) fn after(self, probe: &HealthProbe, target: Option<&Binary>) -> Self {
        if probe.is_access_refused {
            return Self::Unknown;
        }
        let database = &probe.database;
        if target.map_or(database.healthy, |target| probe.serves(target)) {
            return Self::Good {
                since_ms: self.healthy_since_ms().unwrap_or(probe.at_ms),
                probes: self.good_probes().saturating_add(1),
            };
        }
        // The probe is bad. If the database is healthy and runs the target binary, the only possible reason
        // is that it reports the wrong version.
        let is_wrong_version =
            database.healthy && target.is_some_and(|target| database.digest == Some(target.digest));
        Self::Bad {
            since_ms: self.unhealthy_since_ms().unwrap_or(probe.at_ms),
            wrong_versions: if is_wrong_version {
                self.wrong_versions().saturating_add(1)
            } else {
                0
            },
        }
    }

    pub const fn good_probes(self) -> u32 {
        match self {
            Self::Good { probes, .. } => probes,
            Self::Unknown | Self::Bad { .. } => 0,
        }
    }

    pub const fn wrong_versions(self) -> u32 {
        match self {
            Self::Bad { wrong_versions, .. } => wrong_versions,
            Self::Unknown | Self::Good { .. } => 0,
        }
    }

    pub const fn healthy_since_ms(self) -> Option<u64> {
        match self {
            Self::Good { since_ms, .. } => Some(since_ms),
            Self::Unknown | Self::Bad { .. } => None,
        }
    }

    pub const fn unhealthy_since_ms(self) -> Option<u64> {
        match self {
            Self::Bad { since_ms, .. } => Some(since_ms),
            Self::Unknown | Self::Good { .. } => None,
        }
    }
}
