//! The released items of `binary` and `health`.

use aegis_updates::binary::*;
use aegis_updates::health::{
    HealthCheck, HealthError, HealthSample, check_node_health, wait_for_healthy,
};
use aegis_updates::maintenance::Hash32;

use super::*;

fields! {
    HealthCheck { url: String, timeout: Duration, interval: Duration, successes: u32, deadline: Duration }
}
traits! {
    [Debug + Clone + Eq] for HealthCheck;
}

async fn binary(path: &Path, digest: &Hash32) -> Result<(), Box<dyn StdError>> {
    let client = Client::new(
        Origins::parse(["https://"])?,
        &Default::default(),
        Duration::ZERO,
    )?;
    let downloaded = download_binary(&client, "url", path, digest, &Limits::default()).await?;
    let _: (PathBuf, u64, bool) = (downloaded.path, downloaded.size, downloaded.fetched);
    let staged = stage_binary(path, digest).await?;
    let _: (PathBuf, Hash32, u64) = (staged.path, staged.digest, staged.size);
    let backup = backup_current_binary(Running::Path(path.into()), path).await?;
    let _: (PathBuf, Hash32, u64, bool) = (backup.path, backup.digest, backup.size, backup.copied);
    apply_binary(&prepare(path, path, digest).await?).await?;
    if let Err(error) = verify_sha256(path, digest).await {
        let _: (&str, bool, _) = (error.code(), error.is_worth_a_retry(), error.class());
    }
    Ok(())
}

async fn health() -> Result<(), Box<dyn StdError>> {
    let check: HealthCheck = HealthCheck::new("url");
    let sample = check_node_health(&check).await;
    let _: (bool, Option<String>, String) = (sample.healthy, sample.version, sample.detail);
    let _: bool = wait_for_healthy(&check, Some("1.0.0")).await?.healthy;
    Ok(())
}

/// Names the types in the signatures above.
type SignatureTypes = (
    (Applied, Backup, Downloaded, Prepared, Staged),
    (Digest, FetchConfig, Install, Millis, Origin<'static>),
    (
        ArchiveFault,
        BinaryError,
        DiskSpace,
        FailureClass,
        FetchError,
    ),
    (FileError, MalformedDigest, NotAllowed, SpaceShortage),
    (HealthError, HealthSample),
);
