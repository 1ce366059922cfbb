//! The timeouts, waiting periods and retry counts for the steps of one node's update. The host
//! enforces them on its own clock.
//!
//! Staging fetches and verifies the binary. Draining takes the node out of client rotation, and
//! rejoining returns it. Soaking watches the new binary for a while before the node counts as
//! updated.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::base::duration::Millis;

// The plain comments on the fields stay out of the OpenAPI schema. A duration that is named after a
// step is that step's timeout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Deadlines {
    pub staging: Millis,
    // The longest wait for load balancers to notice that the node is not ready, before the drain starts.
    pub drain_grace: Millis,
    pub drain: Millis,
    /// How in-flight client work is handled during a drain.
    pub in_flight: InFlight,
    pub flush: Millis,
    pub backup: Millis,
    pub stop: Millis,
    pub start: Millis,
    pub verify: Millis,
    pub rejoin: Millis,
    // The longest wait for load balancers to notice that the node is ready again.
    pub ready_settle: Millis,
    // How long the new binary must stay healthy.
    pub soak: Millis,
    // How long the database may be unhealthy after verification before the node fails.
    pub health_grace: Millis,
    // The interval and timeout of health probes. A rollback whose clients wait shortens the default interval.
    pub health_interval: Millis,
    pub health_timeout: Millis,
    // The number of consecutive healthy probes that verification requires.
    #[schema(maximum = 4294967295_u64)]
    pub health_successes: u32,
    #[schema(maximum = 4294967295_u64)]
    pub staging_retries: u32,
    #[schema(maximum = 4294967295_u64)]
    pub restart_retries: u32,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum InFlight {
    /// Wait up to the drain timeout, then abort the remaining work
    #[default]
    Drain,
    /// Wait up to the drain timeout, then revert the node if work remains
    Finish,
    /// Abort the work immediately
    Abort,
    /// Let the database hand the work to its next process
    Delegate,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            staging: Millis::seconds(30 * 60),
            drain_grace: Millis::seconds(7),
            drain: Millis::seconds(60),
            in_flight: InFlight::default(),
            flush: Millis::seconds(120),
            // Enough to write and read back the largest artifact twice on a 50 MB/s disk.
            backup: Millis::seconds(600),
            stop: Millis::seconds(300),
            start: Millis::seconds(60),
            verify: Millis::seconds(120),
            rejoin: Millis::seconds(60),
            ready_settle: Millis::seconds(5),
            soak: Millis::seconds(30),
            health_grace: Millis::seconds(15),
            health_interval: Millis(200),
            health_timeout: Millis::seconds(2),
            health_successes: 3,
            staging_retries: 5,
            restart_retries: 1,
        }
    }
}

impl Deadlines {
    /// Returns the upper limit on the soak step. Without it, a database that is only intermittently
    /// healthy would never finish soaking.
    pub const fn soaking_max(&self) -> Millis {
        Millis(
            self.soak
                .0
                .saturating_add(self.health_grace.0)
                .saturating_mul(10),
        )
    }

    /// Returns the upper limit on the verify step of a plan with data checks. The database has
    /// `verify` to become healthy, both before and after the checks, and the checks have `backup`.
    pub const fn checked_verifying_max(&self) -> Millis {
        Millis(
            self.verify
                .0
                .saturating_mul(2)
                .saturating_add(self.backup.0),
        )
    }

    /// Describes each field that differs in `new`, such as `verify 2m → 10m`.
    pub fn changes(&self, new: &Self) -> Vec<String> {
        // Serializing plain data cannot fail.
        let to_json = |deadlines: &Self| serde_json::to_value(deadlines).unwrap_or_default();
        let (before, after) = (to_json(self), to_json(new));
        let fields = before.as_object().into_iter().flatten();
        let format_value = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        fields
            .filter(|(name, before)| after.get(name) != Some(before))
            .map(|(name, before)| {
                format!(
                    "{name} {} → {}",
                    format_value(before),
                    format_value(&after[name])
                )
            })
            .collect()
    }

    /// Returns the deadlines for a rollback, which skips soaking because the old release is known
    /// to work.
    pub fn for_rollback(&self) -> Self {
        Self {
            soak: Millis(0),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_list_old_and_new_values() {
        let (before, mut after) = (Deadlines::default(), Deadlines::default());
        assert_eq!(before.changes(&after), Vec::<String>::new());
        (after.verify, after.health_successes) = (Millis::seconds(600), 5);
        assert_eq!(
            before.changes(&after),
            ["health_successes 3 → 5", "verify 2m → 10m"]
        );
    }

    /// A corrupted progress file on a host can contain arbitrarily large durations.
    #[test]
    fn soaking_max_saturates() {
        let endless = Deadlines {
            soak: Millis(u64::MAX),
            ..Deadlines::default()
        };
        assert_eq!(endless.soaking_max(), Millis(u64::MAX));
    }
}
