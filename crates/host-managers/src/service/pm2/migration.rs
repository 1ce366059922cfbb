//! Restores the `kill_timeout` that releases up to 0.5.0 replaced with five minutes.
//!
//! PM2 changes a setting only in a restart request, so the daemon cannot do this at its start. It
//! warns until the node's next planned restart.

use aegis_updates_host_os::run_blocking;
use serde_json::Value;

use super::{Pm2, kill_timeout};

/// Whether such a release has replaced the operator's value. PM2 itself does not put the setting
/// into `env`, and `kill_timeout::raise_for_stop` puts only a shorter one there.
pub fn was_overwritten(entry: &Value) -> bool {
    entry["env"][kill_timeout::KEY] == kill_timeout::SAFE_MS
}

impl Pm2 {
    /// Returns the operator's value, or `None` if it was overwritten and no ecosystem file is known.
    pub(super) async fn operators_kill_timeout(&self, entry: &Value) -> Option<Value> {
        if !was_overwritten(entry) {
            return Some(kill_timeout::of(entry).clone());
        }
        let file = self.ecosystem.clone()?;
        let baseline = run_blocking(move || file.baseline()).await.ok()??;
        let declared = baseline.other.get(kill_timeout::KEY);
        Some(declared.and_then(|it| it.parse::<u64>().ok()).into())
    }

    /// Returns a warning while the application has the `kill_timeout` of an earlier release.
    pub(crate) async fn kill_timeout_warning(&self) -> Option<String> {
        let entry = self.listed().await.ok()?.0.pm2_env;
        if !was_overwritten(&entry) {
            return None;
        }
        let remedy = match self.operators_kill_timeout(&entry).await {
            Some(_) => "The node's next planned restart restores the ecosystem file's value",
            None => {
                "Set `database.ecosystem_file` and restart the daemon. The node's next planned restart then \
                 restores that file's value"
            }
        };
        Some(format!(
            "an earlier release raised PM2's kill_timeout to five minutes, so `pm2 restart` can wait that long \
             for a stalled client. {remedy}"
        ))
    }
}
