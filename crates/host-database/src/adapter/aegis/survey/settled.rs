//! Reads a file that a running Aegis may be rewriting. Aegis truncates the file and then fills it
//! with one write, and what a reader sees in between says nothing about the data.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::unix_ms;
use rustix::fs::{Access, AtFlags, CWD, SeekFrom};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::copies::DataDir;

/// A file that stays cut off for this long is damaged.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How long a file may keep changing before the read fails.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
const HEAD_BYTES: u64 = 16 << 10;

/// A file as it was between two writes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Stored<T> {
    pub bytes: u64,
    /// Tells plain JSON from other encodings. Zero if the file is empty.
    pub first_byte: u8,
    pub modified_unix_ms: u64,
    /// Whether the database's user may rewrite the file.
    pub is_writable: bool,
    /// `None` if the file is damaged or has an unknown encoding.
    pub content: Option<T>,
}

#[derive(Clone, Copy)]
pub(crate) enum Extent {
    Whole,
    /// The first and the last 16 bytes.
    Ends,
    /// The first `HEAD_BYTES`.
    Head,
}

impl<T> Stored<T> {
    /// Whether the file is empty, or begins like JSON and cannot be parsed.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.content.is_none() && (self.bytes == 0 || b"[{".contains(&self.first_byte))
    }
}

/// Returns `None` if there is no such file, and fails if it keeps changing. Blocking.
pub(crate) fn read<T>(
    data: &DataDir,
    name: &str,
    extent: Extent,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<Stored<T>>, Error> {
    let (entry, began) = (Path::new(name), Instant::now());
    let failed = |error| io_context("read", &data.path().join(entry))(error);
    while began.elapsed() < READ_TIMEOUT {
        if !data.inspect(entry)?.is_some_and(|it| it.is_file()) {
            return Ok(None);
        }
        let file = data.open_file(entry)?;
        let now = unix_ms();
        let before @ (bytes, modified) = version(&file).map_err(failed)?;
        let text = read_extent(&file, extent, bytes).map_err(failed)?;
        if version(&file).map_err(failed)? == before {
            let stored = Stored {
                bytes,
                first_byte: text.trim_ascii().first().copied().unwrap_or(0),
                modified_unix_ms: u64::try_from(modified.as_millis()).unwrap_or(u64::MAX),
                is_writable: is_writable(data, name),
                content: parse(&text),
            };
            if !stored.is_cut_off() || Duration::from_millis(now).abs_diff(modified) > QUIET_PERIOD
            {
                return Ok(Some(stored));
            }
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "the helper process has nothing else to do"
        )]
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(failed(io::Error::other("the database keeps rewriting it")))
}

/// Returns false if the entry exists and the database's user may not write to it. Blocking.
pub(super) fn is_writable(data: &DataDir, name: &str) -> bool {
    let access = data.run("check", Path::new(name), |path| {
        Ok(rustix::fs::accessat(
            CWD,
            path,
            Access::WRITE_OK,
            AtFlags::EACCESS,
        ))
    });
    !matches!(access, Ok(Err(Errno::ACCESS | Errno::PERM)))
}

/// Returns the length and the time of modification, once a running write or truncation has ended.
/// During a truncation, ext4 shows the new length with the old time.
pub(super) fn version(file: &File) -> io::Result<(u64, Duration)> {
    // These calls wait for the lock that a writer holds: the first on ext4, Btrfs and tmpfs, and the
    // second on XFS. The first fails if the file is empty.
    let _ = rustix::fs::seek(file, SeekFrom::Data(0));
    file.read_at(&mut [0], 0)?;
    let metadata = file.metadata()?;
    let modified = metadata.modified()?.duration_since(std::time::UNIX_EPOCH);
    Ok((metadata.size(), modified.unwrap_or_default()))
}

pub(super) fn read_extent(mut file: &File, extent: Extent, bytes: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    file.rewind()?;
    match extent {
        Extent::Ends if bytes > 32 => {
            file.take(16).read_to_end(&mut text)?;
            file.seek(io::SeekFrom::Start(bytes - 16))?;
            file.take(16).read_to_end(&mut text)?
        }
        Extent::Head => file.take(HEAD_BYTES).read_to_end(&mut text)?,
        Extent::Ends | Extent::Whole => file.read_to_end(&mut text)?,
    };
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn file_is_read_again_while_it_is_being_written() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path(), None).unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "").unwrap();
        // The writer advances by one byte after each read.
        let parse = |text: &[u8]| {
            fs::write(&path, &"[1] "[..=text.len()]).unwrap();
            serde_json::from_slice::<[u8; 1]>(text).ok()
        };
        let stored = read(&data, "file", Extent::Whole, parse).unwrap().unwrap();
        assert_eq!(stored.content, Some([1]));
    }
}
