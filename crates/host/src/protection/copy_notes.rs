//! What an operator is told about the place of the copies, and about the files that a restore removed.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::{CopyStore, StoreNote, store_paths};
use aegis_updates_host_os::{files, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_node::data::host::DataHost as _;
use aegis_updates_node::data::procedure::whole_copy_of;

use super::session::Session;
use crate::helper::file_jobs::{FileJob, REMOVED_FILE};

/// The cluster state truncates a longer note.
const NAMES_BYTES_MAX: usize = 280;

/// Paths in the data directory.
pub(super) struct Removed(Vec<PathBuf>);

impl fmt::Display for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = 0;
        let names = self.0.iter().map(|it| it.to_string_lossy());
        let names = Vec::from_iter(names.take_while(|name| {
            bytes += name.len() + 2;
            bytes <= NAMES_BYTES_MAX
        }));
        let listed = names.join(", ");
        write!(f, "the restore removed what its copy lacks: {listed}")?;
        match self.0.len() - names.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more, which the daemon's log names"),
        }
    }
}

/// Omits the part of a store's name that differs between the nodes.
fn store_pattern(store: &Path) -> String {
    let name = store.file_name().unwrap_or_default().to_string_lossy();
    let prefix = name.split('@').next().unwrap_or_default();
    format!("{}*", store.with_file_name(prefix).display())
}

impl Session<'_> {
    pub(super) async fn store_notes(&self) -> Vec<StoreNote> {
        self.file_job(FileJob::Notes).await.unwrap_or_default()
    }

    /// Reports where a copy is and when it expires, unless it is gone.
    pub(super) async fn describe_copy(&mut self, id: CopyId) -> Option<NodeFinding> {
        let copies = self.copies().await.ok()?;
        let copy = copies.iter().find(|copy| copy.id == id)?;
        let expires = !self.state.records.is_held(copy);
        let data_dir = self.state.location()?.path;
        // The daemon's sandbox may hide the store, and clients must not wait for the root helper.
        let store = run_blocking(move || store_paths(&data_dir).ok()?.into_iter().next()).await;
        let place = match &store {
            Some(store) => format!("in {}", store.display()),
            None => "on the data's file system".to_owned(),
        };
        let expiry = match expires {
            true => "expires 7 days after the plan ends",
            false => "does not expire while a rollback or a repair may need it",
        };
        let kind = FindingKind::Copied {
            location: store.as_deref().map(store_pattern),
            expires,
        };
        let text = format!("copy {id} is {place}, and {expiry}");
        Some(NodeFinding::new(kind, text))
    }

    /// Returns what restores have removed since the last call.
    pub(super) async fn take_removed(&self) -> Option<Removed> {
        let path = self.site.helper.directory.join(REMOVED_FILE);
        run_blocking(move || {
            let text = files::read_text(&path).ok()?;
            let all = BTreeSet::from_iter(text.lines().map(Path::new));
            tracing::info!(files = ?all, "a restore removed files that its copy lacks");
            let _ = files::remove_durably(&path);
            let topmost = all.iter().filter(|it| !all.contains(files::parent(it)));
            (!all.is_empty()).then(|| Removed(topmost.map(PathBuf::from).collect()))
        })
        .await
    }

    /// Fails if the `--back-up-data` copy of a rollback's target is set aside. Nothing else shows
    /// whether that binary can read the data of a database that cannot be counted.
    pub(super) async fn check_whole_copy_is_usable(
        &mut self,
        target: Digest,
    ) -> Result<(), DataError> {
        let Some(location) = self.state.location() else {
            return Ok(());
        };
        let find = move || {
            CopyStore::open(&location.path)
                .ok()?
                .exposed_copy_of(target)
        };
        match run_blocking(find).await {
            Some(note) if whole_copy_of(self, target).await?.is_none() => {
                Err(DataError::unavailable(note.to_string()))
            }
            _ => Ok(()),
        }
    }
}
