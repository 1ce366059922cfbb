//! Edits the saved process list, from which `pm2 resurrect` starts the database after a reboot.
//!
//! `pm2 save` is unsuitable: it is neither atomic nor synced, and it would also save the current
//! state of every other application, such as a node that is stopped for its update.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{pm2_daemon, relocated_settings};
use crate::installation::install::Install;
use crate::storage::files::{self, describe};
use crate::system::session::as_user;

/// PM2 reads the second file if the first is missing or damaged.
const FILES: [&str; 2] = ["dump.pm2", "dump.pm2.bak"];
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Replaces the shared path with the install path in the saved entries of application `name`.
pub(crate) async fn set_program(home: &Path, name: &str, install: &Install) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", home.display());
    let daemon = pm2_daemon(home).ok_or_else(|| failed(io::Error::other("PM2 is not running")))?;
    // PM2's user controls these paths, so they are accessed with that user's rights.
    let owner = Some(&daemon.owner).filter(|it| it.user != rustix::process::geteuid().as_raw());
    let directory = as_user(owner, || File::open(home)).map_err(failed)?;
    // The other nodes' daemons edit the same files.
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while let Err(errno) = flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        if errno != Errno::WOULDBLOCK || Instant::now() > deadline {
            return Err(describe(files::errno_context("lock", home)(errno)));
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
    for file in FILES {
        let edited = as_user(owner, || Ok(edit(&home.join(file), name, install)));
        edited.map_err(failed)?.map_err(describe)?;
    }
    // An earlier attempt may have been killed between its rename and its sync.
    directory.sync_all().map_err(failed)
}

fn edit(path: &Path, name: &str, install: &Install) -> Result<(), files::Error> {
    let bytes = files::read_if_present(path)?.unwrap_or_default();
    let mut entries: Vec<Value> = match serde_json::from_slice(&bytes) {
        Ok(entries) => entries,
        // PM2 starts nothing from a missing or truncated file.
        Err(error) if error.is_eof() => return Ok(()),
        Err(error) => return Err(files::io_context("parse", path)(error.into())),
    };
    let mut is_changed = false;
    for entry in entries.iter_mut().filter(|entry| entry["name"] == name) {
        let program = entry["pm_exec_path"].as_str().map(Path::new);
        if program.is_some_and(|program| install.is_shared(program)) {
            for (key, value) in relocated_settings(install.program(), &entry["kill_timeout"]) {
                if let Some(environment) = entry["env"].as_object_mut() {
                    environment.insert(key.clone(), value.clone());
                }
                entry[key] = value;
            }
            is_changed = true;
        }
    }
    if !is_changed {
        return Ok(());
    }
    let metadata = fs::metadata(path).map_err(files::io_context("stat", path))?;
    let text = format!("{:#}", Value::Array(entries));
    files::write_durably(path, text.as_bytes(), metadata.mode() & 0o777)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_named_entry_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump.pm2");
        let install = Install::from(Path::new("/own/db")).with_shared(Some("/all/db".into()));
        edit(&path, "a", &install).unwrap();
        assert!(!path.exists());

        let entry = |name| json!({"name": name, "pm_exec_path": "/all/db", "env": {"A": "1"}});
        fs::write(&path, json!([entry("a"), entry("b")]).to_string()).unwrap();
        edit(&path, "a", &install).unwrap();
        let saved: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let moved = json!({
            "name": "a", "pm_exec_path": "/own/db", "kill_timeout": 300_000,
            "env": {"A": "1", "pm_exec_path": "/own/db", "kill_timeout": 300_000},
        });
        assert_eq!(saved, json!([moved, entry("b")]));

        // PM2 evaluates the file as JavaScript, so it could start this entry.
        fs::write(&path, "[{name: 'a'}]").unwrap();
        edit(&path, "a", &install).unwrap_err();
    }
}
