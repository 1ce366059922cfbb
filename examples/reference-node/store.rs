//! The storage of the reference node: an in-memory map backed by an append-only log. The log is
//! synced before a write is acknowledged, replayed at startup, and compacted on a clean stop.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, mpsc};
use std::thread::JoinHandle;

use rustix::fs::{FlockOperation, flock};
use tokio::sync::oneshot;

use crate::logging::log;
use crate::record::{self, Entries, Entry, Record};

/// The data format of a normal release, and the one that the `changes-format` fault writes.
pub const FORMAT: u32 = 1;
pub const FORMAT_CHANGED: u32 = 2;

/// Exit status after a failed write or sync (`EX_IOERR` in `sysexits.h`). Memory and disk may then
/// differ, so only a restart is safe.
const EXIT_IO: i32 = 74;

/// Maximum number of writes per sync, which bounds the latency of the first one.
const BATCH_MAX: usize = 256;

/// A record to write, and the channel that acknowledges it once it is durable.
type Job = (Record, oneshot::Sender<()>);

pub struct Store {
    directory: PathBuf,
    format: u32,
    entries: Arc<RwLock<Entries>>,
    jobs: mpsc::Sender<Job>,
    writer: JoinHandle<()>,
    /// Held for the store's lifetime, so that two processes never share a data directory.
    _lock: File,
}

impl Store {
    /// Opens or creates the data in `directory`, reading formats up to `format` and writing `format`.
    pub fn open(directory: &Path, format: u32) -> Result<Self, String> {
        let lock = lock(directory)?;
        let path = directory.join("data.log");
        let entries = match fs::read(&path) {
            Ok(bytes) => load(&path, &bytes, format)?,
            Err(source) if source.kind() == std::io::ErrorKind::NotFound => Entries::new(),
            Err(source) => return Err(format!("cannot read {}: {source}", path.display())),
        };
        // Create the data file, or rewrite it in the newer format.
        if !path.exists() || format_on_disk(&path)? != format {
            compact(directory, format, &entries)?;
        }
        let file = OpenOptions::new()
            .append(true)
            .open(&path)
            .map_err(|source| format!("cannot open {} for appending: {source}", path.display()))?;
        let entries = Arc::new(RwLock::new(entries));
        let (jobs, queue) = mpsc::channel();
        let writer_entries = Arc::clone(&entries);
        let writer = std::thread::Builder::new()
            .name("writer".to_owned())
            .spawn(move || write_loop(file, &queue, &writer_entries))
            .map_err(|source| format!("cannot start the writer thread: {source}"))?;
        Ok(Self {
            directory: directory.to_owned(),
            format,
            entries,
            jobs,
            writer,
            _lock: lock,
        })
    }

    pub fn get(&self, key: &str) -> Option<Entry> {
        self.read().get(key).cloned()
    }

    pub fn list(&self, prefix: &str, limit: usize) -> Vec<Entry> {
        let entries = self.read();
        entries
            .values()
            .filter(|entry| entry.key.starts_with(prefix))
            .take(limit)
            .cloned()
            .collect()
    }

    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Writes a record, and returns once it is durable and visible to reads.
    pub async fn write(&self, record: Record) -> Result<(), String> {
        let (ack_sender, ack_receiver) = oneshot::channel();
        let writer_stopped = || "the writer has stopped".to_owned();
        self.jobs
            .send((record, ack_sender))
            .map_err(|_| writer_stopped())?;
        ack_receiver.await.map_err(|_| writer_stopped())
    }

    /// Copies the current data to `backups/<name>`, and returns its size in bytes.
    pub fn back_up(&self, name: &str) -> Result<u64, String> {
        let directory = self.directory.join("backups").join(name);
        fs::create_dir_all(&directory)
            .map_err(|source| format!("cannot create {}: {source}", directory.display()))?;
        let entries = self.read().clone();
        compact(&directory, self.format, &entries)?;
        let path = directory.join("data.log");
        let metadata = fs::metadata(&path)
            .map_err(|source| format!("cannot stat {}: {source}", path.display()))?;
        Ok(metadata.len())
    }

    /// Waits for queued writes to finish, then compacts the log to one record per key.
    pub fn close(self) -> Result<(), String> {
        drop(self.jobs);
        self.writer
            .join()
            .map_err(|_| "the writer thread panicked".to_owned())?;
        let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
        compact(&self.directory, self.format, &entries)
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn lock(directory: &Path) -> Result<File, String> {
    fs::create_dir_all(directory)
        .map_err(|source| format!("cannot create {}: {source}", directory.display()))?;
    let path = directory.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .map_err(|source| format!("cannot open {}: {source}", path.display()))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|source| {
        format!(
            "{} is in use by another process ({source})",
            directory.display()
        )
    })?;
    Ok(file)
}

/// Replays the data file, and truncates a torn last record. Fails if its format is newer than
/// `format`.
fn load(path: &Path, bytes: &[u8], format: u32) -> Result<Entries, String> {
    let open_error = |message: String| format!("cannot open {}: {message}", path.display());
    let stored_format = record::parse_format(bytes).map_err(open_error)?;
    if stored_format > format {
        return Err(open_error(format!(
            "it has format {stored_format}, this release reads up to format {format}"
        )));
    }
    let content = record::replay(bytes).map_err(open_error)?;
    if content.valid_len < bytes.len() {
        log(&format!(
            "{}: cutting off a torn tail of {} bytes",
            path.display(),
            bytes.len() - content.valid_len
        ));
        let file = OpenOptions::new()
            .write(true)
            .open(path)
            .map_err(|source| open_error(source.to_string()))?;
        file.set_len(content.valid_len as u64)
            .map_err(|source| open_error(source.to_string()))?;
        file.sync_all()
            .map_err(|source| open_error(source.to_string()))?;
    }
    Ok(content.entries)
}

fn format_on_disk(path: &Path) -> Result<u32, String> {
    let bytes =
        fs::read(path).map_err(|source| format!("cannot read {}: {source}", path.display()))?;
    record::parse_format(&bytes)
}

/// Atomically replaces the data file with one that contains only `entries`.
fn compact(directory: &Path, format: u32, entries: &Entries) -> Result<(), String> {
    let path = directory.join("data.log");
    let temp_path = directory.join("data.log.new");
    let mut bytes = record::header(format).into_bytes();
    for entry in entries.values() {
        bytes.extend(record::encode(&Record::Set(entry.clone()))?);
    }
    let result = (|| {
        let mut file = File::create(&temp_path)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&temp_path, &path)?;
        File::open(directory)?.sync_all()
    })();
    result.map_err(|source: std::io::Error| format!("cannot save {}: {source}", path.display()))
}

/// Appends queued records in batches, with one sync per batch, then applies and acknowledges them.
fn write_loop(mut file: File, queue: &mpsc::Receiver<Job>, entries: &RwLock<Entries>) {
    while let Ok(first) = queue.recv() {
        let mut batch = vec![first];
        while batch.len() < BATCH_MAX
            && let Ok(job) = queue.try_recv()
        {
            batch.push(job);
        }
        let written = batch
            .iter()
            .try_fold(Vec::new(), |mut bytes, (record, _)| {
                bytes.extend(record::encode(record)?);
                Ok(bytes)
            })
            .and_then(|bytes: Vec<u8>| file.write_all(&bytes).map_err(|source| source.to_string()))
            .and_then(|()| file.sync_data().map_err(|source| source.to_string()));
        if let Err(message) = written {
            log(&format!(
                "the data file cannot be written: {message}; stopping"
            ));
            std::process::exit(EXIT_IO);
        }
        let mut entries = entries.write().unwrap_or_else(PoisonError::into_inner);
        for (record, ack_sender) in batch {
            record.apply(&mut entries);
            // The client may have disconnected. Its write is durable regardless.
            let _ = ack_sender.send(());
        }
    }
}
