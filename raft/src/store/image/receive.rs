//! Receives a Raft snapshot in chunks and writes it to a file, which `install` then applies. Each
//! chunk identifies its snapshot by checksum, so an interrupted transfer can resume.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use aegis_updates_fail_point::fail_point;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::ImageFile;
use super::format::is_readable;
use crate::durable::sync_file;
use crate::store::disk::Disk;

/// A part of the snapshot whose checksum is `sha256`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) sha256: [u8; 32],
    pub(crate) offset: u64,
    #[serde(with = "crate::encoding::bytes")]
    pub(crate) bytes: Vec<u8>,
}

/// Receives one snapshot at a time. A chunk of a different snapshot abandons the transfer in
/// progress.
#[derive(Clone)]
pub(crate) struct Inbox {
    disk: Arc<Disk>,
    arriving: Arc<Mutex<Option<Arriving>>>,
}

struct Arriving {
    sha256: [u8; 32],
    path: PathBuf,
    file: File,
    digest: Sha256,
    received: u64,
}

#[derive(Debug)]
pub(crate) enum ReceiveError {
    /// The transfer is unfinished or is for a different snapshot.
    Incomplete,
    /// The file has the wrong checksum or is not a snapshot that this version can read. It has been
    /// deleted.
    Damaged,
    Io(io::Error),
}

impl Inbox {
    pub(in crate::store) fn new(disk: Arc<Disk>) -> Self {
        Self {
            disk,
            arriving: Arc::default(),
        }
    }

    /// Appends `chunk` if it starts at the current offset, and returns the number of bytes received
    /// so far. The sender uses an empty chunk to find out where to resume.
    pub(crate) fn take(&self, chunk: &Chunk) -> io::Result<u64> {
        let mut slot = self.arriving.lock().unwrap_or_else(PoisonError::into_inner);
        let begun = slot
            .take()
            .filter(|arriving| arriving.sha256 == chunk.sha256);
        let mut arriving = match begun {
            Some(arriving) => arriving,
            None => self.begin(chunk.sha256)?,
        };
        if chunk.offset == arriving.received {
            fail_point("image.receive.chunk");
            arriving.file.write_all(&chunk.bytes)?;
            arriving.digest.update(&chunk.bytes);
            arriving.received += chunk.bytes.len() as u64;
        }
        let received = arriving.received;
        *slot = Some(arriving);
        Ok(received)
    }

    /// Completes the transfer of the snapshot with this checksum and length. Verifies and syncs the
    /// file.
    pub(crate) fn finish(&self, sha256: [u8; 32], bytes: u64) -> Result<ImageFile, ReceiveError> {
        let mut slot = self.arriving.lock().unwrap_or_else(PoisonError::into_inner);
        let complete =
            slot.take_if(|arriving| arriving.sha256 == sha256 && arriving.received == bytes);
        let arriving = complete.ok_or(ReceiveError::Incomplete)?;
        let found: [u8; 32] = arriving.digest.finalize().into();
        if found != sha256 || !is_readable(&arriving.path).map_err(ReceiveError::Io)? {
            fs::remove_file(&arriving.path).map_err(ReceiveError::Io)?;
            return Err(ReceiveError::Damaged);
        }
        fail_point("image.receive.whole");
        sync_file(&arriving.file).map_err(ReceiveError::Io)?;
        fail_point("image.receive.synced");
        Ok(ImageFile {
            path: arriving.path,
            bytes,
            sha256,
        })
    }

    fn begin(&self, sha256: [u8; 32]) -> io::Result<Arriving> {
        let name: String = sha256
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let path = self.disk.images.join(format!("{name}.arriving"));
        fail_point("image.receive.begin");
        let file = File::create(&path)?;
        Ok(Arriving {
            sha256,
            path,
            file,
            digest: Sha256::new(),
            received: 0,
        })
    }
}

impl fmt::Display for ReceiveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Incomplete => f.write_str("the received Raft snapshot is incomplete"),
            Self::Damaged => f.write_str(
                "the received Raft snapshot is malformed or does not match its checksum",
            ),
            Self::Io(error) => write!(f, "failed to write the Raft snapshot: {error}"),
        }
    }
}
