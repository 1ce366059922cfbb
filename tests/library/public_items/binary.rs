//! The released items of `binary` and `health`.

use aegis_updates::binary::*;
use aegis_updates::health::{
    HealthCheck, HealthError, HealthSample, check_node_health, wait_for_healthy,
};
use aegis_updates::maintenance::Hash32;

use super::*;

exact_fields! {
    Backup { path: PathBuf, digest: Digest, size: u64, copied: bool }
    Downloaded { path: PathBuf, size: u64, fetched: bool }
    Staged { path: PathBuf, digest: Digest, size: u64 }
    Limits { size_max: u64, slowest_rate: u64, window: Duration, deadline: Duration }
    DiskSpace { bytes: u64, inodes: u64 }
    SpaceShortage { directory: PathBuf, needed: DiskSpace, free: DiskSpace }
    FileError { doing: &'static str, path: PathBuf, source: std::io::Error }
    NotAllowed { url: String, reason: String }
    HealthCheck { url: String, timeout: Duration, interval: Duration, successes: u32, deadline: Duration }
    HealthSample { healthy: bool, version: Option<String>, detail: String }
}
exact_variants! {
    Applied { Renamed, AlreadyInstalled }
    Running { Process { 0: u32 }, Path { 0: PathBuf } }
    ArchiveFault { Corrupt, NoBinary, PathEscape, SpecialFile, TooLarge }
    FailureClass {
        VersionMismatch, StagingFailed, DrainFailed, FlushFailed, ApplyFailed, LauncherActivationFailed,
        HealthGateFailed, RejoinFailed, Unreachable, PartitionRequired, ReleaseRevoked, ManualRollbackRequested,
        QuorumLost, DiskFull,
    }
    BinaryError {
        Staging { 0: FileError }, Applying { 0: FileError }, NoSpace { 0: SpaceShortage },
        UrlNotAllowed { 0: NotAllowed }, Origin { url: String, doing: &str, trouble: FetchError },
        OriginRefused { url: String, status: u16, proxy: Option<String> },
        RedirectRefused { url: String, refused: NotAllowed }, TooManyRedirects { url: String, max: usize },
        WebPage { url: String }, NotPublished { url: String, list: String }, InvalidConfig { key: &str, why: String },
        TooLarge { url: String, size_max: u64 }, TooSlow { url: String, received: u64, window: Duration },
        DeadlinePassed { url: String, deadline: Duration }, Busy { path: PathBuf },
        DigestMismatch { path: PathBuf, expected: Digest, found: Digest }, Archive { fault: ArchiveFault, why: String },
        NotElf { path: PathBuf, why: &str }, WrongMachine { path: PathBuf, found: u16 },
        Truncated { path: PathBuf, what: &str, end: u64, length: u64 }, NotPlain { path: PathBuf, why: &str },
        AttributeNotPreserved { path: PathBuf, what: String, source: std::io::Error },
        ModifiedConcurrently { path: PathBuf }, PermitExpired,
        ProbeFailed { path: PathBuf, outcome: String, output: String },
    }
    FetchError {
        UnknownHost { host: String }, Refused { at: String }, NoConnection { at: String, why: String },
        ResponseTimeout { at: String, within: Duration }, UnknownIssuer { host: String },
        Certificate { host: String, why: String }, ProxyAuthRequired { proxy: String },
        ProxyTunnelRefused { proxy: String, host: String }, Other { why: String },
    }
    HealthError {
        WrongVersion { expected: String, found: String }, NotHealthy { last: HealthSample, deadline: Duration },
    }
}
traits! {
    [Debug + Clone] for Limits, Prepared;
    [Debug + Clone + Eq] for Backup, Downloaded, Staged, SpaceShortage, Running, Install, HealthCheck, HealthSample;
    [Debug + Clone + Eq + Default] for Origins;
    [Debug + Clone + Eq + Default + Serialize + DeserializeOwned] for FetchConfig;
    [Debug + Copy + Eq] for Applied, ArchiveFault, DiskSpace;
    [Debug + Display + Copy + Ord + Serialize + DeserializeOwned] for FailureClass, Millis;
    [Default + Hash + FromStr] for Millis;
    [StdError] for BinaryError, FileError;
    [From<NotAllowed>] for BinaryError;
    [Display] for SpaceShortage;
    [From<PathBuf> + for<'a> From<&'a Path> + for<'a> From<&'a PathBuf> + for<'a> From<&'a Install>] for Install;
    [StdError + Clone + Eq] for FetchError, HealthError, MalformedDigest, NotAllowed;
}

const _: (MalformedDigest, Millis) = (MalformedDigest, Millis(0_u64));
const _: Duration = Millis::seconds(0).as_duration();
const _: [FailureClass; 14] = aegis_updates::health::FailureClass::ALL;
const _: &str = FailureClass::DiskFull.code();
const _: bool = FailureClass::DiskFull.may_precede_restart();

async fn binary(path: &Path, digest: &Hash32) -> Result<(), Box<dyn StdError>> {
    let client = Client::new(
        Origins::parse(["https://"])?,
        &Default::default(),
        Duration::ZERO,
    )?;
    let _: Downloaded = download_binary(&client, "url", path, digest, &Limits::default()).await?;
    let _: Staged = stage_binary(path, digest).await?;
    let _: Backup = backup_current_binary(Running::Path(path.into()), path).await?;
    let _: Applied = apply_binary(&prepare(path, path, digest).await?).await?;
    if let Err(error) = verify_sha256(path, digest).await {
        let _: (&str, bool, _) = (error.code(), error.is_worth_a_retry(), error.class());
    }
    Ok(())
}

async fn health() -> Result<(), Box<dyn StdError>> {
    let check: HealthCheck = HealthCheck::new("url");
    let _: HealthSample = check_node_health(&check).await;
    let _: bool = wait_for_healthy(&check, Some("1.0.0")).await?.healthy;
    Ok(())
}

async fn methods(client: Client, mut prepared: Prepared, config: FetchConfig) {
    let _: fn(Client, Duration) -> Client = Client::with_response_timeout;
    let _: Result<Option<u64>, BinaryError> = client.size("url").await;
    let _: Result<Origin<'_>, BinaryError> = client.at("url");
    let _: Option<_> = any::<Origin<'_>>().upload_node();
    let _: fn(&Origins, &str) -> Result<_, NotAllowed> = Origins::check;
    let _: fn(&Origins, &_) -> bool = Origins::covers;
    let _: (Digest, bool) = (prepared.digest(), prepared.is_ready().await);
    let _: Result<(), BinaryError> = prepared.set_locked(true).await;
    let _: fn(&Prepared, &_) = Prepared::cache_digest;
    let _: fn(&mut FetchConfig) = FetchConfig::hide_secrets;
    let _ = (config.proxies(|_| None), config.trust(), config.headers());
    let _: fn(&_, &_, Option<String>) -> FetchError = FetchError::classify;
    let _: fn(&FetchError) -> bool = FetchError::is_transient;
    let _: fn(&FileError) -> bool = FileError::is_disk_full;
    let _: [fn(&FileError) -> bool; 2] = [FileError::is_not_writable, FileError::is_not_found];
    let _: fn(PathBuf, Option<PathBuf>) -> Install = Install::new;
    let _: fn(Install, Option<PathBuf>) -> Install = Install::with_shared;
    let _: [fn(&Install) -> &Path; 2] = [Install::program, Install::swap_path];
    let _: [fn(&Install) -> Option<&Path>; 2] = [Install::link, Install::shared];
    let _: fn(&Install, &Path) -> PathBuf = Install::program_of;
    let _: fn(&Install) -> PathBuf = Install::installed_file;
    let _: fn(&Install) -> bool = Install::has_other_files;
    let _: fn(&Install, &str) -> Option<Digest> = Install::archive_to_unpack;
    let _: fn(&Install) -> Option<PathBuf> = Install::releases_dir;
    let _: fn(&Install) -> Vec<PathBuf> = Install::executable_paths;
    let _: HealthSample = HealthSample::unhealthy("detail");
    let _: fn(&HealthError) -> FailureClass = HealthError::class;
}
