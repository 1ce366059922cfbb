//! Unpacks a whole archive into a directory, for multi-file releases. Rejects special files and any
//! entry that would be written outside the directory.

#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use zip::ZipArchive;

use super::{ArchiveFormat, CHUNK_SIZE, LimitedReader, decompress_tar, detect_format, violation};
use crate::binary::ArchiveFault;
use crate::binary::fetch::source::RELEASE_MAX;
use crate::binary::install::copy::ThrottledWriter;
use crate::files;

/// Unpacks `archive` into `directory`, which must be empty.
pub fn extract(archive: &File, directory: &Path) -> io::Result<()> {
    let mut file = archive;
    file.seek(SeekFrom::Start(0))?;
    let reader = BufReader::with_capacity(CHUNK_SIZE, file);
    match detect_format(archive) {
        None => Err(violation(
            ArchiveFault::Corrupt,
            "unrecognized archive format".to_owned(),
        )),
        Some(ArchiveFormat::Zip) => zip(ZipArchive::new(reader)?, directory),
        Some(compression) => tar(&mut decompress_tar(compression, reader)?, directory),
    }
}

fn zip<R: Read + Seek>(mut zip: ZipArchive<R>, directory: &Path) -> io::Result<()> {
    let mut remaining = RELEASE_MAX;
    for index in 0..zip.len() {
        let mut file = zip.by_index(index)?;
        let name = file.name()?.into_owned();
        if file.is_symlink() {
            let why =
                format!("{name} is a symbolic link; links are supported only in tar archives");
            return Err(violation(ArchiveFault::SpecialFile, why));
        }
        let path = directory.join(file.enclosed_name().ok_or_else(|| escape_error(&name))?);
        if file.is_dir() {
            files::create_public_dirs(&path)?;
            continue;
        }
        files::create_public_dirs(files::parent(&path))?;
        // Keep only the permission bits, which drops set-UID, set-GID and sticky.
        let mode = file.unix_mode().unwrap_or(0o644) & 0o777;
        let output = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        // The mode given to `open` is reduced by the umask.
        output.set_permissions(fs::Permissions::from_mode(mode))?;
        let mut input = LimitedReader {
            reader: &mut file,
            remaining: &mut remaining,
        };
        io::copy(&mut input, &mut ThrottledWriter::new(&output))?;
    }
    Ok(())
}

/// Unpacks a tar stream. `unpack_in` also refuses to write outside `directory`.
fn tar(unpacked: &mut dyn Read, directory: &Path) -> io::Result<()> {
    let mut remaining = RELEASE_MAX;
    let mut tar = tar::Archive::new(LimitedReader {
        reader: unpacked,
        remaining: &mut remaining,
    });
    tar.set_overwrite(false);
    for entry in tar.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        let name = entry.path()?.into_owned();
        if !(kind.is_file() || kind.is_dir() || kind.is_symlink() || kind.is_hard_link()) {
            let why = format!("{} is not a file, directory or link", name.display());
            return Err(violation(ArchiveFault::SpecialFile, why));
        }
        // Both the entry's own path and the target of a hard link must be inside the directory.
        let hard_link_target = entry.link_name()?.filter(|_| kind.is_hard_link());
        let is_outside = [Some(&*name), hard_link_target.as_deref()]
            .into_iter()
            .flatten()
            .any(|path| !is_inside(directory, path));
        if !is_outside {
            // An archive need not list its directories.
            files::create_public_dirs(files::parent(&directory.join(&name)))?;
        }
        if is_outside || !entry.unpack_in(directory)? {
            return Err(escape_error(&name.to_string_lossy()));
        }
    }
    Ok(())
}

/// Whether `name` resolves to a path inside `directory`, taking into account symbolic links that
/// were unpacked earlier.
fn is_inside(directory: &Path, name: &Path) -> bool {
    if name.is_absolute() || name.components().any(|part| part == Component::ParentDir) {
        return false;
    }
    let full_path = directory.join(name);
    // The path may not exist yet, so resolve its nearest existing ancestor.
    let resolved = full_path
        .ancestors()
        .find_map(|path| path.canonicalize().ok());
    let directory = directory.canonicalize();
    resolved
        .is_some_and(|resolved| directory.is_ok_and(|directory| resolved.starts_with(directory)))
}

fn escape_error(name: &str) -> io::Error {
    violation(
        ArchiveFault::PathEscape,
        format!("{name} points outside the release directory"),
    )
}
