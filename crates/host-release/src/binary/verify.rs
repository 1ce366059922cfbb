//! Checks a file against its expected SHA-256 digest.

use std::path::Path;

use aegis_updates_host_os::{digest_of, guarded, run_blocking};
use aegis_updates_model::base::digest::Digest;

use super::Error;
use super::error::staging_error;

/// Reads the file at `path` and checks that its SHA-256 digest is `expected`.
///
/// The file is hashed on every call, on a blocking thread.
///
/// # Errors
///
/// Returns an error if the file cannot be read or its digest differs from `expected`.
pub async fn verify_sha256(path: &Path, expected: &Digest) -> Result<(), Error> {
    let (path, expected) = (path.to_owned(), *expected);
    run_blocking(move || verify(&path, &expected)).await
}

pub(super) fn verify(path: &Path, expected: &Digest) -> Result<(), Error> {
    let file = guarded::open(path).map_err(staging_error("open", path))?;
    let actual = digest_of(&file).map_err(staging_error("read", path))?;
    if actual == *expected {
        Ok(())
    } else {
        Err(Error::mismatch(path, expected, actual))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use aegis_updates_host_os::testing::CHUNK_SIZE;

    use super::*;

    #[tokio::test]
    async fn verify_detects_a_flipped_bit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("binary");
        let mut bytes = vec![7; CHUNK_SIZE + 3];
        fs::write(&path, &bytes).unwrap();
        let expected = Digest::of(&bytes);
        verify_sha256(&path, &expected).await.unwrap();
        bytes[CHUNK_SIZE] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let error = verify_sha256(&path, &expected).await.unwrap_err();
        assert!(
            matches!(error, Error::DigestMismatch { found, .. } if found == Digest::of(&bytes)),
            "{error}"
        );
    }
}
