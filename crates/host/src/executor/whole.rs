//! Staging and rollback checks for multi-file releases. On a host that sets
//! `database.release_link`, the whole archive is unpacked and installed as a directory.

use std::fs;
use std::path::PathBuf;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{Failure, FailureKind, Gave};
use aegis_updates_core::plans::origins::archive_at;

use super::Executor;
use super::failures::{of_binary, of_process};
use crate::binary::archive::unpacked;
use crate::binary::verify_sha256;
use crate::files::off_runtime;
use crate::trust::Listed;

/// The error for a single-binary release on a host that installs release directories.
pub const PROGRAM_ALONE: &str = "the host sets `database.release_link`, but this release is a single binary; roll an archive of the release directory";

impl Executor {
    /// Returns the digest of the archive to unpack, or `None` if this host installs only the
    /// binary. An error explains why the release cannot be installed on this host.
    pub(super) async fn whole(
        &self,
        url: &str,
        signed: Option<&Listed>,
    ) -> Result<Option<Digest>, String> {
        if self.places.install.link().is_none() {
            return Ok(None);
        }
        let archive = archive_at(url).ok_or(PROGRAM_ALONE)?;
        if signed.is_some_and(|signed| archive_at(&signed.url) != Some(archive)) {
            return Err(format!(
                "archive {archive} does not match the signed archive"
            ));
        }
        if self.writes_into_it().await {
            Err(
                "the database's working directory is inside the release directory, so an update would leave its files \
                 behind; start it in another directory, for example with `WorkingDirectory=` in its unit"
                    .to_owned(),
            )
        } else {
            Ok(Some(archive))
        }
    }

    /// Whether the database's working directory is inside the installed release's directory.
    async fn writes_into_it(&self) -> bool {
        let install = self.places.install.clone();
        let running = self.process.running().await;
        let Ok(Some(life)) = running.map_err(of_process) else {
            return false;
        };
        let is_inside = move || {
            let works_in = fs::read_link(format!("/proc/{}/cwd", life.pid)).ok()?;
            let release = install.replaced().canonicalize().ok()?;
            Some(works_in.starts_with(release))
        };
        off_runtime(is_inside).await.unwrap_or(false)
    }

    /// Unpacks the archive and returns the path of its binary.
    pub(super) async fn unpack(
        &self,
        archive: PathBuf,
        program: Digest,
    ) -> Result<PathBuf, Failure> {
        let install = self.places.install.clone();
        let unpacked = off_runtime(move || unpacked::unpack(&archive, &install, &program));
        unpacked.await.map_err(of_binary)
    }

    /// Checks that the rollback target's release directory exists and that its binary is intact.
    /// The multi-file counterpart of `check_backup`.
    pub(super) async fn is_unpacked(&self, program: &Digest) -> Result<Gave, Failure> {
        let (install, digest) = (self.places.install.clone(), *program);
        let root = off_runtime(move || {
            let root = unpacked::root_of(&digest, &install)?;
            Ok(install.program_of(&root))
        });
        let checked = match root.await {
            Ok(path) => verify_sha256(&path, program).await,
            Err(error) => Err(error),
        };
        match checked {
            Ok(()) => Ok(Gave::Nothing),
            Err(error) => Err(Failure::new(
                FailureKind::Lasting,
                format!(
                    "the release directory to roll back to is no longer available on this host ({error}); fetch it again \
                     with `aegis-updates roll VERSION --allow-downgrade --url URL`"
                ),
            )),
        }
    }
}
