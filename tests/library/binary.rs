//! Tests the library's functions that download, install and restore a database binary. They run in
//! a temporary directory, without a daemon.

use std::error::Error;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use aegis_updates::binary::{
    Applied, Backup, BinaryError, Client, Digest, Downloaded, FailureClass, FetchConfig, Limits,
    Origins, Prepared, Running, Staged, apply_binary, backup_current_binary, download_binary,
    prepare, stage_binary, verify_sha256,
};
use aegis_updates::rollback::restore_backup;

const OLD: &[u8] = b"the old binary";

#[tokio::test]
async fn download_install_and_restore() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let root = directory.path();
    // Staging accepts only an ELF executable for this architecture.
    let new = fs::read("/bin/true")?;
    let (digest, size) = (Digest::of(&new), u64::try_from(new.len())?);
    let (release, installed) = (root.join("release"), root.join("database"));
    fs::write(&release, &new)?;
    fs::write(&installed, OLD)?;

    // Download from an allowed URL. Any other URL is rejected.
    let url = format!("file://{}", release.display());
    let origins = Origins::parse([&url])?;
    let client = Client::new(origins, &FetchConfig::default(), Duration::from_secs(5))?;
    assert_eq!(client.size(&url).await?, Some(size));
    let limits = Limits::default();
    let downloaded: Downloaded = download_binary(&client, &url, root, &digest, &limits).await?;
    assert_eq!((downloaded.size, downloaded.fetched), (size, true));
    let unlisted = format!("file://{}", installed.display());
    let rejected = download_binary(&client, &unlisted, root, &digest, &limits).await;
    assert!(
        matches!(rejected, Err(BinaryError::UrlNotAllowed(_))),
        "{rejected:?}"
    );

    // Staging verifies the download and makes it executable.
    let staged: Staged = stage_binary(&downloaded.path, &digest).await?;
    assert_eq!((staged.digest, staged.size), (digest, size));
    assert_ne!(fs::metadata(&staged.path)?.permissions().mode() & 0o100, 0);

    let backup: Backup = backup_current_binary(Running::Path(installed.clone()), root).await?;
    assert_eq!((backup.digest, backup.copied), (Digest::of(OLD), true));

    // Preparing leaves the installed binary unchanged. Applying replaces it.
    let prepared: Prepared = prepare(&staged.path, installed.as_path(), &digest).await?;
    assert_eq!(fs::read(&installed)?, OLD);
    assert_eq!(apply_binary(&prepared).await?, Applied::Renamed);
    verify_sha256(&installed, &digest).await?;
    let mismatch: BinaryError = verify_sha256(&installed, &backup.digest).await.unwrap_err();
    assert_eq!(mismatch.code(), "digest_mismatch");
    assert_eq!(mismatch.class(), FailureClass::StagingFailed);
    assert!(!mismatch.is_worth_a_retry());

    // Restoring the backup is idempotent.
    for expected in [Applied::Renamed, Applied::AlreadyInstalled] {
        let applied = restore_backup(&backup.path, &installed, &backup.digest).await?;
        assert_eq!(applied, expected);
        assert_eq!(fs::read(&installed)?, OLD);
    }
    Ok(())
}
