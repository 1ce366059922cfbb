//! Removes unused binaries and abandoned partial downloads from a directory. The caller decides
//! which binaries are still needed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_host_os::files;
use aegis_updates_host_os::files::io_context;
use aegis_updates_model::base::digest::Digest;

use super::Error;

/// A partial file that has not been written for this long is abandoned, because a stalled download
/// fails within a minute. A cancelled download or a daemon crash can leave a large one behind.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// Removes the binaries in `directory` other than the `needed` ones and the newest `keep_count` of
/// the rest, and returns how many it removed. Also removes abandoned partial downloads, without
/// counting them. Blocking.
pub fn prune(
    directory: &Path,
    needed: &BTreeSet<Digest>,
    keep_count: usize,
) -> Result<usize, Error> {
    let mut candidates: Vec<(SystemTime, PathBuf)> = Vec::new();
    let entries = fs::read_dir(directory).map_err(io_context("list", directory));
    for entry in entries.map_err(Error::Applying)?.flatten() {
        let name = entry.file_name();
        let digest: Option<Digest> = name.to_str().and_then(|name| name.parse().ok());
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        let age = modified.as_ref().ok().and_then(|at| at.elapsed().ok());
        if name.to_str().is_some_and(is_partial_download) && age > Some(ABANDONED_AFTER) {
            files::remove_durably(&entry.path()).map_err(Error::Applying)?;
        }
        // A file that is not named after a digest is still being written, or is not ours.
        let Some(digest) = digest else { continue };
        if let (false, Ok(modified)) = (needed.contains(&digest), modified) {
            candidates.push((modified, entry.path()));
        }
    }
    // Oldest first.
    candidates.sort();
    let surplus = candidates.len().saturating_sub(keep_count);
    for (_, path) in candidates.iter().take(surplus) {
        files::remove_durably(path).map_err(Error::Applying)?;
    }
    Ok(surplus)
}

fn is_partial_download(name: &str) -> bool {
    let digest = name
        .strip_prefix('.')
        .and_then(|name| name.strip_suffix(".part"));
    digest.is_some_and(|digest| digest.parse::<Digest>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prune_keeps_newest_needed_and_unrelated_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let digests: Vec<Digest> = (0..14_u8).map(|number| Digest::of(&[number])).collect();
        for (mtime_secs, digest) in digests.iter().enumerate() {
            let file = fs::File::create(path(&digest.to_string())).unwrap();
            let modified =
                SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(mtime_secs as u64);
            file.set_modified(modified).unwrap();
        }
        fs::write(path(".x.part"), b"half").unwrap();
        let needed = BTreeSet::from([digests[0], digests[13]]);
        assert_eq!(prune(directory.path(), &needed, 2).unwrap(), 10);
        let remaining: Vec<usize> = (0..14)
            .filter(|index| path(&digests[*index].to_string()).exists())
            .collect();
        assert_eq!(remaining, [0, 11, 12, 13]);
        assert!(path(".x.part").exists());
    }

    #[test]
    fn prune_removes_abandoned_partial_downloads() {
        let directory = tempfile::tempdir().unwrap();
        let paths = [2 * ABANDONED_AFTER, ABANDONED_AFTER / 2].map(|age| {
            let digest = Digest::of(&age.as_secs().to_be_bytes());
            let path = directory.path().join(format!(".{digest}.part"));
            let file = fs::File::create(&path).unwrap();
            let now = file.metadata().unwrap().modified().unwrap();
            file.set_modified(now - age).unwrap();
            path
        });
        prune(directory.path(), &BTreeSet::new(), 1).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, true]);
    }
}
