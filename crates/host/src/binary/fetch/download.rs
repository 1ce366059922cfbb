//! One download of one artifact: hashed while it is written, and under its SHA-256 only when it is whole and
//! synced. Judging its content is `stage`'s work.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_fail_point::fail_point;
use hyper::body::Bytes;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::origin::Client;
use super::source::{ArtifactSource, Limits, Transfer};
use crate::binary::install::copy::Steady;
use crate::binary::{Error, archive, verify};
use crate::files;
use crate::files::at;

/// Chunks between network and disk: enough to keep both busy, little to hold in memory.
const CHUNKS_IN_FLIGHT: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downloaded {
    /// `<directory>/<SHA-256>`.
    pub path: PathBuf,
    pub size: u64,
    /// False: it lay there already, and was verified again.
    pub fetched: bool,
}

/// Brings the artifact with this digest into `directory`.
pub async fn download_binary(
    client: &Client,
    url: &str,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Downloaded, Error> {
    download_from(&client.at(url)?, directory, expected, limits).await
}

pub async fn download_from(
    source: &dyn ArtifactSource,
    directory: &Path,
    expected: &Digest,
    limits: &Limits,
) -> Result<Downloaded, Error> {
    if let Some(there) = held(directory, expected).await? {
        return Ok(there);
    }
    let path = directory.join(expected.to_string());
    let received = timeout(limits.deadline, receive(source, &path, limits)).await;
    let received = received.unwrap_or_else(|_| {
        Err(Error::DeadlinePassed {
            url: source.name().to_owned(),
            deadline: limits.deadline,
        })
    });
    let whole = match received {
        Ok(whole) => whole,
        Err(error) => {
            if !matches!(error, Error::Busy { .. }) {
                forget(&path).await;
            }
            return Err(error);
        }
    };
    let (expected, name) = (*expected, PathBuf::from(source.name()));
    files::off_runtime(move || whole.keep(path, &name, &expected)).await
}

/// What `directory` holds already, verified again.
pub async fn held(directory: &Path, expected: &Digest) -> Result<Option<Downloaded>, Error> {
    let path = directory.join(expected.to_string());
    let there = already_there(&path, expected).await?;
    Ok(there.map(|size| Downloaded {
        path,
        size,
        fetched: false,
    }))
}

/// Half a file is of no use, and may have filled the disk.
async fn forget(path: &Path) {
    let part = files::beside(path, ".", ".part");
    let removed = files::off_runtime(move || files::remove_durably(&part)).await;
    if let Err(error) = removed {
        tracing::warn!(%error, "failed to remove a partial download");
    }
}

/// The size, when the file is there and whole; a damaged one is removed.
async fn already_there(path: &Path, expected: &Digest) -> Result<Option<u64>, Error> {
    let (path, expected) = (path.to_owned(), *expected);
    files::off_runtime(move || {
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::Staging(at("stat", &path)(error))),
            Ok(metadata) => match verify::verify(&path, &expected) {
                Ok(()) => {
                    // Whoever renamed it may have died before the directory was synced.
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

async fn receive(source: &dyn ArtifactSource, path: &Path, limits: &Limits) -> Result<Part, Error> {
    let (chunks, inbox) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let part = files::beside(path, ".", ".part");
    let writer = tokio::task::spawn_blocking(move || write(part, inbox));
    let mut transfer = Transfer::new(source, limits, chunks);
    let sent = source.send(&mut transfer).await;
    drop(transfer);
    let written = match writer.await {
        Ok(written) => written,
        Err(error) => Err(Error::Staging(at("write", path)(io::Error::other(error)))),
    };
    // A writer that failed has closed its inbox; its error is the cause, not the source's.
    let part = written?;
    sent?;
    Ok(part)
}

/// A transfer's bytes, locked against a second transfer of the same artifact.
struct Part {
    path: PathBuf,
    file: File,
    digest: Digest,
    size: u64,
    /// It begins like a web page, as no program does.
    is_page: bool,
}

fn write(path: PathBuf, mut chunks: mpsc::Receiver<Bytes>) -> Result<Part, Error> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(at("create", &path))
        .map_err(Error::Staging)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(Error::Busy { path }),
        Err(TryLockError::Error(error)) => return Err(Error::Staging(at("lock", &path)(error))),
    }
    file.set_len(0)
        .map_err(at("empty", &path))
        .map_err(Error::Staging)?;
    fail_point("download.created");
    let mut hasher = Sha256::new();
    let mut size = 0;
    let mut is_page = false;
    let mut steady = Steady::new(&file);
    while let Some(chunk) = chunks.blocking_recv() {
        steady
            .write_all(&chunk)
            .map_err(at("write", &path))
            .map_err(Error::Staging)?;
        hasher.update(&chunk);
        is_page |= size == 0 && chunk.trim_ascii_start().starts_with(b"<");
        size += chunk.len() as u64;
    }
    Ok(Part {
        path,
        file,
        digest: Digest::from_bytes(hasher.finalize().into()),
        size,
        is_page,
    })
}

impl Part {
    /// `name`: of where it came from.
    fn keep(mut self, path: PathBuf, name: &Path, expected: &Digest) -> Result<Downloaded, Error> {
        if self.digest != *expected {
            let inside = archive::take_out(&self.file, &self.path, expected);
            files::remove_durably(&self.path).map_err(Error::Staging)?;
            if let Some(program) = inside? {
                self.path = program.path;
                self.file = program.file;
                self.size = program.size;
                return self.settle(path);
            }
            if self.is_page {
                let url = name.display().to_string();
                return Err(Error::WebPage { url });
            }
            return Err(Error::mismatch(name, expected, self.digest));
        }
        self.settle(path)
    }

    fn settle(self, path: PathBuf) -> Result<Downloaded, Error> {
        fail_point("download.whole");
        self.file
            .sync_all()
            .map_err(at("sync", &self.path))
            .map_err(Error::Staging)?;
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
