//! Unpacks releases that consist of several files, and checks that an earlier one is still available for
//! a rollback.
//!
//! On a host that sets `database.release_link`, each release has its own *release directory*, and that
//! symbolic link points to the installed one. A release there is either an archive of the directory or a
//! single binary. A host without that setting installs only the binary.

use std::fs;
use std::path::PathBuf;

use aegis_updates_host_os::background::run_blocking;
use aegis_updates_host_release::{SignedRelease, release_dirs, verify_sha256};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_node::host_machine::{Failure, FailureKind};
use anyhow::{bail, ensure};

use super::Executor;
use super::failures::binary_failure;

/// The error for a single-binary release on a host that installs release directories.
pub const SINGLE_BINARY_RELEASE: &str = "the host sets `database.release_link`, but this release is a single binary; roll an archive of the release directory";

impl Executor {
    /// Returns the digest of the archive to unpack, or `None` if only a binary will be installed. `url`
    /// names the release's file and, for an archive, its digest. Fails if:
    ///
    /// - The new release is a single binary, but the installed one has other files, which would then be
    ///   missing.
    /// - The release is signed, but its signature is for another archive.
    /// - The database's working directory is inside the installed release directory. The update switches to
    ///   another directory, so the files that the database has written would be left behind.
    pub(super) async fn archive_to_unpack(
        &self,
        url: &str,
        signed: Option<&SignedRelease>,
    ) -> anyhow::Result<Option<Digest>> {
        let install = self.paths.install.clone();
        let Some(archive) = install.archive_to_unpack(url) else {
            let needs_archive = run_blocking(move || install.has_other_files()).await;
            ensure!(!needs_archive, SINGLE_BINARY_RELEASE);
            return Ok(None);
        };
        if signed.is_some_and(|signed| archive_digest(&signed.url) != Some(archive)) {
            bail!("archive {archive} does not match the signed archive");
        }
        if self.cwd_is_in_release().await {
            bail!(
                "the database's working directory is inside the release directory, so an update would leave its files \
                 behind; start it in another directory, for example with `WorkingDirectory=` in its unit"
            );
        }
        Ok(Some(archive))
    }

    /// Whether the database's working directory is inside the installed release's directory.
    async fn cwd_is_in_release(&self) -> bool {
        let install = self.paths.install.clone();
        let Ok(Some(identity)) = self.process.find_process().await else {
            return false;
        };
        let is_inside = move || {
            let cwd = fs::read_link(format!("/proc/{}/cwd", identity.pid)).ok()?;
            let release = install.swap_path().canonicalize().ok()?;
            Some(cwd.starts_with(release))
        };
        run_blocking(is_inside).await.unwrap_or(false)
    }

    /// Unpacks the archive and returns the path of its binary, which must have the digest
    /// `binary_digest`.
    pub(super) async fn unpack(
        &self,
        archive: PathBuf,
        binary_digest: Digest,
    ) -> Result<PathBuf, Failure> {
        let install = self.paths.install.clone();
        let unpacked =
            run_blocking(move || release_dirs::unpack(&archive, &install, &binary_digest));
        unpacked.await.map_err(binary_failure)
    }

    /// Gives a single binary a release directory of its own, so that the symbolic link can point to it.
    /// Does nothing on a host without `database.release_link`.
    pub(super) async fn store_binary(
        &self,
        binary: PathBuf,
        digest: Digest,
    ) -> Result<(), Failure> {
        let install = self.paths.install.clone();
        let stored = run_blocking(move || release_dirs::store_binary(&binary, &install, &digest));
        stored.await.map_err(binary_failure)
    }

    /// Checks that the release to roll back to still has its release directory, and that the binary in it
    /// is intact.
    pub(super) async fn check_unpacked(&self, binary_digest: &Digest) -> Result<(), Failure> {
        let (install, digest) = (self.paths.install.clone(), *binary_digest);
        let binary_path = run_blocking(move || {
            let release = release_dirs::release_root(&digest, &install)?;
            Ok(install.program_of(&release))
        });
        let checked = match binary_path.await {
            Ok(path) => verify_sha256(&path, binary_digest).await,
            Err(error) => Err(error),
        };
        match checked {
            Ok(()) => Ok(()),
            Err(error) => Err(Failure::new(
                FailureKind::Permanent,
                format!(
                    "the release directory to roll back to is no longer available on this host ({error}); fetch it again \
                     with `aegis-updates roll VERSION --allow-downgrade --url URL`"
                ),
            )),
        }
    }
}
