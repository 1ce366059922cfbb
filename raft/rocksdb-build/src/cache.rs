//! The RocksDB build cache, which all clones on a machine share: its location, its lock and its
//! integrity check.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::error_at;

/// Returns the user's cache directory: `$XDG_CACHE_HOME`, or `$HOME/.cache`.
pub fn cache_home() -> anyhow::Result<PathBuf> {
    let absolute = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    absolute("XDG_CACHE_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".cache")))
        .context("neither XDG_CACHE_HOME nor HOME is an absolute path: set one of them")
}

/// Takes an exclusive file lock, so that two runs do not build the same library concurrently. The
/// kernel releases the lock when its holder exits, even after a crash.
pub fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).map_err(error_at(path.display()))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            eprintln!(
                "rocksdb: another run is building it; waiting for {}",
                path.display()
            );
            file.lock().map_err(error_at(path.display()))?;
        }
        Err(TryLockError::Error(error)) => return Err(error_at(path.display())(error)),
    }
    Ok(file)
}

/// Writes a manifest beside the library, with `description` and the library's size and checksum.
pub fn write_manifest(directory: &Path, description: &str) -> anyhow::Result<()> {
    let archive = directory.join("librocksdb.a");
    let bytes = fs::read(&archive).map_err(error_at(archive.display()))?;
    let manifest = directory.join("manifest");
    let text = format!("{description}\n{}\n", manifest_line(&bytes));
    fs::write(&manifest, text).map_err(error_at(manifest.display()))
}

fn manifest_line(archive: &[u8]) -> String {
    format!(
        "librocksdb.a {} bytes fnv1a-64 {:016x}",
        archive.len(),
        checksum(archive)
    )
}

/// Returns true if the library in `directory` matches its manifest.
pub fn is_intact(directory: &Path) -> bool {
    let manifest = fs::read_to_string(directory.join("manifest"));
    let archive = fs::read(directory.join("librocksdb.a"));
    match (manifest, archive) {
        (Ok(manifest), Ok(archive)) => manifest.lines().any(|line| line == manifest_line(&archive)),
        _ => false,
    }
}

/// Computes the 64-bit FNV-1a hash. It detects torn or truncated files, but not tampering. An
/// attacker who can write to the cache could also modify the source.
pub fn checksum(bytes: &[u8]) -> u64 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(OFFSET, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(PRIME)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_fnv1a() {
        assert_eq!(checksum(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(checksum(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn detects_damaged_library() {
        let directory = std::env::temp_dir().join(format!("rocksdb-build-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("librocksdb.a"), b"archive").unwrap();
        assert!(!is_intact(&directory), "no manifest");
        fs::write(
            directory.join("manifest"),
            format!("x\n{}\n", manifest_line(b"archive")),
        )
        .unwrap();
        assert!(is_intact(&directory));
        fs::write(directory.join("librocksdb.a"), b"archivE").unwrap();
        assert!(!is_intact(&directory), "one byte differs");
        fs::remove_dir_all(&directory).unwrap();
    }
}
