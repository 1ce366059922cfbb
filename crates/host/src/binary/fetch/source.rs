//! Where the bytes of an artifact come from. Whoever takes them checks their digest, so a source is trusted with
//! nothing but time, and that only as long as it sends.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::binary::Error;

/// In bytes, of a file and of all that an archive holds: a few kilobytes can stand for more than any disk has room for.
pub const RELEASE_MAX: u64 = 4 << 30;

/// Bytes that this process has received since it began, of one kind of source.
pub struct Received {
    pub source: &'static str,
    bytes: AtomicU64,
}

pub static FROM_ORIGIN: Received = Received::of("origin");
pub static FROM_MEMBER: Received = Received::of("member");
pub static FROM_UPLOAD: Received = Received::of("upload");

impl Received {
    const fn of(source: &'static str) -> Self {
        let bytes = AtomicU64::new(0);
        Self { source, bytes }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

pub trait ArtifactSource: Send + Sync {
    /// Where what it sends is counted.
    fn received(&self) -> &'static Received;

    /// For errors and logs.
    fn name(&self) -> &str;

    /// Sends every byte, in order.
    fn send<'a>(&'a self, to: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>>;
}

/// All of something small.
pub async fn whole(source: &dyn ArtifactSource, limits: &Limits) -> Result<Vec<u8>, Error> {
    let (chunks, mut inbox) = mpsc::channel(1);
    let mut transfer = Transfer::new(source, limits, chunks);
    let sending = async move { source.send(&mut transfer).await };
    let receiving = async {
        let mut bytes = Vec::new();
        while let Some(chunk) = inbox.recv().await {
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

#[derive(Debug, Clone)]
pub struct Limits {
    /// In bytes.
    pub size_max: u64,
    /// In bytes per second, over each `window`: what sends less is given up.
    pub slowest_rate: u64,
    pub window: Duration,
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

/// One artifact under way: what sends too much, or too slowly, is cut off.
pub struct Transfer {
    from: String,
    counted: &'static Received,
    limits: Limits,
    chunks: mpsc::Sender<Bytes>,
    size: u64,
    window_end: Instant,
    received: u64,
}

impl Transfer {
    pub fn new(source: &dyn ArtifactSource, limits: &Limits, chunks: mpsc::Sender<Bytes>) -> Self {
        Self {
            from: source.name().to_owned(),
            counted: source.received(),
            limits: limits.clone(),
            chunks,
            size: 0,
            window_end: Instant::now() + limits.window,
            received: 0,
        }
    }

    /// Of what came until now.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Before the first byte, where the source knows its size.
    pub fn expect(&self, size: Option<u64>) -> Result<(), Error> {
        if size > Some(self.limits.size_max) {
            return Err(Error::TooLarge {
                url: self.from.clone(),
                size_max: self.limits.size_max,
            });
        }
        Ok(())
    }

    /// Waits for the source, as long as it keeps its pace.
    pub async fn paced<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Error> {
        let mut step = std::pin::pin!(step);
        loop {
            match timeout_at(self.window_end, &mut step).await {
                Ok(done) => return Ok(done),
                Err(_) => self.next_window()?,
            }
        }
    }

    /// False: nobody wants more.
    pub async fn push(&mut self, chunk: Bytes) -> Result<bool, Error> {
        let bytes = chunk.len() as u64;
        self.size += bytes;
        self.received += bytes;
        self.counted.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.expect(Some(self.size))?;
        if Instant::now() >= self.window_end {
            self.next_window()?;
        }
        Ok(self.chunks.send(chunk).await.is_ok())
    }

    fn next_window(&mut self) -> Result<(), Error> {
        let least = self.limits.slowest_rate as f64 * self.limits.window.as_secs_f64();
        if (self.received as f64) < least {
            return Err(Error::TooSlow {
                url: self.from.clone(),
                received: self.received,
                window: self.limits.window,
            });
        }
        self.received = 0;
        self.window_end = Instant::now() + self.limits.window;
        Ok(())
    }
}
