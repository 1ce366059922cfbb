//! Finds and extracts a single binary from a release archive (tar or zip), or from a
//! compressed file. Formats are recognized by content.
//!
//! The binary is matched by its digest, whatever its name. If the digest is not known,
//! `select_binary` chooses one by architecture and name. No path from the archive is used to create
//! a file here, so a malicious entry name has no effect.
//!
//! The `extract` module unpacks whole archives. It shares this file's format detection, size limit
//! and error classification.

mod compression;
pub(crate) mod extract;
pub(crate) mod release_dirs;
mod sparse;
#[cfg(test)]
mod tests;

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aegis_updates_model::base::digest::Digest;
use sha2::{Digest as _, Sha256};
use zip::ZipArchive;

pub(crate) use self::compression::SIGNATURE_SIZE;
use aegis_updates_host_os::{ThrottledWriter, files, run_blocking};

use self::compression::{Compression, Stream, decompress};
use self::sparse::PaxSparse;
use super::fetch::source::RELEASE_MAX;
use super::{ArchiveFault, Error, elf};
use crate::binary::error::staging_error;

const EXTENSIONS: [&str; 8] = [".gz", ".tgz", ".zst", ".xz", ".txz", ".bz2", ".zip", ".tar"];
/// The most links to follow from a name to a file.
const LINK_DEPTH_MAX: usize = 8;
pub(super) const CHUNK_SIZE: usize = 256 << 10;

/// Whether the path of `url` ends in an archive extension.
pub fn has_archive_extension(url: &str) -> bool {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let path = path.to_ascii_lowercase();
    EXTENSIONS.iter().any(|extension| path.ends_with(extension))
}

/// Whether `file` is an archive or is compressed. Also works on a partial download.
pub fn is_archive(file: &File) -> bool {
    starts_archive(&signature(file))
}

/// Like `is_archive`, for the first `SIGNATURE_SIZE` bytes of a file.
pub(crate) fn starts_archive(start: &[u8]) -> bool {
    Compression::detect(start).is_some() || is_zip(start) || is_tar(start)
}

fn signature(file: &File) -> Vec<u8> {
    let mut start = vec![0; SIGNATURE_SIZE];
    let read = file.read_at(&mut start, 0).unwrap_or(0);
    start.truncate(read);
    start
}

fn is_zip(start: &[u8]) -> bool {
    start.starts_with(b"PK\x03\x04")
}

fn is_tar(start: &[u8]) -> bool {
    start.get(257..262) == Some(b"ustar")
}

/// The content of an archive.
enum Content<'a> {
    Zip(ZipArchive<BufReader<&'a File>>),
    Tar(Stream<'a>),
    /// A single compressed file.
    File(Stream<'a>),
}

fn open(archive: &File) -> io::Result<Content<'_>> {
    let reader = from_start(archive)?;
    if is_zip(&signature(archive)) {
        return Ok(Content::Zip(ZipArchive::new(reader)?));
    }
    let (start, stream) = decompress(Box::new(reader))?;
    Ok(if is_tar(&start) {
        Content::Tar(stream)
    } else {
        Content::File(stream)
    })
}

fn from_start(mut file: &File) -> io::Result<BufReader<&File>> {
    file.seek(SeekFrom::Start(0))?;
    Ok(BufReader::with_capacity(CHUNK_SIZE, file))
}

/// Returns the path and digest of the binary that `file` is or contains. The path is empty unless
/// it is in an archive. `digest` is the digest of `file`.
///
/// If `file` is an archive, the binary is extracted into the same directory and named after its
/// digest, and the archive is kept. If there are several binaries, the one with the same file name
/// as `installed` is selected.
pub(crate) async fn resolve_binary(
    file: PathBuf,
    digest: Digest,
    installed: PathBuf,
) -> Result<(PathBuf, Digest), Error> {
    run_blocking(move || {
        let archive = File::open(&file).map_err(staging_error("open", &file))?;
        if !is_archive(&archive) {
            return Ok((PathBuf::new(), digest));
        }
        let installed_name = Path::new(installed.file_name().unwrap_or_default());
        let binary_digest = select_binary(&archive, installed_name).map_err(|why| Error::Archive {
            fault: ArchiveFault::NoBinary,
            why: why.to_string(),
        });
        let (name, binary_digest) = binary_digest?;
        let path = file.with_file_name(binary_digest.to_string());
        let extracted = extract_by_digest(&archive, &file, &binary_digest)?;
        let changed = || Error::ModifiedConcurrently { path: file.clone() };
        let extracted = extracted.ok_or_else(changed)?;
        extracted
            .file
            .sync_all()
            .map_err(staging_error("sync", &extracted.path))?;
        files::rename_durably(&extracted.path, &path).map_err(Error::Staging)?;
        Ok((name, binary_digest))
    })
    .await
}

/// A file that was extracted from an archive to a temporary path.
pub struct ExtractedFile {
    pub path: PathBuf,
    pub file: File,
    pub size: u64,
}

/// Extracts the file with this digest to a temporary path next to `path`. Returns `None` if
/// `archive` is not an archive or has no such file.
pub fn extract_by_digest(
    archive: &File,
    path: &Path,
    digest: &Digest,
) -> Result<Option<ExtractedFile>, Error> {
    if !is_archive(archive) {
        return Ok(None);
    }
    let temp_path = files::sibling_path(path, "", ".program");
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temp_path)
        .map_err(staging_error("create", &temp_path))?;
    // Extract each entry over the previous one, until one has the digest.
    let try_entry = |_: &Path, entry: &mut dyn Read| {
        file.set_len(0)?;
        (&file).rewind()?;
        let (entry_digest, size) = copy_and_hash(entry, &mut ThrottledWriter::new(&file))?;
        Ok((entry_digest == *digest).then_some(size))
    };
    let size = for_each_file(archive, try_entry).and_then(|size| {
        // A web server may have compressed the expected file, which can itself be an archive.
        let gzip = Compression::detect(&signature(archive)).filter(|it| *it == Compression::Gzip);
        let (None, Some(gzip)) = (size, gzip) else {
            return Ok(size);
        };
        let (reader, remaining) = (&mut gzip.decoder(Box::new(from_start(archive)?)), &mut {
            RELEASE_MAX
        });
        try_entry(Path::new(""), &mut LimitedReader { reader, remaining })
    });
    if let Ok(Some(size)) = size {
        let path = temp_path;
        return Ok(Some(ExtractedFile { path, file, size }));
    }
    files::remove_durably(&temp_path).map_err(Error::Staging)?;
    match size {
        Err(error) => Err(classify_error(&error, "write", &temp_path)),
        Ok(_) => Ok(None),
    }
}

/// A violation of the rules for archives, carried inside an `io::Error`.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct Violation {
    fault: ArchiveFault,
    why: String,
}

pub(super) fn violation(fault: ArchiveFault, why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Violation { fault, why })
}

/// Attributes an I/O error to either the local disk or the archive. The archive crates wrap the
/// errors that they encounter, so this searches the whole source chain.
pub(super) fn classify_error(error: &io::Error, doing: &'static str, path: &Path) -> Error {
    let mut current: Option<&(dyn std::error::Error + 'static)> = Some(error);
    let mut fault = ArchiveFault::Corrupt;
    while let Some(cause) = current {
        if let Some(violation) = cause.downcast_ref::<Violation>() {
            fault = violation.fault;
        }
        let io = cause.downcast_ref::<io::Error>();
        // An OS error comes from the local disk, not from the archive's content.
        if let Some(errno) = io.and_then(io::Error::raw_os_error) {
            let os_error = io::Error::from_raw_os_error(errno);
            return staging_error(doing, path)(os_error);
        }
        // `io::Error::source` skips the error that it wraps, so try `get_ref` first.
        current = match io.and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => cause.source(),
        };
    }
    let why = error.to_string();
    Error::Archive { fault, why }
}

/// Why no binary could be selected from an archive.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    #[error("it contains no binary for this platform")]
    NoBinary,
    #[error("it contains several binaries ({found}); exactly one must be named {called}")]
    Several { found: String, called: String },
    #[error("{0}")]
    Unreadable(String),
}

/// Returns the path and digest of the archive's only binary for this architecture. If there are
/// several, exactly one must have the file name of the installed binary, `installed_name`.
pub fn select_binary(
    archive: &File,
    installed_name: &Path,
) -> Result<(PathBuf, Digest), SelectionError> {
    let mut binaries: Vec<(PathBuf, Digest)> = Vec::new();
    let scan_result = for_each_binary(archive, |name, content| {
        let (digest, _) = copy_and_hash(content, &mut io::sink())?;
        binaries.push((name.to_owned(), digest));
        // `None` continues with the next binary.
        Ok(None::<()>)
    });
    scan_result.map_err(|error| SelectionError::Unreadable(error.to_string()))?;
    if let [only] = &binaries[..] {
        return Ok(only.clone());
    }
    let is_named = |name: &Path| binaries.iter().any(|(path, _)| path.ends_with(name));
    let linked_name = match binaries.len() {
        2.. if !is_named(installed_name) => follow_links(archive, installed_name).ok(),
        _ => None,
    };
    let wanted = linked_name.as_deref().unwrap_or(installed_name);
    let mut matching = binaries.iter().filter(|(name, _)| name.ends_with(wanted));
    match (matching.next(), matching.next()) {
        (Some(found), None) => Ok(found.clone()),
        _ if binaries.is_empty() => Err(SelectionError::NoBinary),
        _ => {
            let names = binaries.iter().map(|(name, _)| name.display().to_string());
            Err(SelectionError::Several {
                found: names.collect::<Vec<_>>().join(", "),
                called: installed_name.display().to_string(),
            })
        }
    }
}

/// Returns the file name that the symbolic and hard links named `name` lead to in a tar archive.
fn follow_links(archive: &File, name: &Path) -> io::Result<PathBuf> {
    let mut links = Vec::new();
    if let Content::Tar(stream) = open(archive)? {
        for entry in tar::Archive::new(stream).entries()? {
            let entry = entry?;
            let target = entry
                .link_name()?
                .and_then(|it| it.file_name().map(PathBuf::from));
            links.extend(Some(entry.path()?.into_owned()).zip(target));
        }
    }
    let mut name = name;
    for _ in 0..LINK_DEPTH_MAX {
        let link = links.iter().find(|(path, _)| path.ends_with(name));
        name = link.map_or(name, |(_, target)| target);
    }
    Ok(name.to_owned())
}

/// Copies `from` to `to`, and returns the content's digest and size.
fn copy_and_hash(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<(Digest, u64)> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut size = 0;
    loop {
        let read = from.read(&mut chunk)?;
        let Some(bytes) = chunk.get(..read).filter(|bytes| !bytes.is_empty()) else {
            return Ok((Digest::from_bytes(hasher.finalize().into()), size));
        };
        hasher.update(bytes);
        to.write_all(bytes)?;
        size += read as u64;
    }
}

/// Calls `visit` for each ELF file for this architecture, until it returns `Some`.
fn for_each_binary<T>(
    archive: &File,
    mut visit: impl FnMut(&Path, &mut dyn Read) -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    for_each_file(archive, |name, file| {
        let mut start = Vec::new();
        file.take(elf::MACHINE_FIELD_END).read_to_end(&mut start)?;
        if elf::is_for_this_machine(&start) {
            visit(name, &mut start.chain(file))
        } else {
            Ok(None)
        }
    })
}

/// Calls `visit` for each regular file, until it returns `Some`. Skips links and devices.
pub(crate) fn for_each_file<T>(
    archive: &File,
    mut visit: impl FnMut(&Path, &mut dyn Read) -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    if !is_archive(archive) {
        return Ok(None);
    }
    let mut remaining = RELEASE_MAX;
    let mut visit = |name: &Path, reader: &mut dyn Read| {
        let remaining = &mut remaining;
        visit(name, &mut LimitedReader { reader, remaining })
    };
    match open(archive)? {
        Content::File(mut file) => return visit(Path::new(""), &mut file),
        Content::Zip(mut zip) => {
            for index in 0..zip.len() {
                let mut file = zip.by_index(index)?;
                let name = PathBuf::from(file.name()?.into_owned());
                if file.is_file()
                    && let Some(found) = visit(&name, &mut file)?
                {
                    return Ok(Some(found));
                }
            }
        }
        Content::Tar(mut stream) => {
            // Skipped entries are decompressed too, so the stream has a limit of its own.
            let (reader, remaining) = (&mut stream, &mut { RELEASE_MAX });
            for entry in tar::Archive::new(LimitedReader { reader, remaining }).entries()? {
                let mut entry = entry?;
                let (name, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
                if !(kind.is_file() || kind.is_gnu_sparse()) {
                    continue;
                }
                let found = match PaxSparse::of(&mut entry)? {
                    Some(sparse) => visit(&sparse.name, &mut sparse.expand(entry)?)?,
                    None => visit(&name, &mut entry)?,
                };
                if found.is_some() {
                    return Ok(found);
                }
            }
        }
    }
    Ok(None)
}

/// A reader that fails once it exceeds a byte budget, which guards against decompression bombs.
pub(super) struct LimitedReader<'a> {
    pub reader: &'a mut dyn Read,
    pub remaining: &'a mut u64,
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        *self.remaining = self.remaining.checked_sub(read as u64).ok_or_else(|| {
            let why = format!("its unpacked size exceeds {RELEASE_MAX} bytes");
            violation(ArchiveFault::TooLarge, why)
        })?;
        Ok(read)
    }
}
