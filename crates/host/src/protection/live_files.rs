//! Reads the metadata of the database's files without the root helper.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns a function that reads a file's metadata without the root helper. This fails if the daemon's
/// sandbox hides the directory. The function fails at a link, which only the database's user may follow.
pub(super) fn inspector(
    data_dir: &Path,
) -> io::Result<impl Fn(&Path) -> io::Result<Option<fs::Metadata>>> {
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
