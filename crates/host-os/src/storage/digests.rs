//! Computes and caches the SHA-256 digests of files.
//!
//! Files are hashed through an open descriptor, so the caller can use exactly the file that was
//! verified, even if its path is replaced in the meantime.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::storage::files::io_context;
use crate::storage::{files, guarded};
use crate::system::mutex::MutexExt as _;

/// The read buffer size. Large enough that the cost of system calls is negligible compared to
/// hashing.
pub const CHUNK_SIZE: usize = 256 * 1024;
/// Far above the size of any release. A sparse file of any size costs its owner nothing.
const HASHED_SIZE_MAX: u64 = 64 << 30;
/// Cache capacity, enough for a database's current and previous binaries. A full cache is cleared.
const CACHE_CAPACITY: usize = 64;

/// Hashes the whole file without moving its cursor.
pub fn digest_of(file: &File) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut offset = 0;
    loop {
        if file.metadata()?.len() > HASHED_SIZE_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let bytes_read = file.read_at(&mut chunk, offset)?;
        if bytes_read == 0 {
            return Ok(Digest::from_bytes(hasher.finalize().into()));
        }
        // `read_at` never reports more than the buffer holds.
        hasher.update(&chunk[..bytes_read]);
        offset += bytes_read as u64;
    }
}

/// Metadata that identifies one version of a file without reading it. The change time (`ctime`)
/// cannot be set back, so any modification produces a different value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileIdentity {
    device: u64,
    inode: u64,
    size: u64,
    modified_s: i64,
    modified_ns: i64,
    changed_s: i64,
    changed_ns: i64,
}

impl FileIdentity {
    pub fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.size(),
            modified_s: metadata.mtime(),
            modified_ns: metadata.mtime_nsec(),
            changed_s: metadata.ctime(),
            changed_ns: metadata.ctime_nsec(),
        }
    }

    /// Whether only the file's metadata, such as its mode, differs.
    pub fn has_content_of(self, other: Self) -> bool {
        let Self {
            changed_s,
            changed_ns,
            ..
        } = other;
        Self {
            changed_s,
            changed_ns,
            ..self
        } == other
    }

    /// Whether the clock has moved past the file's change time, so that a later write would be
    /// detected. The kernel's timestamps advance only every few milliseconds, and some file systems
    /// store whole seconds. Two writes within one tick are indistinguishable.
    fn is_change_time_past(&self) -> bool {
        let now = clock_gettime(ClockId::RealtimeCoarse);
        now.tv_sec != self.changed_s || (self.changed_ns != 0 && now.tv_nsec != self.changed_ns)
    }
}

/// Hashes the file and returns the identity that the digest is valid for. Any later write changes
/// that identity. The identity is `None` if the file changed while it was being read.
pub fn digest_with_identity(file: &File) -> io::Result<(Digest, Option<FileIdentity>)> {
    let identity = FileIdentity::from_metadata(&file.metadata()?);
    while !identity.is_change_time_past() {
        #[expect(
            clippy::disallowed_methods,
            reason = "blocking work, and only time ends it"
        )]
        std::thread::sleep(Duration::from_millis(1));
    }
    let digest = digest_of(file)?;
    let unchanged = FileIdentity::from_metadata(&file.metadata()?) == identity;
    Ok((digest, unchanged.then_some(identity)))
}

/// A digest and the identity of the file that it was computed from. Passed to another process so
/// that it need not hash the file again, which can take a minute on a slow disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDigest {
    identity: FileIdentity,
    pub digest: Digest,
}

/// Caches the digests of files that are checked repeatedly, such as a running process's executable.
#[derive(Debug, Default)]
pub struct DigestCache {
    /// Each entry has its own lock, which is held while that file is hashed.
    entries: Mutex<BTreeMap<FileIdentity, Arc<Mutex<Option<Digest>>>>>,
}

impl DigestCache {
    /// Returns the digest of `path`, and hashes the file only if it is not cached or has changed.
    /// Blocking.
    pub fn hash_path(&self, path: &Path) -> Result<Digest, files::Error> {
        let file = guarded::open(path).map_err(io_context("open", path))?;
        self.hash_file(&file).map_err(io_context("read", path))
    }

    /// Returns the digest of an open file. Concurrent callers wait for the first one's result,
    /// because a second read would only slow both down on a slow disk.
    pub fn hash_file(&self, file: &File) -> io::Result<Digest> {
        let identity = FileIdentity::from_metadata(&file.metadata()?);
        let entry = self.entry(identity);
        let mut cached = entry.locked();
        if let Some(digest) = *cached {
            return Ok(digest);
        }
        let (digest, hashed_identity) = digest_with_identity(file)?;
        *cached = hashed_identity
            .filter(|hashed_identity| *hashed_identity == identity)
            .map(|_| digest);
        Ok(digest)
    }

    fn entry(&self, identity: FileIdentity) -> Arc<Mutex<Option<Digest>>> {
        let mut cache = self.entries.locked();
        if cache.len() >= CACHE_CAPACITY && !cache.contains_key(&identity) {
            cache.clear();
        }
        Arc::clone(cache.entry(identity).or_default())
    }

    /// Returns the cache entry for the file at `path`, if there is one and it has this digest.
    /// Blocking, but never reads the file's content.
    pub fn cached_at(&self, path: &Path, digest: &Digest) -> Option<KnownDigest> {
        let identity = FileIdentity::from_metadata(&fs::symlink_metadata(path).ok()?);
        let entry = self.entry(identity);
        let cached = entry.try_lock().ok()?;
        let digest = cached.filter(|cached| cached == digest)?;
        Some(KnownDigest { identity, digest })
    }

    /// Caches the digest of a file that the caller has just renamed. A rename changes the file's
    /// identity but not its content, so it need not be hashed again.
    pub fn record_renamed(&self, renamed: &File, digest: Digest) -> io::Result<()> {
        let identity = FileIdentity::from_metadata(&renamed.metadata()?);
        self.insert(KnownDigest { identity, digest });
        Ok(())
    }

    /// Runs `change_mode`, and keeps the cached digest of the file at `path`. Blocking.
    pub fn keep_across<T>(&self, path: &Path, change_mode: impl FnOnce() -> T) -> T {
        let identity = || Some(FileIdentity::from_metadata(&fs::metadata(path).ok()?));
        let before = identity();
        let digest = before.and_then(|it| *self.entry(it).try_lock().ok()?);
        let output = change_mode();
        if let (Some(before), Some(digest), Some(identity)) = (before, digest, identity())
            && identity.has_content_of(before)
        {
            self.insert(KnownDigest { identity, digest });
        }
        output
    }

    /// Caches a digest that was computed elsewhere, without verifying it.
    pub fn insert(&self, KnownDigest { identity, digest }: KnownDigest) {
        let entry = self.entry(identity);
        // If the entry is locked, another thread is already hashing the file.
        if let Ok(mut cached) = entry.try_lock() {
            *cached = Some(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserted_digest_is_used_until_the_file_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, b"text").unwrap();
        let (source_cache, target_cache) = (DigestCache::default(), DigestCache::default());
        let digest = source_cache.hash_path(&path).unwrap();
        let known = source_cache.cached_at(&path, &digest).unwrap();
        // Hashing the file cannot produce this digest, so it must come from the cache.
        let fake_digest = Digest::of(b"their word");
        target_cache.insert(KnownDigest {
            digest: fake_digest,
            ..known
        });
        assert_eq!(target_cache.hash_path(&path).unwrap(), fake_digest);
        assert_eq!(source_cache.cached_at(&path, &fake_digest), None);
        fs::write(&path, b"tex2").unwrap();
        assert_eq!(target_cache.hash_path(&path).unwrap(), Digest::of(b"tex2"));
    }

    #[test]
    fn replaced_file_is_hashed_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("binary");
        let digests = DigestCache::default();
        fs::write(&path, b"old").unwrap();
        assert_eq!(digests.hash_path(&path).unwrap(), Digest::of(b"old"));
        let replacement = directory.path().join("aside");
        fs::write(&replacement, b"new").unwrap();
        fs::rename(&replacement, &path).unwrap();
        assert_eq!(digests.hash_path(&path).unwrap(), Digest::of(b"new"));
        assert_eq!(digests.entries.lock().unwrap().len(), 2);
    }

    #[test]
    fn cached_digest_survives_a_mode_change_but_not_a_write() {
        use std::os::unix::fs::PermissionsExt;

        let (file, cache) = (
            tempfile::NamedTempFile::new().unwrap(),
            DigestCache::default(),
        );
        let path = file.path();
        fs::write(path, "old").unwrap();
        let digest = cache.hash_path(path).unwrap();
        let mode = fs::Permissions::from_mode(0o700);
        cache
            .keep_across(path, || fs::set_permissions(path, mode))
            .unwrap();
        assert!(cache.cached_at(path, &digest).is_some());
        cache.keep_across(path, || fs::write(path, "new")).unwrap();
        assert!(cache.cached_at(path, &digest).is_none());
    }
}
