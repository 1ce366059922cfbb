//! Finds and extracts a single binary from a release archive (tar, tar.gz, tar.zst or zip).
//!
//! The binary is matched by its digest, whatever its name. No path from the archive is ever used to
//! create a file, so a malicious entry name has no effect. `extract` unpacks whole archives.

pub mod extract;
#[cfg(test)]
mod tests;
pub mod unpacked;

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use flate2::read::MultiGzDecoder;
use ruzstd::decoding::StreamingDecoder;
use sha2::{Digest as _, Sha256};
use zip::ZipArchive;

use super::fetch::source::RELEASE_MAX;
use super::install::copy::Steady;
use super::{Error, Fault, elf};
use crate::files;
use crate::files::at;

const NAMES: [&str; 5] = [".tar.gz", ".tgz", ".tar.zst", ".zip", ".tar"];
/// The magic bytes that identify an uncompressed tar archive.
const TAR: [u8; 5] = *b"ustar";
const TAR_AT: u64 = 257;
pub(super) const CHUNK: usize = 256 << 10;

/// Whether the path of `url` ends in an archive extension.
pub fn is_called_one(url: &str) -> bool {
    let path = url.split(['?', '#']).next().unwrap_or_default();
    let path = path.to_ascii_lowercase();
    NAMES.iter().any(|end| path.ends_with(end))
}

/// An archive format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Gzip,
    Zstandard,
    Zip,
    /// An uncompressed tar archive.
    Tar,
}

/// Whether `file` starts with an archive's magic bytes. Also works on a partial download.
pub fn is_one(file: &File) -> bool {
    kind(file).is_some()
}

pub(super) fn kind(file: &File) -> Option<Kind> {
    let mut start = [0; 4];
    file.read_exact_at(&mut start, 0).ok()?;
    match start {
        [0x1f, 0x8b, 8, _] => Some(Kind::Gzip),
        [0x28, 0xb5, 0x2f, 0xfd] => Some(Kind::Zstandard),
        [b'P', b'K', 3, 4] => Some(Kind::Zip),
        _ => {
            let mut mark = [0; TAR.len()];
            file.read_exact_at(&mut mark, TAR_AT).ok()?;
            (mark == TAR).then_some(Kind::Tar)
        }
    }
}

/// Returns the digest of the binary that `file` is or contains. `digest` is the digest of `file`.
///
/// If `file` is an archive, the binary is extracted into the same directory and named after its
/// digest, and the archive is kept. If there are several binaries, the one with the same file name
/// as `installed` is selected.
pub async fn program(file: PathBuf, digest: Digest, installed: PathBuf) -> Result<Digest, Error> {
    files::off_runtime(move || {
        let archive = File::open(&file).map_err(at("open", &file));
        let archive = archive.map_err(Error::Staging)?;
        if !is_one(&archive) {
            return Ok(digest);
        }
        let called = Path::new(installed.file_name().unwrap_or_default());
        let found = chosen(&archive, called).map_err(|why| Error::Archive {
            fault: Fault::NoProgram,
            why: why.to_string(),
        });
        let (_, found) = found?;
        let path = file.with_file_name(found.to_string());
        let program = take_out(&archive, &file, &found)?;
        let changed = || Error::ChangedUnderneath { path: file.clone() };
        let program = program.ok_or_else(changed)?;
        program
            .file
            .sync_all()
            .map_err(at("sync", &program.path))
            .map_err(Error::Staging)?;
        files::rename_durably(&program.path, &path).map_err(Error::Staging)?;
        Ok(found)
    })
    .await
}

/// A file that was extracted from an archive to a temporary path.
pub struct TakenOut {
    pub path: PathBuf,
    pub file: File,
    pub size: u64,
}

/// Extracts the file with this digest to a temporary path next to `path`. Returns `None` if
/// `archive` is not an archive or has no such file.
pub fn take_out(archive: &File, path: &Path, digest: &Digest) -> Result<Option<TakenOut>, Error> {
    if !is_one(archive) {
        return Ok(None);
    }
    let beside = files::beside(path, "", ".program");
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&beside)
        .map_err(at("create", &beside))
        .map_err(Error::Staging)?;
    let size = each_file(archive, |_, program| {
        file.set_len(0)?;
        (&file).rewind()?;
        let (found, size) = copied(program, &mut Steady::new(&file))?;
        Ok((found == *digest).then_some(size))
    });
    if let Ok(Some(size)) = size {
        let path = beside;
        return Ok(Some(TakenOut { path, file, size }));
    }
    files::remove_durably(&beside).map_err(Error::Staging)?;
    match size {
        Err(error) => Err(blame(&error, "write", &beside)),
        Ok(_) => Ok(None),
    }
}

/// A violation of the rules for archives, carried inside an `io::Error`.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct Forbidden {
    fault: Fault,
    why: String,
}

pub(super) fn forbidden(fault: Fault, why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Forbidden { fault, why })
}

/// Attributes an I/O error to either the local disk or the archive. The archive crates wrap the
/// errors that they encounter, so this searches the whole source chain.
pub(super) fn blame(error: &io::Error, doing: &'static str, path: &Path) -> Error {
    let mut met: Option<&(dyn std::error::Error + 'static)> = Some(error);
    let mut fault = Fault::Damaged;
    while let Some(cause) = met {
        if let Some(forbidden) = cause.downcast_ref::<Forbidden>() {
            fault = forbidden.fault;
        }
        let io = cause.downcast_ref::<io::Error>();
        if let Some(number) = io.and_then(io::Error::raw_os_error) {
            let system = io::Error::from_raw_os_error(number);
            return Error::Staging(at(doing, path)(system));
        }
        met = match io.and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => cause.source(),
        };
    }
    let why = error.to_string();
    Error::Archive { fault, why }
}

/// Why no binary could be selected from an archive.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unclear {
    #[error("it contains no binary for this platform")]
    Nothing,
    #[error("it contains several binaries ({found}); exactly one must be named {called}")]
    Several { found: String, called: String },
    #[error("{0}")]
    Unread(String),
}

/// Returns the path and digest of the archive's only binary for this architecture. If there are
/// several, exactly one must be named `called`.
pub fn chosen(archive: &File, called: &Path) -> Result<(PathBuf, Digest), Unclear> {
    let mut programs: Vec<(PathBuf, Digest)> = Vec::new();
    let read = each_program(archive, |name, program| {
        let (digest, _) = copied(program, &mut io::sink())?;
        programs.push((name.to_owned(), digest));
        Ok(None::<()>)
    });
    read.map_err(|error| Unclear::Unread(error.to_string()))?;
    if let [only] = &programs[..] {
        return Ok(only.clone());
    }
    let mut same = programs.iter().filter(|(name, _)| name.ends_with(called));
    match (same.next(), same.next()) {
        (Some(found), None) => Ok(found.clone()),
        _ if programs.is_empty() => Err(Unclear::Nothing),
        _ => {
            let names = programs.iter().map(|(name, _)| name.display().to_string());
            Err(Unclear::Several {
                found: names.collect::<Vec<_>>().join(", "),
                called: called.display().to_string(),
            })
        }
    }
}

/// Copies `from` to `to`, and returns the content's digest and size.
fn copied(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<(Digest, u64)> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; CHUNK];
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
fn each_program<T>(
    archive: &File,
    mut visit: impl FnMut(&Path, &mut dyn Read) -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    each_file(archive, |name, file| {
        let mut start = Vec::new();
        file.take(elf::MACHINE_ENDS).read_to_end(&mut start)?;
        if elf::is_for_this_machine(&start) {
            visit(name, &mut start.chain(file))
        } else {
            Ok(None)
        }
    })
}

/// Calls `visit` for each regular file, until it returns `Some`. Skips links and devices.
pub fn each_file<T>(
    archive: &File,
    mut visit: impl FnMut(&Path, &mut dyn Read) -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    let mut left = RELEASE_MAX;
    let mut file = archive;
    file.seek(SeekFrom::Start(0))?;
    let reader = BufReader::with_capacity(CHUNK, file);
    match kind(archive) {
        None => Ok(None),
        Some(Kind::Zip) => {
            let mut zip = ZipArchive::new(reader)?;
            for index in 0..zip.len() {
                let mut file = zip.by_index(index)?;
                let name = PathBuf::from(file.name()?.into_owned());
                if !file.is_file() {
                    continue;
                }
                let mut file = Bounded {
                    reader: &mut file,
                    left: &mut left,
                };
                if let Some(found) = visit(&name, &mut file)? {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        }
        Some(packed) => {
            let mut unpacked = plain_tar(packed, reader)?;
            let mut tar = tar::Archive::new(Bounded {
                reader: &mut unpacked,
                left: &mut left,
            });
            for entry in tar.entries()? {
                let mut entry = entry?;
                let name = entry.path()?.into_owned();
                if !entry.header().entry_type().is_file() {
                    continue;
                }
                if let Some(found) = visit(&name, &mut entry)? {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        }
    }
}

/// Wraps `reader` in the decompressor for a tar archive's format. Must not be called for a zip
/// file.
pub(super) fn plain_tar<'a>(
    packed: Kind,
    reader: impl BufRead + 'a,
) -> io::Result<Box<dyn Read + 'a>> {
    Ok(match packed {
        Kind::Gzip => Box::new(MultiGzDecoder::new(reader)),
        Kind::Zstandard => Box::new(StreamingDecoder::new(reader).map_err(io::Error::other)?),
        Kind::Tar | Kind::Zip => Box::new(reader),
    })
}

/// A reader that fails once it exceeds a byte budget, which guards against decompression bombs.
pub(super) struct Bounded<'a> {
    pub reader: &'a mut dyn Read,
    pub left: &'a mut u64,
}

impl Read for Bounded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        *self.left = self.left.checked_sub(read as u64).ok_or_else(|| {
            let why = format!("its unpacked size exceeds {RELEASE_MAX} bytes");
            forbidden(Fault::Swells, why)
        })?;
        Ok(read)
    }
}
