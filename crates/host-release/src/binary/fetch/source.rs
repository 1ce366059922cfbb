//! The `ArtifactSource` trait, and the size and speed limits that apply to every transfer.
//!
//! An artifact comes from an origin, another cluster member or an upload. The receiver verifies its
//! digest, so a source need not be trusted. The worst that it can do is waste time, and the limits
//! bound that.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::binary::Error;

/// Maximum size in bytes of a release, both as a file and unpacked. A few kilobytes of compressed
/// data could otherwise fill any disk.
pub const RELEASE_MAX: u64 = 4 << 30;

/// Counts the bytes that this process has received from one kind of source, for the metrics.
pub struct ByteCounter {
    pub source: &'static str,
    bytes: AtomicU64,
}

pub static FROM_ORIGIN: ByteCounter = ByteCounter::new("origin");
pub static FROM_MEMBER: ByteCounter = ByteCounter::new("member");
pub static FROM_UPLOAD: ByteCounter = ByteCounter::new("upload");

impl ByteCounter {
    const fn new(source: &'static str) -> Self {
        let bytes = AtomicU64::new(0);
        Self { source, bytes }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// A place that an artifact's bytes can be read from.
pub trait ArtifactSource: Send + Sync {
    /// Returns the byte counter for this kind of source.
    fn counter(&self) -> &'static ByteCounter;

    /// Returns the name to show in errors and logs.
    fn name(&self) -> &str;

    /// Pushes all of the artifact's bytes into the transfer, in order.
    fn send<'a>(&'a self, to: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>>;
}

/// Reads a small artifact into memory.
pub(crate) async fn read_to_vec(
    source: &dyn ArtifactSource,
    limits: &Limits,
) -> Result<Vec<u8>, Error> {
    let (chunks, mut receiver) = mpsc::channel(1);
    let mut transfer = Transfer::new(source, limits, chunks);
    let sending = async move { source.send(&mut transfer).await };
    let receiving = async {
        let mut bytes = Vec::new();
        while let Some(chunk) = receiver.recv().await {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    };
    let both = async { tokio::join!(sending, receiving) };
    let (sent, bytes) =
        timeout(limits.deadline, both)
            .await
            .map_err(|_| Error::DeadlinePassed {
                url: source.name().to_owned(),
                deadline: limits.deadline,
            })?;
    sent.map(|()| bytes)
}

/// Size and time limits for one download.
///
/// The default allows 4 GiB and 30 minutes, and requires at least 64 KiB/s in every 30-second
/// window.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum size of the download, in bytes.
    pub size_max: u64,
    /// Minimum average rate in each `window`, in bytes per second. A slower download is aborted.
    pub slowest_rate: u64,
    /// The period over which `slowest_rate` is measured.
    pub window: Duration,
    /// Maximum duration of the whole download.
    pub deadline: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            size_max: RELEASE_MAX,
            slowest_rate: 64 << 10,
            window: Duration::from_secs(30),
            deadline: Duration::from_secs(30 * 60),
        }
    }
}

/// A transfer in progress. Forwards chunks to the receiver, and fails if the source sends too much
/// or too slowly.
pub struct Transfer {
    source_name: String,
    counter: &'static ByteCounter,
    limits: Limits,
    chunks: mpsc::Sender<Bytes>,
    size: u64,
    window_end: Instant,
    /// Bytes received in the current rate window.
    window_bytes: u64,
}

impl Transfer {
    pub(crate) fn new(
        source: &dyn ArtifactSource,
        limits: &Limits,
        chunks: mpsc::Sender<Bytes>,
    ) -> Self {
        Self {
            source_name: source.name().to_owned(),
            counter: source.counter(),
            limits: limits.clone(),
            chunks,
            size: 0,
            window_end: Instant::now() + limits.window,
            window_bytes: 0,
        }
    }

    /// Returns the number of bytes received so far.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Fails if `size` exceeds the limit. A source that knows its size calls this before it sends
    /// anything.
    pub fn check_size(&self, size: Option<u64>) -> Result<(), Error> {
        // `None` compares as less than any `Some`, so an unknown size passes.
        if size > Some(self.limits.size_max) {
            return Err(Error::TooLarge {
                url: self.source_name.clone(),
                size_max: self.limits.size_max,
            });
        }
        Ok(())
    }

    /// Awaits `step`, and fails if the transfer falls below the minimum rate in the meantime.
    pub async fn with_min_rate<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Error> {
        let mut step = std::pin::pin!(step);
        loop {
            match timeout_at(self.window_end, &mut step).await {
                Ok(output) => return Ok(output),
                Err(_) => self.next_window()?,
            }
        }
    }

    /// Forwards a chunk. Returns `false` if the receiver is gone and the source should stop.
    pub async fn push(&mut self, chunk: Bytes) -> Result<bool, Error> {
        let bytes = chunk.len() as u64;
        self.size += bytes;
        self.window_bytes += bytes;
        self.counter.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.check_size(Some(self.size))?;
        if Instant::now() >= self.window_end {
            self.next_window()?;
        }
        Ok(self.chunks.send(chunk).await.is_ok())
    }

    /// Checks the rate of the window that just ended and starts the next one.
    fn next_window(&mut self) -> Result<(), Error> {
        let min_bytes = self.limits.slowest_rate as f64 * self.limits.window.as_secs_f64();
        if (self.window_bytes as f64) < min_bytes {
            return Err(Error::TooSlow {
                url: self.source_name.clone(),
                received: self.window_bytes,
                window: self.limits.window,
            });
        }
        self.window_bytes = 0;
        self.window_end = Instant::now() + self.limits.window;
        Ok(())
    }
}
