//! Finds the secrets that an import must not write, because that would undo a client's deletion.
//!
//! There are two sources. The host's own record lacks the write that was in flight when a daemon
//! died. Aegis's audit log has that one, but holds only the last 10,000 operations.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::error::DataError;
use serde::Deserialize;
use serde_json::json;

use super::Aegis;
use crate::adapter::json_stream;

const AUDIT_PATH: &str = "/api/v1/vault/audit?limit=10000";

/// The names of the secrets that one process has held while clients could reach it.
#[derive(Default)]
pub struct ImportProgress {
    names: BTreeSet<String>,
    /// A line with the process, and one for each name. It is not synced, because a power cut ends
    /// that process too.
    file: Option<File>,
}

impl ImportProgress {
    /// Continues the record at `path` if it is about `run`, and otherwise replaces it. Blocking.
    pub fn open(path: &Path, run: Run) -> io::Result<Self> {
        let bytes = fs::read(path).unwrap_or_default();
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let recorded = lines.next().map(serde_json::from_slice::<Run>);
        let mut options = OpenOptions::new();
        let mut file = options.create(true).append(true).mode(0o600).open(path)?;
        let mut names = BTreeSet::new();
        if recorded.is_some_and(|it| it.is_ok_and(|it| it.is_same_as(run))) {
            names.extend(lines.flat_map(serde_json::from_slice::<String>));
        } else {
            file.set_len(0)?;
            file.write_all(json!(run).to_string().as_bytes())?;
        }
        let file = Some(file);
        Ok(Self { names, file })
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// A full disk must not stop the import, so a failure is only logged.
    pub(super) fn record(&mut self, name: &str) {
        if self.names.insert(name.to_owned())
            && let Some(file) = &mut self.file
            && let Err(error) = file.write_all(format!("\n{}", json!(name)).as_bytes())
        {
            tracing::warn!(%error, "cannot record the progress of the import");
            self.file = None;
        }
    }
}

#[derive(Deserialize)]
struct AuditEntry {
    operation: String,
    key: Option<String>,
    success: bool,
}

impl Aegis {
    /// Returns the secrets whose last change in the audit log is a deletion, or none if the server
    /// refuses its log.
    pub(super) async fn find_deleted_secrets(&self) -> Result<Vec<String>, DataError> {
        // The newest entry comes first.
        let add = |is_deleted: &mut BTreeMap<String, bool>, entry: AuditEntry| {
            let is_change = entry.success && ["Set", "Delete"].contains(&&*entry.operation);
            if let Some(name) = entry.key.filter(|_| is_change) {
                is_deleted
                    .entry(name)
                    .or_insert(entry.operation == "Delete");
            }
        };
        let changes = async {
            let response = self.stream(AUDIT_PATH, None).await?;
            // The parser's message could quote a name.
            let changes = json_stream::fold(response, "entries", BTreeMap::new(), add).await;
            changes.map_err(|why| match why.is_interruption() {
                true => DataError::failed("the vault's audit log is incomplete"),
                false => DataError::NotCountable,
            })
        };
        let mut changes = match changes.await {
            Err(why) if why.is_interruption() => return Err(why),
            changes => changes.unwrap_or_default(),
        };
        changes.retain(|_, is_deleted| *is_deleted);
        Ok(changes.into_keys().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_outlasts_a_daemon_but_not_the_database() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("imported");
        let open = |pid| {
            let run = Run {
                id: (pid, 1),
                started_unix_ms: 1,
                boot: None,
            };
            ImportProgress::open(&path, run).unwrap()
        };
        open(400).record("two\nlines");
        open(400).file.unwrap().write_all(b"\n\"torn").unwrap();
        open(400).record("later");
        assert_eq!(Vec::from_iter(open(400).names), ["later", "two\nlines"]);
        assert!(open(401).names.is_empty());
        assert!(open(400).names.is_empty());
    }
}
