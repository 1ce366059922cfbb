//! Tells an operator which changed keys a reload (SIGHUP) does not apply.

use std::collections::BTreeSet;
use std::path::PathBuf;

use aegis_updates_host_os::run_blocking;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::Config;
use crate::config::load::load;

/// The tables and keys for which a restart makes no difference. They are read each time they are
/// used, or only by `cluster init` and `cluster join`.
const NO_RESTART: [&str; 16] = [
    "checks",
    "cluster",
    "database.arguments",
    "database.environment",
    "database.environment_file",
    "database.log",
    "database.open_files",
    "database.user",
    "database.working_dir",
    "hooks.after_drain",
    "hooks.after_start",
    "hooks.after_undrain",
    "hooks.named",
    "hooks.restore",
    "node.joins_watched",
    "node.zone",
];

/// On each SIGHUP, logs the keys that have changed since the daemon started and need a restart.
pub(crate) async fn warn_of_unapplied_keys(path: PathBuf) {
    let read = async || {
        let path = path.clone();
        run_blocking(move || load(&path, std::env::vars())).await
    };
    // The running configuration also has command-line overrides, so compare with the file.
    let (Ok(mut hangup), Ok(at_start)) = (signal(SignalKind::hangup()), read().await) else {
        return;
    };
    while hangup.recv().await.is_some() {
        match read()
            .await
            .map(|current| keys_needing_restart(&at_start, &current))
        {
            Ok(keys) if keys.is_empty() => {}
            Ok(keys) => tracing::warn!(
                "restart the daemon to apply these changed keys: {}",
                keys.join(", ")
            ),
            // The error can quote the file, which can contain secrets.
            Err(_) => tracing::error!(
                "the configuration file is invalid; run `aegis-updates config check`"
            ),
        }
    }
}

fn keys_needing_restart(old: &Config, new: &Config) -> Vec<String> {
    let to_value = |config| serde_json::to_value(config).unwrap_or_default();
    changed_keys("", &to_value(old), &to_value(new))
}

/// Returns the dotted names of the keys below `name` that differ and need a restart.
fn changed_keys(name: &str, old: &Value, new: &Value) -> Vec<String> {
    if old == new || NO_RESTART.contains(&name) {
        return Vec::new();
    }
    let (Some(old_table), Some(new_table)) = (old.as_object(), new.as_object()) else {
        return vec![name.to_owned()];
    };
    let keys: BTreeSet<&String> = old_table.keys().chain(new_table.keys()).collect();
    let changed_below = |key: &String| {
        let name = format!("{name}.{key}");
        changed_keys(name.trim_start_matches('.'), &old[key], &new[key])
    };
    keys.into_iter().flat_map(changed_below).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_are_read_at_startup_are_named() {
        let config = |extra: &str| -> Config {
            let base = "[node]\nname = 'db1'\n[database]\naddress = 'http://127.0.0.1:9090'\ninstall_path = '/opt/db'";
            toml::from_str(&format!("{base}\n{extra}")).unwrap()
        };
        let edited = config("arguments = ['-v']\ntimeout = '9s'\n[listen]\napi = '127.0.0.1:1'");
        assert_eq!(
            keys_needing_restart(&config(""), &edited),
            ["database.timeout", "listen.api"]
        );
    }
}
