//! Claims the database for this cluster, with a marker file next to its binary, so that no other
//! cluster manages it.

use std::time::Duration;

use aegis_updates_host_managers::is_watched_by_pm2;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{proc, run_blocking};
use tokio::time::sleep;

use super::host;
use crate::config::Config;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Writes the marker, and returns `false` if that has to wait. Blocking.
///
/// It waits while PM2 watches the database's files, because PM2 would restart the database when the
/// marker appears. No roll can start in that state either.
pub(crate) fn claim(config: &Config, cluster: &str) -> Result<bool, marker::Error> {
    let install = config.database.install();
    let database = proc::find_database(&install, host::port(config).unwrap_or_default());
    if database.is_some_and(is_watched_by_pm2) {
        return marker::is_owned_by(install.swap_path(), cluster);
    }
    match marker::claim(install.swap_path(), cluster) {
        // Start anyway, so that the database does not stay down. A plan preview reports the
        // problem.
        Err(marker::Error::Io(error)) if error.is_not_writable() => {
            tracing::error!(%error, source = %error.source, "the install directory is not writable; releases cannot be installed");
            Ok(true)
        }
        claimed => claimed.map(|_| true),
    }
}

/// Repeats `claim` until it no longer has to wait.
pub(crate) async fn claim_when_possible(config: &Config, cluster: &str) {
    loop {
        sleep(RETRY_INTERVAL).await;
        let (config, cluster) = (config.clone(), cluster.to_owned());
        match run_blocking(move || claim(&config, &cluster)).await {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => return tracing::error!(%error, "failed to claim the database"),
        }
    }
}
