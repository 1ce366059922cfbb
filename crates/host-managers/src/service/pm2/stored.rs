//! Reads and changes the settings that PM2 has stored for an application.
//!
//! An entry has each variable twice: at its top level, from which the process gets it, and in `env`,
//! which PM2 copies to the top level at every start. The saved process list has the same form.

use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, Launch, run_blocking};
use aegis_updates_model::settings::{Edit, LaunchSettings};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::ecosystem::EcosystemFile;
use super::program::{binary_of, executable_of, set_binary};
use super::{Pm2, kill_timeout, pm2_daemon, rpc};
use crate::error::Error;

/// Identifies an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    pub name: String,
    pub home: PathBuf,
}

#[non_exhaustive]
pub struct StoredApp {
    pub app: App,
    pub settings: LaunchSettings,
    /// PM2 starts the database itself, and not a wrapper.
    pub is_direct: bool,
    pub ecosystem: Option<EcosystemFile>,
}

#[derive(Deserialize)]
pub(super) struct Listed {
    pub pm_id: u64,
    pub pid: Option<u32>,
    pub pm2_env: Value,
}

impl Listed {
    /// Whether a restart request may have to stop a process.
    pub(crate) fn has_process(&self) -> bool {
        self.pid.is_some_and(|pid| pid != 0)
    }
}

impl StoredApp {
    /// Returns how PM2 starts the database once it has the edit, or `running` if a wrapper hides that.
    pub fn launch(&self, running: &Launch, edit: &Edit) -> Launch {
        match self.is_direct {
            true => running.with_settings(self.settings.with(edit)),
            false => running.clone(),
        }
    }
}

impl Pm2 {
    /// Returns the application and the PID of its PM2 daemon.
    pub(super) async fn listed(&self) -> Result<(Listed, u32), Error> {
        let home = self.home.clone();
        let daemon = run_blocking(move || pm2_daemon(&home)).await;
        let daemon = daemon.ok_or_else(|| self.not_running())?;
        let list = match rpc::list(&self.home, daemon.pid).await {
            Ok(list) => list,
            Err(_) => self.list().await?,
        };
        Ok((self.find_entry(&list)?, daemon.pid))
    }

    pub(super) async fn stored_app(&self, install: &Install) -> Result<StoredApp, Error> {
        let entry = self.listed().await?.0.pm2_env;
        Ok(StoredApp {
            app: App {
                name: self.name.clone(),
                home: self.home.clone(),
            },
            settings: settings_of(&entry),
            is_direct: install.is_own(executable_of(&entry))
                || install.is_shared(executable_of(&entry)),
            ecosystem: self.ecosystem.clone(),
        })
    }

    /// See `ServiceBackend::restart_with`.
    pub(super) async fn change_entry(
        &self,
        program: Option<&Path>,
        edit: &Edit,
    ) -> Result<bool, Error> {
        let is_done = |entry: &Value| {
            let settings = settings_of(entry);
            settings.with(edit) == settings && program.is_none_or(|it| it == binary_of(entry))
        };
        let (listed, daemon) = self.listed().await?;
        if is_done(&listed.pm2_env) {
            return Ok(false);
        }
        let mut changed = listed.pm2_env.clone();
        apply(&mut changed, edit);
        if let Some(program) = program {
            set_binary(&mut changed, program);
        }
        let sent = self.send_restart(&listed, daemon, changed).await;
        match sent {
            _ if is_done(&self.listed().await?.0.pm2_env) => Ok(true),
            Ok(()) => Err(self.error("PM2 kept the previous path or settings".to_owned())),
            Err(error) => Err(self.error(format!("failed to request the restart: {error}"))),
        }
    }

    /// Restarts the application with the settings of `entry`. Its next process has the operator's
    /// `kill_timeout`, and the current one gets the time to save its data.
    pub(super) async fn send_restart(
        &self,
        listed: &Listed,
        daemon: u32,
        mut entry: Value,
    ) -> io::Result<()> {
        if let Some(value) = self.operators_kill_timeout(&entry).await {
            kill_timeout::set(&mut entry, value);
        }
        if listed.has_process() {
            kill_timeout::raise_for_stop(&mut entry);
        }
        let settings = changes(&listed.pm2_env, &entry);
        rpc::restart(&self.home, daemon, (listed.pm_id, listed.pid), settings).await
    }
}

fn settings_of(entry: &Value) -> LaunchSettings {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };
    // `pm2 restart FILE` replaces `env`, and leaves the earlier variables at the top level.
    let variables = [entry, &entry["env"]]
        .into_iter()
        .filter_map(Value::as_object)
        .flatten();
    LaunchSettings {
        arguments: entry["args"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(text)
            .collect(),
        variables: variables
            .filter_map(|(name, value)| Some((name.clone(), text(value)?)))
            .collect(),
    }
}

pub(super) fn apply(entry: &mut Value, edit: &Edit) {
    for (name, value) in &edit.variables {
        set(entry, name, value.as_deref().map(Value::from).as_ref());
    }
    if let Some(arguments) = &edit.arguments {
        // In `env`, they would override the operator's next `pm2 restart FILE`.
        set(entry, "args", None);
        entry["args"] = json!(arguments);
    }
}

pub(super) fn set(entry: &mut Value, key: &str, value: Option<&Value>) {
    for place in ["", "/env"] {
        if let Some(Value::Object(map)) = entry.pointer_mut(place) {
            match value {
                Some(value) => map.insert(key.to_owned(), value.clone()),
                None => map.remove(key),
            };
        }
    }
}

/// Returns the settings for `rpc::restart` that turn one entry into the other.
fn changes(before: &Value, after: &Value) -> Map<String, Value> {
    let keys = [before, after]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(Map::keys);
    keys.filter(|key| before.get(key) != after.get(key))
        .map(|key| {
            (
                key.clone(),
                after.get(key).cloned().unwrap_or(json!("null")),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_only_the_edited_keys() {
        let stored =
            json!({"args": ["-p", 1], "OLD": "1", "KEPT": 2, "env": {"OLD": "1", "KEPT": 2}});
        let wanted = settings_of(&json!({"args": ["-v"], "env": {"NEW": "3", "KEPT": "2"}}));
        let mut changed = stored.clone();
        apply(&mut changed, &Edit::between(&settings_of(&stored), &wanted));
        assert_eq!(
            Value::from(changes(&stored, &changed)),
            json!({"args": ["-v"], "OLD": "null", "NEW": "3", "env": {"NEW": "3", "KEPT": 2}})
        );
    }
}
