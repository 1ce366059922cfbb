//! Receives a Raft snapshot in chunks and writes it to a file, which `install` then applies. Each
//! chunk identifies its snapshot by checksum, so an interrupted transfer can resume. Fail point
//! labels call a snapshot an "image".

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use aegis_updates_fail_point::fail_point;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::SnapshotFile;
use super::format::is_readable;
use crate::durable::sync_file;
use crate::mutex::MutexExt as _;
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
pub(crate) struct SnapshotReceiver {
    disk: Arc<Disk>,
    transfer: Arc<Mutex<Option<Transfer>>>,
}

struct Transfer {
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

impl SnapshotReceiver {
    pub(in crate::store) fn new(disk: Arc<Disk>) -> Self {
        Self {
            disk,
            transfer: Arc::default(),
        }
    }

    /// Appends `chunk` if it starts at the current offset, and returns the number of bytes received
    /// so far. The sender uses an empty chunk to find out where to resume.
    pub(crate) fn write_chunk(&self, chunk: &Chunk) -> io::Result<u64> {
        let mut current = self.transfer.locked();
        let existing = current
            .take()
            .filter(|transfer| transfer.sha256 == chunk.sha256);
        let mut transfer = match existing {
            Some(transfer) => transfer,
            None => self.start_transfer(chunk.sha256)?,
        };
        if chunk.offset == transfer.received {
            fail_point("image.receive.chunk");
            transfer.file.write_all(&chunk.bytes)?;
            transfer.digest.update(&chunk.bytes);
            transfer.received += chunk.bytes.len() as u64;
        }
        let received = transfer.received;
        *current = Some(transfer);
        Ok(received)
    }

    /// Completes the transfer of the snapshot with this checksum and length. Verifies and syncs the
    /// file.
    pub(crate) fn finish(
        &self,
        sha256: [u8; 32],
        bytes: u64,
    ) -> Result<SnapshotFile, ReceiveError> {
        let mut current = self.transfer.locked();
        let complete =
            current.take_if(|transfer| transfer.sha256 == sha256 && transfer.received == bytes);
        let transfer = complete.ok_or(ReceiveError::Incomplete)?;
        let found: [u8; 32] = transfer.digest.finalize().into();
        if found != sha256 || !is_readable(&transfer.path).map_err(ReceiveError::Io)? {
            fs::remove_file(&transfer.path).map_err(ReceiveError::Io)?;
            return Err(ReceiveError::Damaged);
        }
        fail_point("image.receive.whole");
        sync_file(&transfer.file).map_err(ReceiveError::Io)?;
        fail_point("image.receive.synced");
        Ok(SnapshotFile {
            path: transfer.path,
            bytes,
            sha256,
        })
    }

    fn start_transfer(&self, sha256: [u8; 32]) -> io::Result<Transfer> {
        let name: String = sha256
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let path = self.disk.snapshot_dir.join(format!("{name}.arriving"));
        fail_point("image.receive.begin");
        let file = File::create(&path)?;
        Ok(Transfer {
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
