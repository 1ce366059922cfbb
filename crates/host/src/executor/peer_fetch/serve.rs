//! Serves pieces of a binary to other members, even while this host is still downloading it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, files, run_blocking};
use aegis_updates_host_release::{RELEASE_MAX, archive};
use aegis_updates_model::base::digest::Digest;
use hyper::body::Bytes;
use tokio::time::{Instant, sleep};

use super::FetchTarget;
use crate::cluster_link::Piece;

/// The maximum size of one piece. It is small, so that encrypting a piece for TLS does not delay a Raft
/// heartbeat.
const PIECE_MAX: usize = 256 << 10;
/// How long a request waits for more bytes to arrive before it gets an empty piece.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An offset past the end of any release. The piece at this offset has no bytes, and its `size`
/// shows whether the member has the complete file.
pub const OFFSET_PAST_END: u64 = RELEASE_MAX;

/// This process's active downloads, by destination path. A download writes to a `.part` file until it
/// is complete. That file alone does not show whether more bytes will arrive, because a crash may have
/// left it behind.
static ACTIVE_DOWNLOADS: Mutex<BTreeMap<PathBuf, FetchTarget>> = Mutex::new(BTreeMap::new());

/// Registers a download as active until it is dropped.
pub(super) struct DownloadGuard(PathBuf);

impl DownloadGuard {
    pub(super) fn register(directory: &Path, target: FetchTarget) -> Self {
        let path = directory.join(target.digest().to_string());
        ACTIVE_DOWNLOADS.locked().insert(path.clone(), target);
        Self(path)
    }
}

impl Drop for DownloadGuard {
    fn drop(&mut self) {
        ACTIVE_DOWNLOADS.locked().remove(&self.0);
    }
}

/// Serves a piece of the file with this digest, starting at `offset`. Returns `None` if the file is
/// neither present nor being downloaded.
///
/// `directories` are the directory of downloads and the directory of saved previous binaries, in that
/// order. Only the first can hold an incomplete file.
pub async fn serve_piece(directories: [&Path; 2], digest: Digest, offset: u64) -> Option<Piece> {
    let complete = directories.map(|directory| directory.join(digest.to_string()));
    let part = files::sibling_path(&complete[0], ".", ".part");
    let end = Instant::now() + LONG_POLL_TIMEOUT;
    // Long poll: wait until more bytes arrive, the file is complete or the timeout passes.
    loop {
        let active = ACTIVE_DOWNLOADS.locked().get(&complete[0]).copied();
        let (complete, part) = (complete.clone(), part.clone());
        let available =
            run_blocking(move || read_available(&complete, &part, active, offset)).await?;
        let is_ready =
            !available.bytes.is_empty() || available.size.is_some() || offset >= OFFSET_PAST_END;
        if is_ready || Instant::now() >= end {
            return Some(available);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads from the complete file if there is one, and otherwise from the active download. Blocking.
fn read_available(
    complete: &[PathBuf],
    part: &Path,
    active: Option<FetchTarget>,
    offset: u64,
) -> Option<Piece> {
    if let Some(file) = complete.iter().find_map(|path| File::open(path).ok()) {
        let size = file.metadata().ok()?.len();
        let bytes = read_piece(&file, offset)?;
        let size = Some(size);
        return Some(Piece { bytes, size });
    }
    // Without an active download, a `.part` file is only a leftover.
    let target = active?;
    let wants_binary = matches!(target, FetchTarget::Binary(_));
    // The download may not have created its file yet.
    let bytes = match File::open(part) {
        // Do not serve an archive's bytes to a member that wants the binary inside it.
        Ok(file) if !(wants_binary && archive::is_archive(&file)) => read_piece(&file, offset)?,
        _ => Bytes::new(),
    };
    Some(Piece { bytes, size: None })
}

fn read_piece(file: &File, offset: u64) -> Option<Bytes> {
    let mut bytes = vec![0; PIECE_MAX];
    let read = file.read_at(&mut bytes, offset).ok()?;
    bytes.truncate(read);
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pieces_come_from_complete_file_or_active_download() {
        let (staged, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directories = [staged.path(), backups.path()];
        let digest = Digest::of(b"whole");
        let complete = backups.path().join(digest.to_string());
        assert_eq!(serve_piece(directories, digest, 0).await, None);
        let path = staged.path().join(digest.to_string());
        std::fs::write(files::sibling_path(&path, ".", ".part"), "wh").unwrap();
        assert_eq!(
            serve_piece(directories, digest, 0).await,
            None,
            "a partial file without an active download should not be served"
        );
        let active = DownloadGuard::register(staged.path(), FetchTarget::Binary(digest));
        let served = serve_piece(directories, digest, 1).await.unwrap();
        assert_eq!((&served.bytes[..], served.size), (&b"h"[..], None));
        drop(active);
        std::fs::write(complete, "whole").unwrap();
        let served = serve_piece(directories, digest, 2).await.unwrap();
        assert_eq!((&served.bytes[..], served.size), (&b"ole"[..], Some(5)));
    }
}
