//! Receives a binary that an operator uploads to this host. The other members then fetch it from
//! here.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use hyper::body::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::download::download_from;
use super::fetch_error::FetchError;
use super::source::{ArtifactSource, ByteCounter, FROM_UPLOAD, Limits, Transfer};
use crate::binary::{Error, require_space};

/// How errors and logs refer to an upload, which has no URL.
const SOURCE_NAME: &str = "the uploaded file";
/// How long to keep reading and discarding the rest of a request body that is not needed.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The body of an upload request, with its declared size in bytes.
pub struct Upload {
    size: u64,
    bytes: Mutex<BoxStream<'static, Result<Bytes, axum::Error>>>,
}

impl Upload {
    pub fn new(size: u64, bytes: BoxStream<'static, Result<Bytes, axum::Error>>) -> Self {
        Self {
            size,
            bytes: Mutex::new(bytes.fuse().boxed()),
        }
    }

    /// Stores the upload in `directory` under its digest, if that digest is `expected`.
    pub async fn store(self, directory: &Path, expected: &Digest) -> Result<PathBuf, Error> {
        // Unlike a slow download, a slow upload has no other source to move to. Only a stall ends it.
        let limits = Limits {
            slowest_rate: 1,
            deadline: Duration::MAX,
            ..Limits::default()
        };
        if self.size > limits.size_max {
            return Err(Error::TooLarge {
                url: SOURCE_NAME.to_owned(),
                size_max: limits.size_max,
            });
        }
        // Require twice the size and two inodes, because installing the binary later makes a second
        // copy.
        require_space(directory, self.size.saturating_mul(2), 2)?;
        let stored = download_from(&self, directory, expected, &limits).await?;
        // The body is unread if the file was already stored.
        discard(&mut *self.bytes.lock().await).await;
        Ok(stored.path)
    }
}

/// Discards the rest of the body in the background, so that a refusal is sent immediately. If the
/// connection were closed instead, a client that is still sending could miss the response.
impl Drop for Upload {
    fn drop(&mut self) {
        let mut rest = std::mem::replace(self.bytes.get_mut(), stream::empty().boxed());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { discard(&mut rest).await });
        }
    }
}

async fn discard(bytes: &mut BoxStream<'static, Result<Bytes, axum::Error>>) {
    let rest = async { while let Some(Ok(_)) = bytes.next().await {} };
    let _ = timeout(DISCARD_TIMEOUT, rest).await;
}

impl ArtifactSource for Upload {
    fn counter(&self) -> &'static ByteCounter {
        &FROM_UPLOAD
    }

    fn name(&self) -> &str {
        SOURCE_NAME
    }

    fn send<'a>(&'a self, transfer: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut bytes = self.bytes.lock().await;
            while let Some(chunk) = transfer.with_min_rate(bytes.next()).await? {
                let chunk = chunk.map_err(|why| Error::Origin {
                    url: SOURCE_NAME.to_owned(),
                    doing: "read",
                    trouble: FetchError::Other {
                        why: why.to_string(),
                    },
                })?;
                if !transfer.push(chunk).await? {
                    break;
                }
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uploads 200 chunks of 100 bytes, with this pause before each.
    async fn upload(pause: Duration) -> Result<PathBuf, Error> {
        let chunks = stream::iter(0..200).then(move |_| async move {
            // The receiver's blocking task keeps the paused clock from advancing automatically.
            for _ in 0..pause.as_secs() {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            Ok(Bytes::from_static(&[7; 100]))
        });
        let directory = tempfile::tempdir().unwrap();
        let upload = Upload::new(20_000, chunks.boxed());
        upload
            .store(directory.path(), &Digest::of(&[7; 20_000]))
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_upload_is_stored_and_a_stalled_one_fails() {
        upload(Duration::from_secs(10)).await.unwrap();
        upload(Duration::from_secs(100)).await.unwrap_err();
    }
}
