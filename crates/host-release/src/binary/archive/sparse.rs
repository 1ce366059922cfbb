//! Reads the regular files of a tar archive, including sparse ones.
//!
//! The `tar` crate expands sparse files in the GNU format but not in the PAX format, where it
//! yields the raw data under a made-up name. See "Storing Sparse Files" in the GNU tar manual.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use tar::Entry;

use super::violation;
use crate::binary::ArchiveFault;

const BLOCK_SIZE: usize = 512;
/// Bounds the memory for the map of a crafted archive.
const REGIONS_MAX: u64 = 1 << 20;

/// The real name and size of a sparse file in PAX format 1.0.
pub(crate) struct PaxSparse {
    pub name: PathBuf,
    size: u64,
}

impl PaxSparse {
    /// Returns `None` for any other entry, and an error for the obsolete formats 0.0 and 0.1.
    pub(crate) fn of(entry: &mut Entry<'_, impl Read>) -> io::Result<Option<Self>> {
        let (mut name, mut size, mut is_sparse) = (None, None, false);
        for extension in entry.pax_extensions()?.into_iter().flatten() {
            let extension = extension?;
            is_sparse |= extension.key_bytes().starts_with(b"GNU.sparse.");
            match extension.key_bytes() {
                b"GNU.sparse.name" => {
                    name = Some(OsStr::from_bytes(extension.value_bytes()).into())
                }
                b"GNU.sparse.realsize" => {
                    size = extension.value().ok().and_then(|it| it.parse().ok())
                }
                _ => {}
            }
        }
        match name.zip(size) {
            Some((name, size)) => Ok(Some(Self { name, size })),
            None if is_sparse => {
                let why =
                    "it has a sparse file in PAX format 0.0 or 0.1; create it without `--sparse`";
                Err(violation(ArchiveFault::SpecialFile, why.to_owned()))
            }
            None => Ok(None),
        }
    }

    /// Returns a reader for the file's content. The entry's data starts with a map of its regions:
    /// decimal numbers, one per line, padded to a whole block.
    pub(crate) fn expand<R: Read>(&self, mut data: R) -> io::Result<Expanded<R>> {
        let corrupt = || {
            violation(
                ArchiveFault::Corrupt,
                "it has an invalid sparse file".to_owned(),
            )
        };
        let mut consumed = 0;
        let mut number = || {
            let mut value = 0u64;
            loop {
                let mut byte = [0];
                data.read_exact(&mut byte)?;
                consumed += 1;
                if byte == *b"\n" {
                    return Ok::<_, io::Error>(value);
                }
                let digit = char::from(byte[0]).to_digit(10).ok_or_else(corrupt)?;
                value = value
                    .checked_mul(10)
                    .and_then(|it| it.checked_add(digit.into()))
                    .ok_or_else(corrupt)?;
            }
        };
        let count = Some(number()?)
            .filter(|count| *count <= REGIONS_MAX)
            .ok_or_else(corrupt)?;
        let (mut runs, mut end) = (VecDeque::new(), 0);
        for _ in 0..count {
            let (offset, length) = (number()?, number()?);
            runs.extend([
                Run::Hole(offset.checked_sub(end).ok_or_else(corrupt)?),
                Run::Data(length),
            ]);
            end = offset.checked_add(length).ok_or_else(corrupt)?;
        }
        runs.push_back(Run::Hole(self.size.checked_sub(end).ok_or_else(corrupt)?));
        data.read_exact(&mut vec![
            0;
            (BLOCK_SIZE - consumed % BLOCK_SIZE) % BLOCK_SIZE
        ])?;
        Ok(Expanded { data, runs })
    }
}

/// A number of bytes that are zero, or that come from the entry.
enum Run {
    Hole(u64),
    Data(u64),
}

pub(crate) struct Expanded<R> {
    data: R,
    runs: VecDeque<Run>,
}

impl<R: Read> Read for Expanded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(Run::Hole(0) | Run::Data(0)) = self.runs.front() {
            self.runs.pop_front();
        }
        let (read, left) = match self.runs.front_mut() {
            None => return Ok(0),
            Some(Run::Hole(left)) => (io::repeat(0).take(*left).read(buffer)?, left),
            Some(Run::Data(left)) => (self.data.by_ref().take(*left).read(buffer)?, left),
        };
        if read == 0 && !buffer.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        *left -= read as u64;
        Ok(read)
    }
}
