//! Unpacks a whole archive into a directory, for multi-file releases. Rejects special files and any
//! entry that would be written outside the directory.

#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path};
use std::time::{Duration, UNIX_EPOCH};

use aegis_updates_host_os::{PACED_BATCH_SIZE, ThrottledWriter, files};
use zip::ZipArchive;

use super::sparse::PaxSparse;
use super::{Content, LimitedReader, open, violation};
use crate::binary::ArchiveFault;
use crate::binary::fetch::source::RELEASE_MAX;

/// Unpacks `archive` into `directory`, which must be empty.
pub fn extract(archive: &File, directory: &Path) -> io::Result<()> {
    match open(archive)? {
        Content::Zip(archive) => zip(archive, directory),
        Content::Tar(mut stream) => tar(&mut stream, directory),
        Content::File(_) => {
            let why = "it is a single file, but this host installs release directories";
            Err(violation(ArchiveFault::Corrupt, why.to_owned()))
        }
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
        let mode = file.unix_mode().unwrap_or(0o644);
        write_file(&path, mode, &mut file, &mut remaining)?;
    }
    Ok(())
}

fn write_file(
    path: &Path,
    mode: u32,
    reader: &mut dyn Read,
    remaining: &mut u64,
) -> io::Result<()> {
    let output = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    // Keep only the permission bits, which drops set-UID, set-GID and sticky.
    output.set_permissions(fs::Permissions::from_mode(mode & 0o777))?;
    let mut input = LimitedReader { reader, remaining };
    io::copy(&mut input, &mut ThrottledWriter::new(&output)).map(drop)
}

/// Unpacks a tar stream. `unpack_in` also refuses to write outside `directory`.
fn tar(unpacked: &mut dyn Read, directory: &Path) -> io::Result<()> {
    let mut remaining = RELEASE_MAX;
    let mut tar = tar::Archive::new(LimitedReader {
        reader: unpacked,
        remaining: &mut remaining,
    });
    tar.set_overwrite(false);
    // The holes of sparse files are not in the stream.
    let mut output_remaining = RELEASE_MAX;
    for entry in tar.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        let sparse = PaxSparse::of(&mut entry)?;
        let name = match &sparse {
            Some(sparse) => sparse.name.clone(),
            None => entry.path()?.into_owned(),
        };
        if !(kind.is_file()
            || kind.is_gnu_sparse()
            || kind.is_dir()
            || kind.is_symlink()
            || kind.is_hard_link())
        {
            let why = format!("{} is not a file, directory or link", name.display());
            return Err(violation(ArchiveFault::SpecialFile, why));
        }
        // Both the entry's own path and the target of a hard link must be inside the directory.
        let hard_link_target = entry.link_name()?.filter(|_| kind.is_hard_link());
        let is_outside = [Some(&*name), hard_link_target.as_deref()]
            .into_iter()
            .flatten()
            .any(|path| !is_inside(directory, path));
        if is_outside {
            return Err(escape_error(&name.to_string_lossy()));
        }
        // An archive need not list its directories.
        let (path, mode) = (
            directory.join(&name),
            entry.header().mode().unwrap_or(0o644),
        );
        files::create_public_dirs(files::parent(&path))?;
        if let Some(sparse) = sparse {
            write_file(
                &path,
                mode,
                &mut sparse.expand(entry)?,
                &mut output_remaining,
            )?;
        } else if kind.is_gnu_sparse() {
            write_file(&path, mode, &mut entry, &mut output_remaining)?;
        } else if kind.is_file() && entry.size() > PACED_BATCH_SIZE as u64 {
            // `unpack_in` would leave the whole file to one long sync.
            write_file(&path, mode, &mut entry, &mut output_remaining)?;
            let since_epoch = Duration::from_secs(entry.header().mtime().unwrap_or(0));
            if let Some(modified) = UNIX_EPOCH.checked_add(since_epoch) {
                fs::File::open(&path)?.set_modified(modified)?;
            }
        } else if !entry.unpack_in(directory)? {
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
