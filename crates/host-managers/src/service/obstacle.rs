//! The settings of a service that defeat a plan's protections. A plan refuses such a service in staging.

use std::time::Duration;

use aegis_updates_host_os::shell_quote;

use super::pm2::DRAIN_FIRST;
use super::systemd::drop_in_command;

/// The shortest safe `WatchdogSec=`. A plan holds the probes and pauses the wrapper that may feed the
/// watchdog, and the database may need this long to save its data. A stop by hand disarms the watchdog first.
pub(crate) const MIN_WATCHDOG: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    /// systemd applies a new limit only at the unit's next start.
    #[error(
        "systemd's watchdog would kill the database if its wrapper or its port is held for {limit} in a restart; run \
         `{} && systemctl restart {}`. {DRAIN_FIRST}",
        drop_in_command(.unit, "watchdog", &format!("WatchdogSec={}", MIN_WATCHDOG.as_secs())),
        shell_quote(.unit)
    )]
    Watchdog { unit: String, limit: String },
    /// The schedule also starts a stopped application. `pm2` is the start of a command for its PM2.
    #[error(
        "PM2's `cron_restart` could start {name} on the release without data checks; remove it from any ecosystem \
         file, and run `{pm2} restart {} --cron-restart 0 --kill-timeout 300000 && {pm2} save`. {DRAIN_FIRST}. \
         The node to drain is the one that runs {name}",
        shell_quote(.name)
    )]
    ScheduledRestart { pm2: String, name: String },
}
