//! Downloads one artifact into a directory.
//!
//! The bytes are hashed while they are written to `.DIGEST.part`. The file is renamed to `DIGEST`
//! only after it is complete, verified and synced. If the download is an archive that contains the
//! expected file, that file is extracted instead. The `stage` module later checks whether it is a
//! usable executable.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{ThrottledWriter, background, files, run_blocking};
use aegis_updates_model::base::digest::Digest;
use hyper::body::Bytes;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::origin::Client;
use super::source::{ArtifactSource, Limits, Transfer};
use crate::binary::error::staging_error;
use crate::binary::{Error, archive, verify};

/// Capacity of the channel from the network to the disk: enough to keep both busy with little
/// memory.
const CHUNKS_IN_FLIGHT: usize = 16;

/// A downloaded file whose digest has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downloaded {
    /// The file's location, `<directory>/<SHA-256>`.
    pub path: PathBuf,
    /// The file's size in bytes.
    pub size: u64,
    /// `false` if the file was already present and was only verified again.
    pub fetched: bool,
}

/// Downloads `url` into `directory` and verifies that its SHA-256 digest is `expected`.
///
/// The file is stored as `<directory>/<SHA-256>`, and appears under that name only once it is
/// complete and synced. If it is already there and intact, nothing is downloaded. If `url` is an
/// archive that contains a file with the expected digest, that file is extracted and the archive is
/// deleted.
///
/// `directory` must exist. Call `stage_binary` next to make the file executable.
///
/// # Errors
///
/// Returns an error if:
///
/// - `client` does not allow the URL or the target of a redirect
/// - the server is unreachable or responds with an error status
/// - the transfer exceeds one of the `limits`
/// - the digest does not match, or the archive is invalid
/// - another download of the same file into `directory` is in progress
/// - a local file cannot be read or written
pub async fn download_binary(
    client: &Client,
    url: &str,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Downloaded, Error> {
    download_from(&client.at(url)?, directory, expected, limits).await
}

/// Like `download_binary`, but reads from any source: a release server, another cluster member or
/// an upload.
pub async fn download_from(
    source: &dyn ArtifactSource,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Downloaded, Error> {
    if let Some(existing) = find_local(directory, expected).await? {
        return Ok(existing);
    }
    let path = directory.join(expected.to_string());
    let received = timeout(limits.deadline, receive(source, &path, limits)).await;
    let received = received.unwrap_or_else(|_| {
        Err(Error::DeadlinePassed {
            url: source.name().to_owned(),
            deadline: limits.deadline,
        })
    });
    let complete = match received {
        Ok(complete) => complete,
        Err(error) => {
            // If the partial file is locked, it belongs to another download.
            if !matches!(error, Error::Busy { .. }) {
                remove_partial(&path).await;
            }
            return Err(error);
        }
    };
    let (expected, name) = (*expected, PathBuf::from(source.name()));
    background::run_blocking(move || complete.verify_and_store(path, &name, &expected)).await
}

/// Downloads a file with the digest `expected`, and returns it open and already deleted. Nothing
/// is extracted from it.
pub(crate) async fn download_unnamed(
    source: &dyn ArtifactSource,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<File, Error> {
    let path = directory.join("preview");
    let received = timeout(limits.deadline, receive(source, &path, limits)).await;
    remove_partial(&path).await;
    let (url, deadline) = (source.name().to_owned(), limits.deadline);
    let received = received.map_err(|_| Error::DeadlinePassed { url, deadline })??;
    if received.digest != *expected {
        return Err(Error::mismatch(
            Path::new(source.name()),
            expected,
            received.digest,
        ));
    }
    Ok(received.file)
}

/// Returns the file with this digest if `directory` already has an intact copy.
pub async fn find_local(directory: &Path, expected: &Digest) -> Result<Option<Downloaded>, Error> {
    let path = directory.join(expected.to_string());
    let existing = verified_size(&path, expected).await?;
    Ok(existing.map(|size| Downloaded {
        path,
        size,
        fetched: false,
    }))
}

/// Removes the partial download for `path`. It is never reused, and it may have filled the disk.
async fn remove_partial(path: &Path) {
    let part = files::sibling_path(path, ".", ".part");
    let removed = run_blocking(move || files::remove_durably(&part)).await;
    if let Err(error) = removed {
        tracing::warn!(%error, "failed to remove a partial download");
    }
}

/// Returns the file's size if it exists and matches `expected`. Removes a corrupt file.
async fn verified_size(path: &Path, expected: &Digest) -> Result<Option<u64>, Error> {
    let (path, expected) = (path.to_owned(), *expected);
    background::run_blocking(move || {
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(staging_error("stat", &path)(error)),
            Ok(metadata) => match verify::verify(&path, &expected) {
                Ok(()) => {
                    // The process that renamed the file may have crashed before it synced the
                    // directory.
                    files::sync_parent(&path).map_err(Error::Staging)?;
                    return Ok(Some(metadata.len()));
                }
                Err(Error::DigestMismatch { .. }) => {}
                Err(error) => return Err(error),
            },
        }
        files::remove_durably(&path).map_err(Error::Staging)?;
        Ok(None)
    })
    .await
}

/// Streams `source` into the partial file for `path`, which a blocking task writes and hashes.
async fn receive(
    source: &dyn ArtifactSource,
    path: &Path,
    limits: &Limits,
) -> Result<PartialFile, Error> {
    let (chunks, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let part = files::sibling_path(path, ".", ".part");
    let write = background::with_task_priority(move || write_partial_file(part, receiver));
    let writer = tokio::task::spawn_blocking(write);
    let mut transfer = Transfer::new(source, limits, chunks);
    let sent = source.send(&mut transfer).await;
    drop(transfer);
    let written = match writer.await {
        Ok(written) => written,
        Err(error) => Err(staging_error("write", path)(io::Error::other(error))),
    };
    // A failed writer closes the channel, which stops the source. Report the writer's error first,
    // because it is the cause.
    let part = written?;
    sent?;
    Ok(part)
}

/// A `.part` file, locked so that no second download of the same artifact can write to it.
struct PartialFile {
    path: PathBuf,
    file: File,
    digest: Digest,
    size: u64,
    /// The content starts with `<`, so it is probably an HTML page and cannot be a binary.
    is_web_page: bool,
}

/// Locks the partial file at `path`, and writes and hashes `chunks` until the channel closes.
fn write_partial_file(
    path: PathBuf,
    mut chunks: mpsc::Receiver<Bytes>,
) -> Result<PartialFile, Error> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(staging_error("create", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(Error::Busy { path }),
        Err(TryLockError::Error(error)) => {
            return Err(staging_error("lock", &path)(error));
        }
    }
    // Truncate only after locking, so that another download's file is never emptied.
    file.set_len(0).map_err(staging_error("empty", &path))?;
    fail_point("download.created");
    let mut hasher = Sha256::new();
    let mut size = 0;
    let mut is_web_page = false;
    let mut throttled = ThrottledWriter::new(&file);
    while let Some(chunk) = chunks.blocking_recv() {
        throttled
            .write_all(&chunk)
            .map_err(staging_error("write", &path))?;
        hasher.update(&chunk);
        is_web_page |= size == 0 && chunk.trim_ascii_start().starts_with(b"<");
        size += chunk.len() as u64;
    }
    Ok(PartialFile {
        path,
        file,
        digest: Digest::from_bytes(hasher.finalize().into()),
        size,
        is_web_page,
    })
}

impl PartialFile {
    /// Verifies the digest and moves the file to `path`. On a mismatch, tries to extract the
    /// expected file from it as an archive. `name` identifies the source in errors.
    fn verify_and_store(
        mut self,
        path: PathBuf,
        name: &Path,
        expected: &Digest,
    ) -> Result<Downloaded, Error> {
        if self.digest != *expected {
            let extracted = archive::extract_by_digest(&self.file, &self.path, expected);
            files::remove_durably(&self.path).map_err(Error::Staging)?;
            if let Some(binary) = extracted? {
                self.path = binary.path;
                self.file = binary.file;
                self.size = binary.size;
                return self.persist(path);
            }
            if self.is_web_page {
                let url = name.display().to_string();
                return Err(Error::WebPage { url });
            }
            return Err(Error::mismatch(name, expected, self.digest));
        }
        self.persist(path)
    }

    /// Syncs the file and renames it to `path`.
    fn persist(self, path: PathBuf) -> Result<Downloaded, Error> {
        fail_point("download.whole");
        self.file
            .sync_all()
            .map_err(staging_error("sync", &self.path))?;
        fail_point("download.synced");
        files::rename_durably(&self.path, &path).map_err(Error::Staging)?;
        fail_point("download.kept");
        Ok(Downloaded {
            path,
            size: self.size,
            fetched: true,
        })
    }
}
