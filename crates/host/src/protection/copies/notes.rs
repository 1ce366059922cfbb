//! Writes the notes that a plan shows the operator about copies of the data directory: where a copy is,
//! when it expires, and which files a restore has deleted. The *store* is the directory that holds a node's
//! copies.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::{StoreNote, store_paths};
use aegis_updates_host_os::{files, run_blocking};
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_node::data::host::DataHost as _;

use crate::helper::file_jobs::{FileJob, REMOVED_FILE};
use crate::protection::session::Session;

/// The space for file names in one note. The cluster state would truncate a longer note.
const NAMES_BYTES_MAX: usize = 280;

/// The paths that a restore has deleted from the data directory, because its copy did not have
/// them.
pub(in crate::protection) struct Removed(Vec<PathBuf>);

impl fmt::Display for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SEPARATOR: &str = ", ";
        let mut used_bytes = 0;
        let all_names = self.0.iter().map(|path| path.to_string_lossy());
        let names = Vec::from_iter(all_names.take_while(|name| {
            used_bytes += name.len() + SEPARATOR.len();
            used_bytes <= NAMES_BYTES_MAX
        }));
        let listed = names.join(SEPARATOR);
        write!(f, "the restore removed what its copy lacks: {listed}")?;
        match self.0.len() - names.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more, which the daemon's log names"),
        }
    }
}

/// Returns a store's path as a pattern. A store's name can end in an `@…` suffix that differs between
/// nodes. The pattern has `*` in its place, so that a plan's summary can show one location for all nodes.
fn store_pattern(store: &Path) -> String {
    let name = store.file_name().unwrap_or_default().to_string_lossy();
    let prefix = name.split('@').next().unwrap_or_default();
    format!("{}*", store.with_file_name(prefix).display())
}

impl Session<'_> {
    /// Returns the warnings about the store, for example that it is inside the data directory. Returns an
    /// empty list if the root helper fails.
    pub(in crate::protection) async fn store_notes(&self) -> Vec<StoreNote> {
        self.file_job(FileJob::Notes).await.unwrap_or_default()
    }

    /// Returns a note of where a copy is and when it expires, or `None` if the copy is not found.
    pub(in crate::protection) async fn describe_copy(&mut self, id: CopyId) -> Option<NodeFinding> {
        let copies = self.copies().await.ok()?;
        let copy = copies.iter().find(|copy| copy.id == id)?;
        let expires = !self.state.records.is_held(copy);
        let data_dir = self.state.location()?.path;
        // If the daemon's sandbox hides the store, the note names no path. The root helper could find it,
        // but this runs during a restart, and starting the helper would keep clients waiting longer.
        let store = run_blocking(move || store_paths(&data_dir).ok()?.into_iter().next()).await;
        let place = match &store {
            Some(store) => format!("in {}", store.display()),
            None => "on the data's file system".to_owned(),
        };
        let expiry = if expires {
            "expires 7 days after the plan ends"
        } else {
            "does not expire while a rollback or a repair may need it"
        };
        let kind = FindingKind::Copied {
            location: store.as_deref().map(store_pattern),
            expires,
        };
        let text = format!("copy {id} is {place}, and {expiry}");
        Some(NodeFinding::new(kind, text))
    }

    /// Returns the paths that restores have deleted since the last call, and logs them. The root
    /// helper lists them in a file, which this call consumes.
    pub(in crate::protection) async fn take_removed(&self) -> Option<Removed> {
        let path = self.site.helper.directory.join(REMOVED_FILE);
        run_blocking(move || {
            let text = files::read_text(&path).ok()?;
            let all = BTreeSet::from_iter(text.lines().map(Path::new));
            tracing::info!(files = ?all, "a restore removed files that its copy lacks");
            let _ = files::remove_durably(&path);
            if all.is_empty() {
                return None;
            }
            // Name a deleted directory, but not the paths inside it.
            let topmost = all.iter().filter(|it| !all.contains(files::parent(it)));
            Some(Removed(topmost.map(PathBuf::from).collect()))
        })
        .await
    }
}
