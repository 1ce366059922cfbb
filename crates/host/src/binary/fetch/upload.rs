//! Receives a binary that an operator uploads to this host. The other members then fetch it from
//! here.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use hyper::body::Bytes;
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
    bytes: Mutex<BoxStream<'static, Result<Bytes, String>>>,
}

impl Upload {
    pub fn new(size: u64, bytes: BoxStream<'static, Result<Bytes, String>>) -> Self {
        Self {
            size,
            bytes: Mutex::new(bytes),
        }
    }

    /// Stores the upload in `directory` under its digest, if that digest is `expected`.
    pub async fn store(self, directory: &Path, expected: &Digest) -> Result<PathBuf, Error> {
        // Require twice the size and two inodes, because installing the binary later makes a second
        // copy.
        let needed = self.size.saturating_mul(2);
        let stored = match require_space(directory, needed, 2) {
            Ok(()) => download_from(&self, directory, expected, &Limits::default()).await,
            Err(error) => Err(error),
        };
        self.discard_body().await;
        stored.map(|stored| stored.path)
    }

    /// Reads and discards the rest of the body. A client that is still sending would not receive
    /// the response.
    pub async fn discard_body(&self) {
        let rest = async {
            let mut bytes = self.bytes.lock().await;
            while let Some(Ok(_)) = bytes.next().await {}
        };
        let _ = timeout(DISCARD_TIMEOUT, rest).await;
    }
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
            transfer.check_size(Some(self.size))?;
            let mut bytes = self.bytes.lock().await;
            while let Some(chunk) = transfer.with_min_rate(bytes.next()).await? {
                let chunk = chunk.map_err(|why| Error::Origin {
                    url: SOURCE_NAME.to_owned(),
                    doing: "read",
                    trouble: FetchError::Other { why },
                })?;
                if !transfer.push(chunk).await? {
                    break;
                }
            }
            Ok(())
        })
    }
}
