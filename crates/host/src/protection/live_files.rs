//! Reads the metadata of the database's files directly from the daemon.
//!
//! Other work on those files goes through a privileged helper process. This saves starting one for
//! frequent checks, such as whether the file that holds the secrets has changed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns a function that reads the metadata of a path relative to `data_dir`, or returns `None`
/// if that file is missing. Fails if the directory is unreadable or empty.
///
/// The function fails at a symbolic link in any component. The database's user controls those
/// links, so only that user may follow them.
pub(super) fn inspector(
    data_dir: &Path,
) -> io::Result<impl Fn(&Path) -> io::Result<Option<fs::Metadata>>> {
    // The daemon's sandbox can make the directory look empty. Every file would then wrongly appear
    // to be missing.
    fs::read_dir(data_dir)?
        .next()
        .ok_or(ErrorKind::NotFound)??;
    Ok(move |entry: &Path| {
        let mut path = data_dir.to_owned();
        let mut found = None;
        for component in entry {
            path.push(component);
            found = match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_symlink() => return Err(ErrorKind::InvalidInput.into()),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                metadata => Some(metadata?),
            };
        }
        Ok(found)
    })
}
