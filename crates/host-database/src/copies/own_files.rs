//! Recognizes the files inside a data directory that are not data: those that aegis-updates manages,
//! and the database's audit log. They are never counted, saved, restored or removed.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{files, resolve_install_path};

/// Paths relative to the data directory.
#[derive(Debug, Clone, Default)]
pub struct OwnFiles(Vec<PathBuf>);

impl OwnFiles {
    /// Selects those of `paths` that are in `data_dir`. Blocking.
    pub fn new<'a>(data_dir: &Path, paths: impl IntoIterator<Item = &'a Path>) -> Self {
        let resolved_dir = resolve_install_path(data_dir);
        let relative = |path: &Path| {
            let resolved = resolve_install_path(files::parent(path)).join(path.file_name()?);
            let relative = resolved.strip_prefix(&resolved_dir);
            Some(relative.or(path.strip_prefix(data_dir)).ok()?.to_owned())
        };
        Self(paths.into_iter().filter_map(relative).collect())
    }

    /// Whether `entry` is such a file, or a marker, lock or temporary file beside one.
    pub(super) fn contains(&self, entry: &Path) -> bool {
        let is_companion = |own: &Path| {
            let name = entry.file_name()?.to_str()?.trim_start_matches('.');
            let own_name = own.file_name()?.to_str()?.trim_start_matches('.');
            let suffix = name.strip_prefix(own_name)?.strip_prefix('.')?;
            Some(suffix.contains("aegis-updates") || ["copying", "writing"].contains(&suffix))
        };
        let mut siblings = self.0.iter().filter(|it| it.parent() == entry.parent());
        siblings.any(|own| own == entry || is_companion(own) == Some(true))
    }
}
