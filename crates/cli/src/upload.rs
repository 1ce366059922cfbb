//! Uploads a local release to one member, from which the other hosts fetch it.
//!
//! The source can be a binary, an archive that contains one, or a signed release repository as a
//! directory or an archive. From a repository, only the file of the requested version is uploaded.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_api::client::UploadQuery;
use aegis_updates_api::releases::{Artifact, Release, Releases};
use aegis_updates_host_os::{digest_of, run_blocking, shell_quote};
use aegis_updates_host_release::{RELEASE_MAX, archive, offline};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::platform;
use tempfile::TempDir;

use crate::exit::Failure;
use crate::session::Session;

/// The location and digests of an uploaded release.
pub(crate) struct UploadedRelease {
    /// The URL that hosts fetch the release from.
    pub url: String,
    /// SHA-256 of the binary.
    pub binary_sha256: String,
    /// SHA-256 of the archive that contains the binary, if an archive was uploaded.
    pub archive_sha256: Option<String>,
}

/// Uploads a release without recording its version in the cluster state. The caller refers to it by
/// the returned URL.
pub(crate) async fn upload_file(
    session: &Session,
    file: PathBuf,
    version: &str,
) -> Result<UploadedRelease, Failure> {
    send(session, file, version, &UploadQuery { version: None }).await
}

/// Uploads a release and records its version, so that a later `roll VERSION` finds it.
pub(crate) async fn upload_and_record(
    session: &Session,
    file: PathBuf,
    version: &str,
) -> Result<UploadedRelease, Failure> {
    let query = UploadQuery {
        version: Some(version.to_owned()),
    };
    send(session, file, version, &query).await
}

/// Locates the release's file in `file`, which may be a repository, and uploads it.
async fn send(
    session: &Session,
    file: PathBuf,
    version: &str,
    query: &UploadQuery,
) -> Result<UploadedRelease, Failure> {
    // The member would close the connection on an overlong URL, without an explanation.
    if let Err(error @ version::ParseError::TooLong) = version::parse_requested(version) {
        return Err(Failure::usage(error.to_string()));
    }
    let source = file.clone();
    let copy = run_blocking(move || copy_pipe(&source)).await;
    let copy = copy.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
    let file = copy.as_ref().map_or(file, |it| it.path().to_owned());
    // In a repository directory, select the release's file by its signed digest.
    let signed_digest = signed_digest(session, &file, version).await?;
    let file = if file.is_dir() {
        find_in_repository(&file, version, signed_digest)?
    } else {
        file
    };
    // In a repository archive, extract that file. Any other file is hashed and uploaded whole.
    let path = file.clone();
    let inspection = run_blocking(move || {
        let file = File::open(&path)?;
        if file.metadata()?.len() > RELEASE_MAX {
            let why = format!("the file exceeds the maximum release size of {RELEASE_MAX} bytes");
            return Err(io::Error::other(why));
        }
        let extracted =
            signed_digest.and_then(|signed_digest| extract_by_digest(&file, &signed_digest));
        let digest = extracted
            .as_ref()
            .map_or_else(|| digest_of(&file), |(_, digest)| Ok(*digest))?;
        Ok((extracted.map(|(directory, _)| directory), digest))
    });
    let inspection = inspection.await;
    let (extracted, digest) =
        inspection.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
    // Reject a repository archive from which the release could not be extracted.
    if extracted.is_none() && offline::metadata(&file).is_ok() {
        let display_path = shell_quote(&file.to_string_lossy());
        return Err(Failure::usage(if signed_digest.is_some() {
            format!(
                "{display_path} does not contain the file of release {version}; \
                 include the repository's `targets` directory in the archive"
            )
        } else {
            format!(
                "{display_path} is a release repository, but the cluster has no signed release {version}; \
                 run `aegis-updates release archive import {display_path}`. If the repository is not \
                 trusted yet, first run `aegis-updates release trust ROOT --at URL`"
            )
        }));
    }
    // Upload the file. The member returns the digest of the binary, which differs from the file's
    // digest if the file is an archive.
    let file = extracted
        .as_ref()
        .map_or(file, |directory| extracted_path(directory.path()));
    let artifact: Artifact = session
        .client
        .upload_artifact(&digest, query, &file)
        .await?;
    Ok(UploadedRelease {
        url: artifact.binary_url,
        binary_sha256: artifact.sha256.to_string(),
        archive_sha256: (artifact.sha256 != digest).then(|| digest.to_string()),
    })
}

/// Copies a pipe to a temporary file, because a release is read several times. Blocking.
fn copy_pipe(path: &Path) -> io::Result<Option<tempfile::NamedTempFile>> {
    if !std::os::unix::fs::FileTypeExt::is_fifo(&path.metadata()?.file_type()) {
        return Ok(None);
    }
    let mut copy = tempfile::NamedTempFile::new()?;
    io::copy(
        &mut io::Read::take(File::open(path)?, RELEASE_MAX + 1),
        &mut copy,
    )?;
    Ok(Some(copy))
}

/// Returns the file digest that the trusted repository lists for this version and platform. The
/// digest identifies the file to upload from a local copy of the repository.
///
/// Returns `None` if `file` is neither a directory nor an archive, or if the version is not signed.
async fn signed_digest(
    session: &Session,
    file: &Path,
    version: &str,
) -> Result<Option<Digest>, Failure> {
    if !file.is_dir() && !File::open(file).is_ok_and(|file| archive::is_archive(&file)) {
        return Ok(None);
    }
    let response: Releases = session.client.releases().await?;
    let mut releases = response.releases.into_iter();
    let is_match = |release: &Release| {
        version::is_same(&release.version, version) && release.platform == platform()
    };
    Ok(releases.find(is_match).map(|release| release.file_sha256))
}

/// Finds the release's file in the `targets` directory of a repository.
fn find_in_repository(
    repository: &Path,
    version: &str,
    signed_digest: Option<Digest>,
) -> Result<PathBuf, Failure> {
    let not_found = || {
        let repository = shell_quote(&repository.to_string_lossy());
        Failure::usage(format!(
            "{repository} contains no release {version} that is known to this cluster; \
             run `aegis-updates release archive import {repository}`"
        ))
    };
    let digest = signed_digest.ok_or_else(not_found)?.to_string();
    let entries = std::fs::read_dir(repository.join("targets"));
    let mut files = entries.into_iter().flatten().flatten();
    let is_match = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with(&digest);
    let release_file = files.find(|entry| is_match(&entry.file_name()));
    release_file.map(|entry| entry.path()).ok_or_else(not_found)
}

/// Extracts the file with the digest `wanted` into a temporary directory.
///
/// Returns `None` if it cannot be extracted. The whole archive is then uploaded, and the member
/// reports which binary it contains.
fn extract_by_digest(archive: &File, wanted: &Digest) -> Option<(TempDir, Digest)> {
    let directory = tempfile::tempdir().ok()?;
    let path = extracted_path(directory.path());
    let extracted = archive::extract_by_digest(archive, &path, wanted).ok()??;
    std::fs::rename(extracted.path, path).ok()?;
    Some((directory, *wanted))
}

fn extracted_path(directory: &Path) -> PathBuf {
    directory.join("program")
}
