//! Copies files without starving other users of the disk. Uses a reflink if the file system
//! supports it, and a throttled copy otherwise.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::Advice;
use rustix::io::Errno;

use crate::system::background;

const CHUNK_SIZE: usize = 256 << 10;
/// How many bytes may be written between syncs. A slow disk writes this much in about a second.
const UNSYNCED_MAX: usize = 16 << 20;
/// The same limit for a low-priority thread. An SSD writes this much in a few milliseconds.
pub const PACED_BATCH_SIZE: usize = 1 << 20;
/// The writeback starts after this many bytes, so that the disk works while the next ones are copied.
const WRITEBACK_SIZE: usize = 2 << 20;
/// The longest pause of a low-priority thread after a sync.
const PAUSE_MAX: Duration = Duration::from_millis(5);
/// A sync that takes this long indicates a congested disk.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// Copies `from` into the empty file `to`, preserving holes. The cursor of `from` must be at the
/// start.
pub fn copy_contents(from: &File, to: &File) -> io::Result<()> {
    copy_cancellable(from, to, &AtomicBool::new(true))
}

/// Like `copy_contents`, but fails as soon as `keep_going` becomes false.
fn copy_cancellable(from: &File, to: &File, keep_going: &AtomicBool) -> io::Result<()> {
    copy_through(from, ThrottledWriter::new(to), keep_going)
}

/// Like `copy_contents`, but does not pause on a low-priority thread.
pub fn copy_unpaced(from: &File, to: &File) -> io::Result<()> {
    copy_through(
        from,
        ThrottledWriter::with_pacing(to, false),
        &AtomicBool::new(true),
    )
}

fn copy_through(
    from: &File,
    mut throttled: ThrottledWriter<'_>,
    keep_going: &AtomicBool,
) -> io::Result<()> {
    let to = throttled.file;
    // A reflink is instant and uses no space. Most file systems do not support it, so ignore a
    // failure.
    if rustix::fs::ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    let metadata = from.metadata()?;
    if !metadata.is_file() {
        return copy_stream(from, &mut throttled, keep_going);
    }
    let (length, mut offset) = (metadata.len(), 0);
    while let Some((start, end)) = next_data(from, offset, length)? {
        let (mut source, mut target) = (from, to);
        source.seek(SeekFrom::Start(start))?;
        target.seek(SeekFrom::Start(start))?;
        copy_stream(source.take(end - start), &mut throttled, keep_going)?;
        offset = end;
    }
    to.set_len(length)
}

fn copy_stream(
    mut from: impl Read,
    to: &mut ThrottledWriter<'_>,
    keep_going: &AtomicBool,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        let read = from.read(&mut chunk)?;
        let Some(bytes) = chunk.get(..read).filter(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        if !keep_going.load(Ordering::Relaxed) {
            return Err(io::Error::other("the copy was cancelled"));
        }
        to.write_all(bytes)?;
    }
}

/// Returns the start and end of the next data region of a sparse file, at or after `offset`.
fn next_data(file: &File, offset: u64, length: u64) -> io::Result<Option<(u64, u64)>> {
    if offset >= length {
        return Ok(None);
    }
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(offset)) {
        Ok(start) => {
            let end = rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(start))?;
            Ok(Some((start, end)))
        }
        // There is no more data after `offset`.
        Err(Errno::NXIO) => Ok(None),
        // This file system does not support seeking to holes.
        Err(Errno::INVAL) => Ok(Some((offset, length))),
        Err(error) => Err(error.into()),
    }
}

/// A writer that syncs regularly, so that it writes no faster than the disk.
///
/// A backlog of dirty pages would delay every other sync on the disk during writeback. That
/// includes the database's syncs and the daemon's own, which time out after ten seconds.
///
/// On a low-priority thread, it syncs small batches and pauses after each, so that a sync of the
/// database waits for one batch at most.
pub struct ThrottledWriter<'a> {
    file: &'a File,
    unsynced: usize,
    batch_size: usize,
    is_paced: bool,
}

impl<'a> ThrottledWriter<'a> {
    pub fn new(file: &'a File) -> Self {
        Self::with_pacing(file, background::has_low_priority())
    }

    pub const fn with_pacing(file: &'a File, is_paced: bool) -> Self {
        let batch_size = if is_paced {
            PACED_BATCH_SIZE
        } else {
            UNSYNCED_MAX
        };
        Self {
            file,
            unsynced: 0,
            batch_size,
            is_paced,
        }
    }

    /// Starts to write the last `bytes` to the disk, without waiting. Only a sync makes them durable.
    fn start_writeback(&mut self, bytes: u64) -> io::Result<()> {
        let start = self.file.stream_position()?.saturating_sub(bytes);
        // For dirty pages, this advice only starts their writeback.
        let _ = rustix::fs::fadvise(self.file, start, NonZeroU64::new(bytes), Advice::DontNeed);
        Ok(())
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "paces a real disk, on a blocking thread"
    )]
    fn sync_batch(&mut self) -> io::Result<()> {
        let started = self.is_paced.then(Instant::now);
        self.file.sync_data()?;
        self.unsynced = 0;
        if let Some(started) = started {
            let sync_time = started.elapsed();
            self.batch_size = next_batch_size(self.batch_size, sync_time);
            std::thread::sleep(sync_time.min(PAUSE_MAX));
        }
        Ok(())
    }
}

/// Returns the size of the next paced batch. On a congested disk every sync is slow, however little
/// it writes. The batch then grows, or a large file would miss its deadline.
fn next_batch_size(current: usize, sync_time: Duration) -> usize {
    let next = if sync_time >= SLOW_SYNC {
        current * 2
    } else {
        current / 2
    };
    next.clamp(PACED_BATCH_SIZE, UNSYNCED_MAX)
}

impl Write for ThrottledWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        let waiting = self.unsynced % WRITEBACK_SIZE + written;
        self.unsynced += written;
        if self.unsynced >= self.batch_size {
            self.sync_batch()?;
        } else if waiting >= WRITEBACK_SIZE {
            self.start_writeback(waiting as u64)?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};

    use super::*;

    #[test]
    fn only_paced_writer_syncs_small_batches() {
        let batch = vec![7; PACED_BATCH_SIZE];
        for (is_paced, unsynced) in [(true, 0), (false, PACED_BATCH_SIZE)] {
            let file = tempfile::tempfile().unwrap();
            let mut writer = ThrottledWriter::with_pacing(&file, is_paced);
            writer.write_all(&batch).unwrap();
            assert_eq!(writer.unsynced, unsynced);
        }
    }

    #[test]
    fn batch_grows_only_while_syncs_are_slow() {
        let (small, large, fast) = (PACED_BATCH_SIZE, UNSYNCED_MAX, Duration::ZERO);
        assert_eq!(next_batch_size(small, fast), small);
        assert_eq!(next_batch_size(small, SLOW_SYNC), small * 2);
        assert_eq!(next_batch_size(large, SLOW_SYNC), large);
        assert_eq!(next_batch_size(large, fast), large / 2);
    }

    #[test]
    fn copy_preserves_content_and_holes() {
        let new_file = || tempfile::tempfile().unwrap();
        let (from, to, empty) = (new_file(), new_file(), new_file());
        let length = 40 << 20;
        from.set_len(length).unwrap();
        from.write_all_at(b"first", 3).unwrap();
        from.write_all_at(b"last", length - 4).unwrap();
        (&from).rewind().unwrap();
        copy_contents(&from, &to).unwrap();
        let (original, copied) = (from.metadata().unwrap(), to.metadata().unwrap());
        assert_eq!(copied.len(), length);
        // Allow one extra 4 KiB block, which is eight 512-byte units.
        assert!(
            copied.blocks() <= original.blocks() + 8,
            "the holes were filled"
        );
        let read = |offset, count| {
            let mut bytes = vec![0; count];
            to.read_exact_at(&mut bytes, offset).unwrap();
            bytes
        };
        assert_eq!(
            (read(0, 9), read(length - 5, 5)),
            (b"\0\0\0first\0".to_vec(), b"\0last".to_vec())
        );
        copy_contents(&empty, &new_file()).unwrap();
    }
}
