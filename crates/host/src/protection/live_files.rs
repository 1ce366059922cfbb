//! Lets the daemon itself read the metadata of the database's files.
//!
//! All other work on those files goes through a privileged helper process. Reading directly avoids
//! starting a helper for each frequent check, such as whether the file that holds the secrets has
//! changed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns an *inspector*: a function that takes a path relative to `data_dir`, and returns its metadata,
/// or `None` if the file is missing. Returns an error instead if `data_dir` is unreadable or empty.
///
/// The inspector fails if any component of the path is a symbolic link. The database's user can create
/// such links, and must not be able to direct the privileged daemon to files outside the directory.
pub(super) fn inspector(
    data_dir: &Path,
) -> io::Result<impl Fn(&Path) -> io::Result<Option<fs::Metadata>>> {
    // The daemon's sandbox can make the directory look empty. Every file would then wrongly appear
    // to be missing.
    let Some(first_entry) = fs::read_dir(data_dir)?.next() else {
        return Err(ErrorKind::NotFound.into());
    };
    first_entry?;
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
