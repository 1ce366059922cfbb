//! The SHA-256 of files: read from a descriptor, so that what is checked is what is used.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Error;
use crate::files;
use crate::files::at;

/// Large enough that the system calls cost nothing beside the hashing.
const CHUNK: usize = 256 * 1024;
/// Executables of one database and its predecessors; beyond this the cache starts anew.
const DIGESTS_MAX: usize = 64;

/// The whole file behind a descriptor, whose position does not move.
pub fn digest_of(file: &File) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; CHUNK];
    let mut offset = 0;
    loop {
        let read = file.read_at(&mut chunk, offset)?;
        if read == 0 {
            return Ok(Digest::from_bytes(hasher.finalize().into()));
        }
        // `read_at` never reports more than the buffer holds.
        hasher.update(&chunk[..read]);
        offset += read as u64;
    }
}

/// Reads the file again and compares.
pub async fn verify_sha256(path: &Path, expected: &Digest) -> Result<(), Error> {
    let (path, expected) = (path.to_owned(), *expected);
    files::off_runtime(move || verify(&path, &expected)).await
}

pub(super) fn verify(path: &Path, expected: &Digest) -> Result<(), Error> {
    let file = File::open(path)
        .map_err(at("open", path))
        .map_err(Error::Staging)?;
    let found = digest_of(&file)
        .map_err(at("read", path))
        .map_err(Error::Staging)?;
    if found == *expected {
        Ok(())
    } else {
        Err(Error::mismatch(path, expected, found))
    }
}

/// By what a file is known again without reading it. Nobody can set the time of the last change (`ctime`)
/// back, so bytes that changed show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    device: u64,
    inode: u64,
    size: u64,
    modified_s: i64,
    modified_ns: i64,
    changed_s: i64,
    changed_ns: i64,
}

impl Identity {
    pub fn of(metadata: &Metadata) -> Self {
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

    /// Whether a change from now on would show. The kernel stamps changes with a clock that ticks every few
    /// milliseconds, and some file systems keep whole seconds: two changes within a tick look like one.
    fn is_past(&self) -> bool {
        let now = clock_gettime(ClockId::RealtimeCoarse);
        now.tv_sec != self.changed_s || (self.changed_ns != 0 && now.tv_nsec != self.changed_ns)
    }
}

/// The file's digest, and the identity that stands for it: bytes that change later give another. `None` when
/// they changed while they were read.
pub(super) fn digest_at_rest(file: &File) -> io::Result<(Digest, Option<Identity>)> {
    let identity = Identity::of(&file.metadata()?);
    while !identity.is_past() {
        #[expect(
            clippy::disallowed_methods,
            reason = "blocking work, and only time ends it"
        )]
        std::thread::sleep(Duration::from_millis(1));
    }
    let digest = digest_of(file)?;
    let rested = Identity::of(&file.metadata()?) == identity;
    Ok((digest, rested.then_some(identity)))
}

/// A file that was read whole, for whoever needs its digest and not a minute of a slow disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    identity: Identity,
    pub digest: Digest,
}

/// Digests of files that are asked for again and again, such as the executable of a running process.
#[derive(Debug, Default)]
pub struct Digests {
    known: Mutex<BTreeMap<Identity, Arc<Mutex<Option<Digest>>>>>,
}

impl Digests {
    /// The digest of `path`, hashed only when the file is another one than last time. Blocking.
    pub fn of_path(&self, path: &Path) -> Result<Digest, files::Error> {
        let file = File::open(path).map_err(at("open", path))?;
        self.of_file(&file).map_err(at("read", path))
    }

    /// Who asks while the file is being read waits for that reading: on a slow disk a second one would
    /// only make both slower.
    pub fn of_file(&self, file: &File) -> io::Result<Digest> {
        let identity = Identity::of(&file.metadata()?);
        let entry = self.entry(identity);
        let mut known = entry.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(digest) = *known {
            return Ok(digest);
        }
        let (digest, rested) = digest_at_rest(file)?;
        *known = rested.filter(|rested| *rested == identity).map(|_| digest);
        Ok(digest)
    }

    fn entry(&self, identity: Identity) -> Arc<Mutex<Option<Digest>>> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= DIGESTS_MAX && !known.contains_key(&identity) {
            known.clear();
        }
        Arc::clone(known.entry(identity).or_default())
    }

    /// Of the file there, if it was read before and has this digest. Blocking, and quick.
    pub fn known_at(&self, path: &Path, digest: &Digest) -> Option<Known> {
        let identity = Identity::of(&fs::symlink_metadata(path).ok()?);
        let entry = self.entry(identity);
        let known = entry.try_lock().ok()?;
        let digest = known.filter(|known| known == digest)?;
        Some(Known { identity, digest })
    }

    /// A rename changes a file's identity, and none of its bytes: who renamed it need not have it read again.
    pub(super) fn learn(&self, renamed: &File, digest: Digest) -> io::Result<()> {
        let identity = Identity::of(&renamed.metadata()?);
        self.trust(Known { identity, digest });
        Ok(())
    }

    /// On the word of somebody who has read it.
    pub fn trust(&self, Known { identity, digest }: Known) {
        let entry = self.entry(identity);
        // Locked, it is being read already.
        if let Ok(mut known) = entry.try_lock() {
            *known = Some(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flipped_bit_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("binary");
        let mut bytes = vec![7; CHUNK + 3];
        fs::write(&path, &bytes).unwrap();
        let expected = Digest::of(&bytes);
        verify_sha256(&path, &expected).await.unwrap();
        bytes[CHUNK] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let error = verify_sha256(&path, &expected).await.unwrap_err();
        assert!(
            matches!(error, Error::DigestMismatch { found, .. } if found == Digest::of(&bytes)),
            "{error}"
        );
    }

    #[test]
    fn a_file_that_somebody_read_is_not_read_again_until_it_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, b"text").unwrap();
        let (theirs, ours) = (Digests::default(), Digests::default());
        let digest = theirs.of_path(&path).unwrap();
        let known = theirs.known_at(&path, &digest).unwrap();
        // No reading could give this one.
        let told = Digest::of(b"their word");
        ours.trust(Known {
            digest: told,
            ..known
        });
        assert_eq!(ours.of_path(&path).unwrap(), told);
        assert_eq!(theirs.known_at(&path, &told), None);
        fs::write(&path, b"tex2").unwrap();
        assert_eq!(ours.of_path(&path).unwrap(), Digest::of(b"tex2"));
    }

    #[test]
    fn a_cached_digest_follows_a_replaced_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("binary");
        let digests = Digests::default();
        fs::write(&path, b"old").unwrap();
        assert_eq!(digests.of_path(&path).unwrap(), Digest::of(b"old"));
        let aside = directory.path().join("aside");
        fs::write(&aside, b"new").unwrap();
        fs::rename(&aside, &path).unwrap();
        assert_eq!(digests.of_path(&path).unwrap(), Digest::of(b"new"));
        assert_eq!(digests.known.lock().unwrap().len(), 2);
    }
}
