//! Stages a downloaded file: verifies that it is a binary for this host and makes it executable.
//! The digest is checked before any of the content is parsed.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{background, digest_of, guarded};
use aegis_updates_model::base::digest::Digest;
use rustix::fs::OFlags;

use super::error::staging_error;
use super::{Error, elf};

/// A verified, executable binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staged {
    /// The binary's location.
    pub path: PathBuf,
    /// The binary's SHA-256 digest.
    pub digest: Digest,
    /// The binary's size in bytes.
    pub size: u64,
}

/// Verifies the binary at `path` and makes it executable (mode 0755), without moving it.
///
/// Checks that the SHA-256 digest is `expected` and that the file is a complete 64-bit ELF
/// executable for this host's architecture. All steps use one file descriptor, so they apply to the
/// same file even if `path` is replaced. The binary is not run.
///
/// # Errors
///
/// Returns an error if:
///
/// - the digest does not match
/// - the file is not an ELF executable, is truncated, or is built for another architecture
/// - the file cannot be read, or its mode cannot be set
pub async fn stage_binary(path: &Path, expected: &Digest) -> Result<Staged, Error> {
    let (path, expected) = (path.to_owned(), *expected);
    background::run_blocking(move || stage(path, &expected)).await
}

fn stage(path: PathBuf, expected: &Digest) -> Result<Staged, Error> {
    let file =
        guarded::open_to_modify(&path, OFlags::RDONLY).map_err(staging_error("open", &path))?;
    let actual = digest_of(&file).map_err(staging_error("read", &path))?;
    if actual != *expected {
        return Err(Error::mismatch(&path, expected, actual));
    }
    elf::check(&file, &path)?;
    fail_point("stage.before");
    let metadata = file
        .set_permissions(Permissions::from_mode(0o755))
        .and_then(|()| file.sync_all())
        .and_then(|()| file.metadata());
    let size = metadata
        .map_err(staging_error("set execute permission on", &path))?
        .len();
    fail_point("stage.after");
    Ok(Staged {
        path,
        digest: actual,
        size,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn valid_binary_becomes_executable() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("artifact");
        let bytes = fs::read("/bin/true").unwrap();
        fs::write(&path, &bytes).unwrap();
        let staged = stage_binary(&path, &Digest::of(&bytes)).await.unwrap();
        assert_eq!(staged.size, bytes.len() as u64);
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o755);
    }

    #[tokio::test]
    async fn digest_is_checked_before_parsing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("artifact");
        fs::write(&path, b"no program at all").unwrap();
        let error = stage_binary(&path, &Digest::of(b"other"))
            .await
            .unwrap_err();
        assert!(matches!(error, Error::DigestMismatch { .. }), "{error}");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(
            mode & 0o111,
            0,
            "a rejected file must not become executable"
        );
    }
}
